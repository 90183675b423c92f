package app

import (
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/internal/phrase"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/undo"
)

// maxPromptedObjects is the number of manifests that a person can be expected to read above one question.
const maxPromptedObjects = 10

const forgeryWarning = "root on any node can forge an object in the history"

// reviewObjects decides what becomes of the objects that a plan would create from the history. Any node can have forged them, so they
// stay in the plan only if a person is going to see them all. Otherwise, it takes them out, and adds the next step to result.
func (o *undoOptions) reviewObjects(cmd *cobra.Command, plan *undo.Plan, result *printer.Undo) {
	records := plan.PendingObjects()
	if len(records) == 0 {
		return
	}
	var names []string
	for _, record := range records {
		names = append(names, printer.DescribeObject(record.Object))
	}
	count := phrase.Count(len(records), "object")

	isPrompted := !o.yes && len(records) <= maxPromptedObjects
	if o.createObjects && (isPrompted || o.isDryRun()) {
		warning := fmt.Sprintf("%s, so read the whole content above of %s", forgeryWarning, phrase.List(names, maxPromptedObjects))
		result.Warnings = append(result.Warnings, warning)
		return
	}

	plan.DropPendingObjects()
	result.Withheld = len(records)
	if !o.createObjects {
		result.Warnings = append(result.Warnings, fmt.Sprintf("left out %s (%s); to restore deleted objects, add --create-objects", count, phrase.List(names, 3)))
		return
	}
	cause := "--yes would create it unseen"
	if !o.yes {
		cause = "these are too many for one question"
	}
	result.Warnings = append(result.Warnings, fmt.Sprintf("left out %s (%s), because %s, and %s", count, phrase.List(names, 3), forgeryWarning, cause))

	file := time.Now().UTC().Format("unstale-objects-20060102T150405.000Z.jsonl")
	if err := writeUndoFile(file, records); err != nil {
		result.Warnings = append(result.Warnings, fmt.Sprintf("cannot write the file for a review: %v; run this command in a directory that you can write to", err))
		return
	}
	result.ObjectsFile = file
	result.Hints = []printer.Hint{
		{Description: "Review the file", Command: o.suggestCommand(cmd, "undo", file, "--create-objects", "--dry-run")},
		{Description: "Restore the file", Command: o.suggestCommand(cmd, "undo", file, "--create-objects")},
	}
}

func isObjectWithoutContent(record status.UndoRecord) bool {
	return !undo.IsRestorable(record) && record.Target != v1alpha1.RecoveryTarget
}

func writeUndoFile(name string, records []status.UndoRecord) error {
	w, err := undo.Create(name)
	if err != nil {
		return err
	}
	return errors.Join(w.Write(records...), w.Close())
}
