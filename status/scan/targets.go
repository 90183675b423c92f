package scan

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/sweep"
	"github.com/unstale/unstale/status/verdict"
)

// planTarget evaluates a target without writing anything, and returns a report with all of its findings. It fails only
// if the target is invalid; a failed read is recorded as not checked.
func (s *search) planTarget(ctx context.Context, target status.Target, resource kube.APIResource) (status.TargetReport, error) {
	reconciler, err := sweep.NewReconciler(s.client, s.Tracker, target, sweep.Options{AllFindings: true})
	if err != nil {
		return status.TargetReport{}, err
	}
	report := reconciler.Plan(ctx)
	s.total.Merge(&report.Result)
	if report.State != status.OK {
		reason := report.Message
		if report.State == status.Forbidden {
			reason = ReasonForbidden
		}
		s.addNotChecked(resource.Kind, errors.New(reason))
		s.failedTargets = append(s.failedTargets, target.Name)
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
func summarizeReport(target status.Target, resource kube.APIResource, report *status.TargetReport, deletedNodes sets.Set[string]) Finding {
	summary := Finding{
		Target:     target.Name,
		Resource:   resource.String(),
		Counts:     report.Counts,
		ReportOnly: report.Mode == status.Report,
		HasStatus:  resource.HasStatus,
	}
	var affected status.TargetReport // the resources with entries that are not live
	objectNames := sets.New[string]()
	for _, resourceReport := range report.Resources {
		objectName := qualifiedName(resourceReport.Namespace, resourceReport.Name)
		for _, item := range resourceReport.Findings {
			if item.Class != v1alpha1.Live {
				objectNames.Insert(objectName)
			}
			if item.Class == v1alpha1.Stale || item.Class == v1alpha1.Blocked {
				deletedNodes.Insert(item.Key)
			}
			if item.Class == v1alpha1.Blocked {
				summary.addBlocker(objectName, &item)
			}
		}
		if objectNames.Has(objectName) {
			affected.Resources = append(affected.Resources, resourceReport)
		}
	}
	// For a target of entries, the location names only the affected resources.
	if target.Objects == nil {
		affected.CountFindings()
		summary.Counts = affected.Counts
	}
	summary.Location = describeTarget(&target, resource, objectNames)
	return summary
}

func describeTarget(target *status.Target, resource kube.APIResource, objectNames sets.Set[string]) string {
	switch {
	case target.Objects != nil && target.Namespace != "":
		return fmt.Sprintf("%s objects in %s", resource.Kind, target.Namespace)
	case target.Objects != nil || len(objectNames) == 0:
		return resource.Kind + " objects"
	case len(objectNames) == 1:
		return resource.Kind + " " + objectNames.UnsortedList()[0]
	default:
		return fmt.Sprintf("%d %s", len(objectNames), resource.Resource)
	}
}

// addBlocker counts a finding of the named object in the Blocker for its reason. The first one becomes the example.
func (f *Finding) addBlocker(objectName string, blocked *verdict.Finding) {
	for i := range f.Blockers {
		if f.Blockers[i].Reason == blocked.Reason {
			f.Blockers[i].Count += blocked.Entries
			return
		}
	}

	example := objectName
	if blocked.Path != "" { // an entry within the object, rather than the whole object
		example += " (node " + blocked.Key + ")"
	}
	f.Blockers = append(f.Blockers, Blocker{
		Reason:  blocked.Reason,
		Count:   blocked.Entries,
		Example: example,
		Message: blocked.Message,
		Advice:  verdict.LookupHelp(string(blocked.Reason)).Advice,
	})
}

// qualifiedName returns NAMESPACE/NAME, or NAME for a cluster-scoped object.
func qualifiedName(namespace, name string) string { return strings.TrimPrefix(namespace+"/"+name, "/") }
