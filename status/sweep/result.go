package sweep

import (
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/tools/cache"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

// maxKeyLength truncates keys in findings. It exceeds the length of any valid name.
const maxKeyLength = 300

// addError adds err, unless it is nil, to the report's message and updates the report's state. A deleted resource is not
// a failure. If RBAC denied a request, the message names the rule that is missing.
func addError(report *status.TargetReport, target *status.Target, err error) {
	switch {
	case err == nil:
	case kube.IsNotFound(err):
		report.AddMessage(status.OK, err.Error())
	default:
		requiredRules := append(status.Rules(target), status.NodeRules()...)
		report.AddMessage(status.StateOf(err), kube.Explain(err, requiredRules...).Error())
	}
}

// finish adds the findings and counts of the snapshot to the run's report, and returns it.
func (r *run) finish() status.TargetReport {
	if r.report.PathUsage = r.snapshot.PathUsage; slices.Contains(r.report.PathUsage, status.PathWithNodeNames) {
		r.lastMatch.Store(new(r.now()))
	}
	r.report.Resources = r.snapshot.resourceReports()
	r.report.Counts = r.snapshot.omitted
	r.report.CountFindings()
	// No command can find this reason by itself, because a sweep has no such limit.
	for _, it := range r.snapshot.items {
		if it.decision.Reason == verdict.TooLargeForHistory {
			name := cache.NewObjectName(it.Object.Namespace, it.Object.Name).String()
			if it.Resource != nil {
				name = "the entry of " + it.Node + " in " + name
			}
			r.report.AddMessage(status.OK, fmt.Sprintf("%s is kept as %s", name, it.decision.Reason))
		}
	}
	return r.report
}

// resourceReports returns one report for a shared resource, or one for each retained object.
func (s *snapshot) resourceReports() []status.ResourceReport {
	if s.Object != nil {
		return []status.ResourceReport{newResourceReport(s.Object, s.entries, s.items...)}
	}
	reports := make([]status.ResourceReport, len(s.items))
	for i, it := range s.items {
		reports[i] = newResourceReport(it.Object, it.Size(), it)
	}
	return reports
}

// newResourceReport returns a report with one finding for each item and path.
func newResourceReport(obj *corev1.ObjectReference, entries int, items ...*item) status.ResourceReport {
	report := status.ResourceReport{
		Type:      metav1.TypeMeta{APIVersion: obj.APIVersion, Kind: obj.Kind},
		Namespace: obj.Namespace,
		Name:      obj.Name,
		UID:       string(obj.UID),
		Entries:   entries,
		Findings:  make([]verdict.Finding, 0, len(items)),
	}
	for _, it := range items {
		report.Terminating = it.Resource != nil && it.Resource.Terminating()
		report.Kept = it.Protection.Reason == verdict.KeptByAnnotation
		finding := verdict.Finding{
			Key:     it.Node,
			Class:   it.class,
			Verdict: it.decision.Verdict,
			Reason:  it.decision.Reason,
			Message: it.decision.Message,
			Removed: it.removed,
		}
		if len(it.Node) > maxKeyLength {
			finding.Key = it.Node[:maxKeyLength] + "..."
		}
		if it.candidate != nil {
			finding.Since = it.candidate.start.UTC()
		}
		if it.removed {
			report.Removed += it.Size()
		}
		paths := slices.Sorted(slices.Values(it.Paths))
		for i, path := range paths {
			if i == 0 || path != paths[i-1] {
				finding.Path = path
				report.Findings = append(report.Findings, finding)
			}
			report.Findings[len(report.Findings)-1].Entries++
		}
	}
	return report
}
