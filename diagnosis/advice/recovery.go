package advice

import (
	"slices"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/diagnosis/stuck"
)

// Announcement lists what the node recovery of one SweepReport is about to do. Its JSON format is stable.
type Announcement struct {
	// Report is the name of the SweepReport.
	Report  string                    `json:"report"`
	Actions []v1alpha1.UpcomingAction `json:"actions,omitempty"`
	// Incomplete is true if the report may have left out further actions, which are due later.
	Incomplete bool `json:"incomplete,omitempty"`
	// Denied is true if a request of the pruner is being denied, which can prevent the actions.
	Denied bool `json:"denied,omitempty"`
	// PauseCommand is the shell command that pauses node recovery. It is empty if that is paused already.
	PauseCommand string `json:"pauseCommand,omitempty"`
}

// Announce returns the upcoming actions in a report, which must be fresh, or nil if there are none. kubectl is as in Adviser.
func Announce(report *v1alpha1.SweepReport, kubectl func(args []string) string) *Announcement {
	target := report.Status.Target(v1alpha1.RecoveryTarget)
	if target == nil || len(target.Upcoming) == 0 {
		return nil
	}
	a := &Announcement{Report: report.Name, Actions: slices.Clone(target.Upcoming), Incomplete: len(target.Upcoming) >= v1alpha1.MaxUpcoming}
	a.Denied = target.State == v1alpha1.Forbidden
	if _, isPaused := report.Annotations[v1alpha1.PausedAnnotation]; !isPaused {
		a.PauseCommand = kubectl([]string{"annotate", "sweepreport", report.Name, v1alpha1.PausedAnnotation + "=true"})
	}
	return a
}

// AnnounceFor returns the announcements that concern a node, each with only the actions on that node.
func (a *Adviser) AnnounceFor(node *scan.Node) (all []*Announcement) {
	for _, report := range a.Reports {
		announcement := Announce(report, a.Kubectl)
		if announcement == nil || node.State != stuck.Unknown { // the report can be a little older than the Node
			continue
		}
		announcement.Actions = slices.DeleteFunc(announcement.Actions, func(action v1alpha1.UpcomingAction) bool { return action.Node != node.Name })
		// A Node has at most a taint and a deletion ahead, and the report may have had room for only the first.
		announcement.Incomplete = announcement.Incomplete && len(announcement.Actions) < 2
		if len(announcement.Actions) > 0 || announcement.Incomplete {
			all = append(all, announcement)
		}
	}
	return all
}

func (a *Adviser) hasNodeRecovery() bool {
	return slices.ContainsFunc(a.Reports, func(r *v1alpha1.SweepReport) bool { return r.Status.Target(v1alpha1.RecoveryTarget) != nil })
}
