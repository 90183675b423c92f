package app

import (
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/diagnosis/advice"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/undo"
)

// reviewObjects applies advice.ReviewObjects to a plan, and adds the next step to result.
func (o *undoOptions) reviewObjects(cmd *cobra.Command, plan *undo.Plan, result *printer.Undo) {
	records := plan.PendingObjects()
	if len(records) == 0 {
		return
	}
	var names []string
	for _, record := range records {
		names = append(names, printer.DescribeObject(record.Object))
	}
	stayInPlan, warning := advice.ReviewObjects(names, advice.UndoFlags{CreateObjects: o.createObjects, Yes: o.yes, DryRun: o.isDryRun()})
	result.Warnings = append(result.Warnings, warning)
	if stayInPlan {
		return
	}
	plan.DropPendingObjects()
	result.Withheld = len(records)
	if !o.createObjects {
		return
	}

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
