package printer

import (
	"time"

	"k8s.io/apimachinery/pkg/util/duration"

	"github.com/unstale/unstale/agent/noderecovery"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/diagnosis/advice"
)

// writeAnnouncement writes a paragraph with the upcoming actions of node recovery, and how to stop them.
func writeAnnouncement(out *Buffer, a *advice.Announcement, now time.Time) {
	heading := "Node recovery is about to act, unless a Node returns or a safety check refuses:"
	if a.PauseCommand == "" {
		heading = "Node recovery is paused. Once the annotation " + v1alpha1.PausedAnnotation + " is removed from SweepReport " + a.Report + ":"
	}
	var lines []string
	for _, action := range a.Actions {
		due := "at any moment"
		if left := action.DueTime.Sub(now); left >= time.Second {
			due = "in " + duration.HumanDuration(left) + ", at " + action.DueTime.UTC().Format("15:04:05 MST")
		} else if a.Denied {
			due = "as soon as the cluster allows it"
		}
		verb := "deleted"
		if action.Action == string(noderecovery.Taint) {
			verb = "tainted"
		}
		lines = append(lines, "Node "+Quote(action.Node)+" will be "+verb+" "+due+".")
	}
	if a.Denied {
		lines = append(lines, `A request of the pruner was denied. The message of nodeRecovery in "unstale status" says why.`)
	}
	if a.Incomplete {
		lines = append(lines, "Any Unknown Node may be affected, because the report lists only the actions that are due first.")
	}
	writeList(out, heading, lines)
	if a.PauseCommand != "" {
		out.Printf("To pause node recovery for all Nodes:\n\n  %s\n\n", a.PauseCommand)
	}
}
