package advice

import (
	"fmt"
	"strings"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/diagnosis/selection"
	"github.com/unstale/unstale/internal/phrase"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/undo"
)

// ChooseHistory returns the SweepReport whose history undo reads, and warns of what that leaves out. configured is report.name.
func ChooseHistory(configured string, releases []*selection.Release) (report string, warnings []string) {
	report = configured
	if len(releases) == 1 {
		report = releases[0].Report.Name
	}
	for _, r := range releases {
		if r.Report.Name != report {
			warnings = append(warnings, fmt.Sprintf("the agents of SweepReport %s have a history of their own; to read that, pass %s", r.Report.Name, ConfigFlag(r)))
		} else if len(r.Unknown) > 0 {
			warnings = append(warnings, DescribeUnknownTargets(r))
		}
	}
	return report, warnings
}

// MaxPromptedObjects is the number of manifests that a person can be expected to read above one question.
const MaxPromptedObjects = 10

// UndoFlags holds the flags of undo that ReviewObjects depends on.
type UndoFlags struct{ CreateObjects, Yes, DryRun bool }

// ReviewObjects decides about the named objects, which a plan would create from the history. Any node can have forged them, so they
// stay in the plan only if a person is going to see them all.
func ReviewObjects(names []string, flags UndoFlags) (stayInPlan bool, warning string) {
	const forgery = "root on any node can forge an object in the history"
	leftOut := fmt.Sprintf("left out %s (%s)", phrase.Count(len(names), "object"), phrase.List(names, 3))
	isPrompted := !flags.Yes && len(names) <= MaxPromptedObjects
	switch {
	case !flags.CreateObjects:
		return false, leftOut + "; to restore deleted objects, add --create-objects"
	case isPrompted || flags.DryRun:
		return true, forgery + ", so read the whole content above of " + phrase.List(names, MaxPromptedObjects)
	case flags.Yes:
		return false, leftOut + ", because " + forgery + ", and --yes would create it unseen"
	}
	return false, leftOut + ", because " + forgery + ", and these are too many for one question"
}

// WarnOfAgents returns a warning if running agents would remove again what the plan restores, or if reportsErr leaves that open.
// It calls isLive only if they enforce a target.
func WarnOfAgents(plan *undo.Plan, reports []*v1alpha1.SweepReport, reportsErr error, now kube.Time, isLive func(node string) bool) []string {
	if !plan.HasPending() {
		return nil
	}
	remedy := "pause them first"
	if len(plan.PendingObjects()) == 0 { // a deleted object cannot be annotated
		remedy += ", or annotate the resource with " + document.KeepAnnotation + "=true"
	}
	if reportsErr != nil {
		return []string{fmt.Sprintf("cannot check whether agents would remove this again (%v); if any are running, %s", reportsErr, remedy)}
	}

	enforced := sets.New[string]()
	for _, report := range reports {
		state, _ := report.Status.State(now.Nearest(report.Status.LastHeartbeatTime.Time))
		for _, target := range report.Status.Targets {
			if state != v1alpha1.NoAgents && target.Mode == status.Enforce {
				enforced.Insert(target.Name)
			}
		}
	}
	if enforced.Len() == 0 {
		return nil
	}
	targets := sets.List(enforced.Intersection(plan.RemovedAgainBy(isLive)))
	if len(targets) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("running agents enforce %s, so they will remove the state of deleted nodes again; %s", strings.Join(targets, ", "), remedy)}
}
