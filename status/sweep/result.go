package sweep

import (
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/verdict"
)

// maxKeyLength truncates keys in findings. It exceeds the length of any valid name.
const maxKeyLength = 300

// Result is the outcome of reconciling one or more keys.
type Result struct {
	Report status.TargetReport
	// RequeueAfter is when to reconcile again, or zero if nothing is pending. If the report's state is Unavailable, the
	// caller should also retry with backoff.
	RequeueAfter time.Duration
	// Forbidden is true if a request was not authorized, which other credentials might avoid.
	Forbidden bool

	pathUsage []status.PathUsage
}

// requeueAfter requests a reconcile after d, unless an earlier one is already requested. It ignores a d of zero or less.
func (r *Result) requeueAfter(d time.Duration) {
	if d > 0 && (r.RequeueAfter == 0 || d < r.RequeueAfter) {
		r.RequeueAfter = d
	}
}

// addError adds err, unless it is nil, to the report's message and updates the report's state. A deleted resource is not
// a failure. If RBAC denied a request, the message names the rule that is missing.
func (r *Result) addError(target *status.Target, err error) {
	if err == nil {
		return
	}
	if kube.IsNotFound(err) {
		r.Report.AddMessage(status.OK, err.Error())
		return
	}
	if kube.IsNotAuthorized(err) {
		r.Forbidden = true
	}
	requiredRules := append(status.Rules(target), status.NodeRules()...)
	explained := kube.Explain(err, requiredRules...)
	r.Report.AddMessage(status.StateOf(err), explained.Error())
}

// Merge combines the results for different keys of a target. If a configured path matches nothing under any key, Merge
// adds a hint to the report.
func Merge(target *status.Target, results []*Result) Result {
	merged := Result{Report: target.NewReport()}
	for _, result := range results {
		merged.Report.Merge(&result.Report)
		merged.requeueAfter(result.RequeueAfter)
		merged.Forbidden = merged.Forbidden || result.Forbidden

		// A path is in use if any resource uses it, so keep the highest usage.
		if merged.pathUsage == nil {
			merged.pathUsage = slices.Clone(result.pathUsage)
		}
		for i, usage := range result.pathUsage {
			merged.pathUsage[i] = max(merged.pathUsage[i], usage)
		}
	}

	for i, usage := range merged.pathUsage {
		// A hint does not change the state, and AddMessage ignores an empty one.
		merged.Report.AddMessage(status.OK, pathHint(target, i, usage))
	}
	return merged
}

// pathHint returns a message if usage suggests that the target's path at pathIndex is misconfigured, and otherwise "".
// A target of objects has no paths, so its usage describes nodeName instead.
func pathHint(target *status.Target, pathIndex int, usage status.PathUsage) string {
	switch usage {
	case status.PathMissing:
		return fmt.Sprintf("no resource has %s; is the path right?", target.Paths[pathIndex].Path)
	case status.PathWithoutNodeNames:
		if target.Objects == nil {
			return fmt.Sprintf("no entry of %s names a node; are nodeField and pattern right?", target.Paths[pathIndex].Path)
		}
		// A pattern is expected to exclude objects, so it is normal for none to match.
		if target.Objects.NodeName.Pattern == nil {
			return "no object names a node; is nodeName right?"
		}
	}
	return ""
}

// buildResult adds the findings of the snapshot to the run's result, and returns it.
func (r *run) buildResult() Result {
	r.result.pathUsage = r.snapshot.PathUsage
	r.result.Report.Omitted = r.snapshot.omitted
	r.result.Report.Resources = r.snapshot.resourceReports()
	return r.result
}

// resourceReports returns one report for a shared resource, or one for each retained object.
func (s *snapshot) resourceReports() []status.ResourceReport {
	if s.Object != nil {
		return []status.ResourceReport{newResourceReport(s.Object, s.entries, s.items...)}
	}
	reports := make([]status.ResourceReport, len(s.items))
	for i, it := range s.items {
		reports[i] = newResourceReport(it.Object, it.Size, it)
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
		finding := verdict.Finding{
			Key:     it.Node,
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
			report.Removed += it.Size
		}
		for _, path := range slices.Sorted(slices.Values(it.Paths)) {
			finding.Path = path
			report.Findings = append(report.Findings, finding)
		}
	}
	return report
}
