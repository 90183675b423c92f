package scan

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/sweep"
	"github.com/unstale/unstale/status/verdict"
)

// notStaleReasons holds the reasons for keeping an entry that is live, or is not known to belong to a node.
var notStaleReasons = sets.New(verdict.NodeExists, verdict.PodExists, verdict.NoNodeName, verdict.UnknownName, verdict.NotNodeLease)

// IsBlocked reports whether an entry or object is kept although its node is gone.
func IsBlocked(f *verdict.Finding) bool {
	return f.Verdict == verdict.Keep && !notStaleReasons.Has(f.Reason)
}

// evaluateTarget summarizes the plan for a target, and adds the names of its deleted nodes to deleted.
func (s *search) evaluateTarget(ctx context.Context, target status.Target, resource kube.APIResource, deleted sets.Set[string]) (Finding, error) {
	reconciler, err := sweep.NewReconciler(s.client, s.Tracker, target, sweep.Options{AllFindings: true})
	if err != nil {
		return Finding{}, err
	}
	report := reconciler.Plan(ctx)
	s.recordRead(resource, MethodTarget, errorFromReport(&report))

	finding := Finding{Target: target.Name, Resource: resource.String(), ReportOnly: report.Mode == status.Report, HasStatus: resource.HasStatus}
	source, affected := s.Tracker.Source(target.LivenessSource), sets.New[string]()
	for _, r := range report.Resources {
		object := qualifiedName(r.Namespace, r.Name)
		for _, f := range r.Findings {
			finding.Entries++
			switch {
			case f.Reason == verdict.UnknownName:
				finding.Unverified++
				continue
			case IsBlocked(&f):
				o := source.Lookup(f.Key)
				if o.Err != nil { // the entry may be live
					continue
				}
				// A finalizer or annotation takes precedence over UnknownName, but does not make the name a node's.
				if !target.Trusted && !o.Known && !o.Member {
					finding.Unverified++
					continue
				}
				finding.addBlocked(object, &f)
			case f.Verdict == verdict.Keep:
				continue
			}
			finding.Stale++
			affected.Insert(object)
			if _, exists := s.nodes[f.Key]; !exists {
				deleted.Insert(f.Key)
			}
		}
	}
	switch {
	case target.Objects != nil && target.Namespace != "":
		finding.Location = fmt.Sprintf("%s objects in %s", resource.Kind, target.Namespace)
	case target.Objects != nil || len(affected) == 0:
		finding.Location = resource.Kind + " objects"
	case len(affected) == 1:
		finding.Location = resource.Kind + " " + affected.UnsortedList()[0]
	default:
		finding.Location = fmt.Sprintf("%d %s", len(affected), resource.Resource)
	}
	return finding, nil
}

// errorFromReport returns why a target was not evaluated completely, or nil.
func errorFromReport(report *status.TargetReport) error {
	switch report.State {
	case status.OK:
		return nil
	case status.Forbidden:
		return errors.New(ReasonForbidden)
	default: // NotInstalled means that only another version is served
		return errors.New(report.Message)
	}
}

// addBlocked counts a blocked entry of the given object.
func (f *Finding) addBlocked(object string, blocked *verdict.Finding) {
	f.Blocked++
	if i := slices.IndexFunc(f.Blockers, func(b Blocker) bool { return b.Reason == blocked.Reason }); i >= 0 {
		f.Blockers[i].Count++
		return
	}
	if blocked.Path != "" {
		object += " (node " + blocked.Key + ")"
	}
	f.Blockers = append(f.Blockers, Blocker{
		Reason: blocked.Reason, Count: 1, Example: object, Message: blocked.Message, Advice: verdict.LookupHelp(string(blocked.Reason)).Advice,
	})
}

// qualifiedName returns NAMESPACE/NAME, or NAME for a cluster-scoped object.
func qualifiedName(namespace, name string) string { return strings.TrimPrefix(namespace+"/"+name, "/") }
