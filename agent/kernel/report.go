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
	logFunc, msg := log.Info, "found entry for released IP"
	switch {
	case f.Removed:
		msg = "entry removed"
	case f.Reason == verdict.SandboxLost:
		logFunc, msg = log.Warn, "found entry for lost pod sandbox"
	}
	logFunc(msg, zap.String("table", table), zap.String("ip", f.Key), zap.String("entry", f.Path),
		zap.String("verdict", string(f.Verdict)), zap.String("reason", string(f.Reason)), zap.String("message", f.Message))
}

// Report converts r to the report format shared by all targets. Each set or map becomes a resource. The key of a
// finding is the IP, and its path is the text of the entry.
func Report(r *scrub.TargetReport) status.TargetReport {
	report := status.TargetReport{Target: r.Target, Kind: Kind, State: status.State(r.State), Message: r.Message,
		Resources: []status.ResourceReport{}}
	index := map[string]int{}
	for _, f := range r.Findings {
		i, ok := index[f.Table]
		if !ok {
			i = len(report.Resources)
			index[f.Table] = i
			report.Resources = append(report.Resources, status.ResourceReport{Name: f.Table})
		}
		table := &report.Resources[i]
		table.Entries++
		if f.Removed {
			table.Removed++
		}
		table.Findings = append(table.Findings, verdict.Finding{
			Key: f.IP.String(), Path: f.Text, Verdict: f.Verdict, Reason: f.Reason,
			Message: f.Message, Since: f.Since, Removed: f.Removed,
		})
	}
	return report
}
