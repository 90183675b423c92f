package scan

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/sweep"
	"github.com/unstale/unstale/status/verdict"
)

// notStaleReasons holds the reasons for keeping an entry that is live, or is not known to belong to a node.
var notStaleReasons = sets.New(verdict.NodeExists, verdict.NoNodeName, verdict.UnknownName, verdict.NotNodeLease)

// IsBlocked reports whether an entry or object is kept although its node is gone, for example because of a finalizer.
// An entry is not blocked if it is kept because its node or pod exists, or because it belongs to no known node.
func IsBlocked(f *verdict.Finding) bool {
	return f.Verdict == verdict.Keep && !notStaleReasons.Has(f.Reason)
}

// planTarget evaluates a target without writing anything, and returns a report with all of its findings. It fails only
// if the target is invalid; a failed read is recorded as not checked.
func (s *search) planTarget(ctx context.Context, target status.Target, resource kube.APIResource) (status.TargetReport, error) {
	reconciler, err := sweep.NewReconciler(s.client, s.Tracker, target, sweep.Options{AllFindings: true})
	if err != nil {
		return status.TargetReport{}, err
	}
	report := reconciler.Plan(ctx)
	if err := errorFromReport(&report); err != nil {
		s.addNotChecked(resource.Kind, err)
		return report, nil
	}

	s.recordTargetRead(resource, &target)
	if report.Message != "" && s.OnTargetHint != nil {
		s.OnTargetHint(target.Name, report.Message)
	}
	return report, nil
}

// summarizeReport returns a finding that counts the entries in a target's report. It adds the names of the target's
// deleted nodes to deletedNodes.
func (s *search) summarizeReport(target status.Target, resource kube.APIResource, report *status.TargetReport,
	deletedNodes sets.Set[string]) Finding {
	summary := Finding{
		Target:     target.Name,
		Resource:   resource.String(),
		ReportOnly: report.Mode == status.Report,
		HasStatus:  resource.HasStatus,
	}
	staleObjects := sets.New[string]()
	entriesInStaleObjects := 0
	for _, resourceReport := range report.Resources {
		objectName := qualifiedName(resourceReport.Namespace, resourceReport.Name)
		for _, item := range resourceReport.Findings {
			state := classifyEntry(&item, &target, s.Tracker)
			summary.countEntry(state, objectName, &item)
			if state != entryStale && state != entryBlocked {
				continue
			}
			staleObjects.Insert(objectName)
			deletedNodes.Insert(item.Key)
		}
		if staleObjects.Has(objectName) {
			entriesInStaleObjects += len(resourceReport.Findings)
		}
	}
	// For a target of entries, the location names only the objects with stale entries. The total must therefore count
	// only the entries of those objects.
	if target.Objects == nil && len(staleObjects) > 0 {
		summary.Entries = entriesInStaleObjects
	}
	summary.Location = describeTarget(&target, resource, staleObjects)
	return summary
}

// entryState determines how an entry or object of a target is counted in a Finding.
type entryState int

const (
	entryNotStale   entryState = iota // it is or may be live, or it names no node
	entryUnverified                   // its name is not known to have been the name of a Node
	entryBlocked                      // it is stale, but a sweep would keep it
	entryStale                        // it is stale and not blocked
)

// classifyEntry returns the state of an entry or object, given the verdict that a sweep reached for it. For a blocked
// entry, classifyEntry asks the tracker whether the name is known to be a node name.
func classifyEntry(item *verdict.Finding, target *status.Target, tracker *liveness.Tracker) entryState {
	switch {
	case item.Reason == verdict.UnknownName:
		return entryUnverified
	case item.Verdict != verdict.Keep:
		return entryStale
	case !IsBlocked(item):
		return entryNotStale
	}

	observation := tracker.Lookup(item.Key)
	if observation.Err != nil {
		return entryNotStale // the cache is not current, so the entry may be live
	}
	// For an untrusted target, a name is a node name only if a Node has had the name or a running agent has it. A sweep
	// reports other names as UnknownName, but a reason such as a finalizer takes precedence and hides UnknownName. So
	// repeat the check here.
	isKnownNodeName := !observation.DeletionTime.IsZero() || observation.Member
	if !target.Trusted && !isKnownNodeName {
		return entryUnverified
	}
	return entryBlocked
}

// countEntry adds an entry of the named object to the counters for its state. A blocked entry also counts as stale.
func (f *Finding) countEntry(state entryState, objectName string, item *verdict.Finding) {
	f.Entries++
	switch state {
	case entryUnverified:
		f.Unverified++
	case entryBlocked:
		f.Stale++
		f.addBlocked(objectName, item)
	case entryStale:
		f.Stale++
	}
}

// describeTarget returns Finding.Location for a target. For a target of entries, it names the object that holds the stale
// entries, or counts the objects if there are several.
func describeTarget(target *status.Target, resource kube.APIResource, staleObjects sets.Set[string]) string {
	switch {
	case target.Objects != nil && target.Namespace != "":
		return fmt.Sprintf("%s objects in %s", resource.Kind, target.Namespace)
	case target.Objects != nil || len(staleObjects) == 0:
		return resource.Kind + " objects"
	case len(staleObjects) == 1:
		return resource.Kind + " " + staleObjects.UnsortedList()[0]
	default:
		return fmt.Sprintf("%d %s", len(staleObjects), resource.Resource)
	}
}

// errorFromReport returns why a target was not evaluated completely, or nil.
func errorFromReport(report *status.TargetReport) error {
	switch report.State {
	case status.OK:
		return nil
	case status.Forbidden:
		return errors.New(ReasonForbidden)
	default:
		return errors.New(report.Message)
	}
}

// addBlocked counts a blocked entry of the named object, both in total and in the Blocker for its reason. The first entry
// with a reason becomes the example of that Blocker.
func (f *Finding) addBlocked(objectName string, blocked *verdict.Finding) {
	f.Blocked++
	for i := range f.Blockers {
		if f.Blockers[i].Reason == blocked.Reason {
			f.Blockers[i].Count++
			return
		}
	}

	example := objectName
	if blocked.Path != "" { // an entry within the object, rather than the whole object
		example += " (node " + blocked.Key + ")"
	}
	f.Blockers = append(f.Blockers, Blocker{
		Reason:  blocked.Reason,
		Count:   1,
		Example: example,
		Message: blocked.Message,
		Advice:  verdict.LookupHelp(string(blocked.Reason)).Advice,
	})
}

// qualifiedName returns NAMESPACE/NAME, or NAME for a cluster-scoped object.
func qualifiedName(namespace, name string) string { return strings.TrimPrefix(namespace+"/"+name, "/") }
