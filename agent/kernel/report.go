package kernel

import (
	"go.uber.org/zap"

	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/verdict"
)

// Kind is the kind of kernel targets in reports.
const Kind = "kernel"

// LogFinding logs the verdict for a kernel table entry. It logs a warning if the entry is kept although its pod has lost
// its sandbox.
func LogFinding(log *zap.Logger, table string, f verdict.Finding) {
	fields := []zap.Field{
		zap.String("table", table),
		zap.String("ip", f.Key),
		zap.String("entry", f.Path),
		zap.String("verdict", string(f.Verdict)),
		zap.String("reason", string(f.Reason)),
		zap.String("message", f.Message),
	}
	switch {
	case f.Removed:
		log.Info("entry removed", fields...)
	case f.Reason == verdict.SandboxLost:
		log.Warn("found entry for lost pod sandbox", fields...)
	default:
		log.Info("found entry for released IP", fields...)
	}
}

// Report converts r to the report format shared by all targets. Each set or map that has findings becomes a resource.
// The key of a finding is the IP, and its path is the text of the entry.
func Report(r *scrub.TargetReport) status.TargetReport {
	report := status.TargetReport{
		Target:    r.Target,
		Kind:      Kind,
		State:     status.State(r.State),
		Message:   r.Message,
		Resources: []status.ResourceReport{},
	}

	indexByTable := map[string]int{} // into report.Resources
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
		resource.Findings = append(resource.Findings, verdict.Finding{
			Key:     f.IP.String(),
			Path:    f.Text,
			Verdict: f.Verdict,
			Reason:  f.Reason,
			Message: f.Message,
			Since:   f.Since,
			Removed: f.Removed,
		})
	}
	return report
}
