package printer

import (
	"encoding/json"
	"fmt"
	"strings"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/undo"
)

// Undo is the output of the undo command.
type Undo struct {
	Header
	Changes []*undo.Change `json:"changes"`
}

// WriteText shows the content of every pending write.
func (u *Undo) WriteText(out *Buffer) {
	u.writeContext(out)
	heading := ""
	for _, c := range u.Changes {
		if c.State == undo.Unchanged && c.Message != "" {
			heading = "-" // matches no heading, so the next pending change repeats its own
			out.Printf("Unchanged: %s, node %s: %s\n", describeObject(c.Object), Quote(c.Node), document.Printable(c.Message))
		}
		if c.State != undo.Pending {
			continue
		}
		next := "Create " + describeObject(c.Object) + ":"
		if c.Path != "" {
			next = fmt.Sprintf("Add to %s, %s:", describeObject(c.Object), c.Path)
		}
		if next != heading {
			heading = next
			out.Printf("%s\n", heading)
		}
		if c.Message != "" {
			out.Printf("  # %s: %s\n", Quote(c.Node), document.Printable(c.Message))
		}
		for _, entry := range c.Entries {
			writeEntry(out, &entry)
		}
		if c.Manifest != nil {
			manifest, _ := json.MarshalIndent(c.Manifest, "", "  ") // cannot fail, because the manifest was decoded from JSON
			for line := range strings.Lines(string(manifest)) {
				out.Printf("  + %s\n", document.Printable(strings.TrimSuffix(line, "\n")))
			}
		}
	}
	if heading != "" {
		out.Printf("\n")
	}
	writeFailures(out, u.Changes)
	u.writeWarnings(out)
	counts := countStates(u.Changes)
	out.Printf("%d to restore, %d unchanged, %d cannot be restored.\n", counts[undo.Pending], counts[undo.Unchanged], counts[undo.Failed])
}

// writeEntry writes an entry as an added line of a diff, with its field manager if undo restores that too.
func writeEntry(out *Buffer, entry *status.RemovedEntry) {
	line := document.Canonical(entry.Value)
	if entry.Key != nil {
		line = Quote(*entry.Key) + ": " + line
	}
	if manager := entry.FieldManager; manager != nil && manager.Operation == "Apply" {
		line += "  # field manager " + Quote(manager.Name)
	}
	out.Printf("  + %s\n", document.Printable(line))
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
	counts := countStates(u.Changes)
	out.Printf("%d restored, %d unchanged, %d not restored.\n", counts[undo.Restored], counts[undo.Unchanged], counts[undo.Failed])
	if counts[undo.Restored] > 0 {
		out.Printf("Enforcing agents will remove stale state again, unless the object has the annotation %s=true.\n", document.KeepAnnotation)
	}
}

func writeFailures(out *Buffer, changes []*undo.Change) {
	for _, c := range changes {
		if c.State == undo.Failed {
			location := strings.TrimSuffix(describeObject(c.Object)+", "+c.Path, ", ")
			out.Printf("Cannot restore %s, node %s: %s\n", location, Quote(c.Node), document.Printable(c.Message))
		}
	}
}

func countStates(changes []*undo.Change) map[undo.State]int {
	counts := map[undo.State]int{}
	for _, c := range changes {
		counts[c.State]++
	}
	return counts
}

func describeObject(o status.ObjectRef) string {
	return document.Printable(o.Ref().Resource.GroupResource().String() + " " + strings.TrimPrefix(o.Namespace+"/"+o.Name, "/"))
}
