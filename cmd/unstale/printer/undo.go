package printer

import (
	"fmt"
	"strings"
	"time"

	"k8s.io/client-go/tools/cache"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/undo"
)

// Undo is the output of the undo command.
type Undo struct {
	Header
	Changes []*undo.Change `json:"changes"`
	// Skipped is the number of deleted objects and actions on Nodes whose records cannot restore anything.
	Skipped int `json:"skipped,omitempty"`
	// Withheld is the number of objects from the history that are left out, because they need a review. ObjectsFile is the undo
	// file to which they were written, if any.
	Withheld    int    `json:"withheld,omitempty"`
	ObjectsFile string `json:"objectsFile,omitempty"`
	Hints       []Hint `json:"-"`
}

func (u *Undo) count(state undo.State) int { return len(undo.InState(u.Changes, state)) }

// WriteText shows the content of every pending write, followed by the changes that cannot be restored and the totals.
func (u *Undo) WriteText(out *Buffer) {
	u.writeContext(out)

	lengthBefore := out.Len()
	writeChanges(out, u.Changes)
	if out.Len() > lengthBefore {
		out.Printf("\n")
	}

	writeFailures(out, u.Changes)
	if u.Skipped > 0 {
		out.Printf("Cannot restore what node recovery did, or objects whose content is not in these records: "+
			"%d skipped. \"kubectl get removals\" lists them.\n", u.Skipped)
	}
	u.writeWarnings(out)
	out.Printf("%d to restore, %d unchanged, %d cannot be restored", u.count(undo.Pending), u.count(undo.Unchanged), u.count(undo.Failed)+u.Skipped)
	if u.Withheld > 0 {
		out.Printf(", %d left out", u.Withheld)
	}
	out.Printf(".\n")
	writeHints(out, u.Hints)
}

// writeChanges writes the pending changes as a diff, in which consecutive changes to one location share a heading.
func writeChanges(out *Buffer, changes []*undo.Change) {
	currentHeading := ""
	for _, change := range changes {
		switch {
		case change.State == undo.Unchanged && change.Message != "":
			out.Printf("Unchanged: %s, node %s: %s\n",
				DescribeObject(change.Object), Quote(change.Node), change.Message)
			currentHeading = "" // this line interrupts the diff, so the next pending change needs its heading again
		case change.State == undo.Pending:
			heading := fmt.Sprintf("Add to %s, %s:", DescribeObject(change.Object), change.Path)
			if change.Path == "" {
				heading = fmt.Sprintf("Create %s:", DescribeObject(change.Object))
			}
			if heading != currentHeading {
				out.Printf("%s\n", heading)
				currentHeading = heading
			}

			note := "removed at " + change.Time.UTC().Format(time.RFC3339)
			if change.Message != "" {
				note += "; " + change.Message
			}
			out.Printf("  # %s: %s\n", Quote(change.Node), note)
			for _, entry := range change.Entries {
				line := document.Canonical(entry.Value)
				if entry.Key != nil {
					line = Quote(*entry.Key) + ": " + line
				}
				out.Printf("  + %s\n", line)
			}
			if len(change.Appliers) > 0 {
				out.Printf("  # applied by %s\n", strings.Join(change.Appliers, ", "))
			}
			if change.Manifest != nil {
				for line := range strings.SplitSeq(indentJSON(change.Manifest), "\n") {
					out.Printf("  + %s\n", line)
				}
			}
		}
	}
}

// UndoSummary is the output of the undo command after it has applied the plan.
type UndoSummary struct {
	Undo
	// Attempted lists the changes that were pending in the plan.
	Attempted []*undo.Change `json:"-"`
}

// WriteText lists the writes that failed, followed by the totals.
func (u *UndoSummary) WriteText(out *Buffer) {
	writeFailures(out, u.Attempted)
	lastWarning := "" // the changes for one resource share theirs
	for _, change := range u.Attempted {
		if change.Warning != "" && change.Warning != lastWarning {
			out.Printf("Warning: in %s, %s\n", DescribeObject(change.Object), change.Warning)
			lastWarning = change.Warning
		}
	}
	out.Printf("%d restored, %d unchanged, %d not restored.\n", u.count(undo.Restored), u.count(undo.Unchanged), u.count(undo.Failed)+u.Skipped+u.Withheld)
	if u.count(undo.Restored) > 0 {
		out.Printf("Agents that enforce the target will remove stale state again, unless the object has the annotation %s=true.\n", document.KeepAnnotation)
	}
	writeHints(out, u.Hints)
}

func writeFailures(out *Buffer, changes []*undo.Change) {
	for _, change := range undo.InState(changes, undo.Failed) {
		location := DescribeObject(change.Object)
		if change.Path != "" {
			location += ", " + change.Path
		}
		out.Printf("Cannot restore %s, node %s: %s\n", location, Quote(change.Node), change.Message)
	}
}

// DescribeObject returns the resource and name of an object, such as "gpupools.acme.io default/main".
func DescribeObject(object status.ObjectRef) string {
	resource := object.Ref().Resource.GroupResource().String()
	return resource + " " + cache.NewObjectName(object.Namespace, object.Name).String()
}
