package kernel

import (
	"fmt"

	"go.uber.org/zap"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane/backend"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/status"
)

// Kind is the kind of kernel targets in reports.
const Kind = "kernel"

// LogFinding logs the verdict for a kernel table entry. The message is a warning if the entry remains after its pod has
// lost the sandbox.
func LogFinding(log *zap.Logger, table string, f verdict.Finding) {
	fields := []zap.Field{
		zap.String("table", table),
		zap.String("ip", f.Key),
		zap.String("entry", f.Path),
		zap.Int("entries", f.Entries),
		zap.String("verdict", string(f.Verdict)),
		zap.String("reason", string(f.Reason)),
		zap.String("message", f.Message),
	}
	switch {
	case f.Removed:
		log.Info("entry removed", fields...)
	case f.Reason == verdict.SandboxLost:
		log.Warn("found entry for lost pod sandbox", fields...)
	case f.Reason == verdict.BackendUnresponsive, f.Reason == verdict.NoOtherBackend, f.Reason == verdict.TrafficUnknown:
		log.Info("found connection to Service backend that does not serve", fields...)
	default:
		log.Info("found entry for released IP", fields...)
	}
}

// Report converts a scrubber report to the format that all targets share. Each set or map with findings becomes a
// resource. Each finding gets the IP as its Key, and the text of the entry as its Path. The attempts to connect to a dead
// backend share one finding, because there can be thousands.
func Report(r *scrub.TargetReport) status.TargetReport {
	report := status.TargetReport{
		Target:    r.Target,
		Kind:      Kind,
		Result:    v1alpha1.Result{State: r.State, Message: r.Message},
		Resources: []status.ResourceReport{},
	}

	indexByTable := map[string]int{}      // into report.Resources
	attempts := map[verdict.Finding]int{} // into resource.Findings
	for _, f := range r.Findings {
		i, ok := indexByTable[f.Table]
		if !ok {
			i = len(report.Resources)
			indexByTable[f.Table] = i
			report.Resources = append(report.Resources, status.ResourceReport{Name: f.Table})
		}

		resource := &report.Resources[i]
		resource.Entries++
		if f.Removed {
			resource.Removed++
		}
		finding := verdict.Finding{
			Key:     f.IP.String(),
			Path:    f.Text,
			Entries: 1,
			Class:   classOf(f.Decision),
			Verdict: f.Verdict,
			Reason:  f.Reason,
			Message: f.Message,
			Since:   f.Since,
			Removed: f.Removed,
		}
		if r.Target == backend.TargetName && f.Connection != nil && f.Connection.Opening {
			finding.Path = "unanswered tcp connects"
			if j, ok := attempts[finding]; ok {
				resource.Findings[j].Entries++
				continue
			}
			attempts[finding] = len(resource.Findings)
		}
		resource.Findings = append(resource.Findings, finding)
	}
	report.CountFindings()

	unlisted := 0
	for decision, count := range r.Unlisted {
		report.Add(classOf(decision), count)
		unlisted += count
	}
	if unlisted > 0 {
		report.AddMessage(v1alpha1.OK, fmt.Sprintf("%d more entries are counted, but not listed", unlisted))
	}
	return report
}

// classOf returns what a kernel table entry counts as. Its pod takes the place of the Node in the classes' definitions.
func classOf(d verdict.Decision) v1alpha1.Class {
	if d.Verdict != verdict.Keep {
		return v1alpha1.Stale
	}
	switch d.Reason {
	case verdict.IPInUse, verdict.SandboxExists, verdict.IPInAnnotation, verdict.PodTerminating, verdict.PeerOnly:
		return v1alpha1.Live
	case verdict.SandboxLost, verdict.NotNodeLocal, verdict.PolicyNotApplied:
		return v1alpha1.Blocked
	}
	return v1alpha1.Unverified
}
