package kernel

import (
	"go.uber.org/zap"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/status"
)

// Kind is the kind of kernel targets in reports.
const Kind = "kernel"

// LogFinding logs what was decided on an entry of a kernel table.
func LogFinding(log *zap.Logger, table string, f status.Finding) {
	say, what := log.Info, "entry of a lost address"
	switch {
	case f.Removed:
		what = "entry removed"
	case f.Reason == status.Reason(dataplane.SandboxLost):
		say, what = log.Warn, "entry of a pod whose sandbox is lost"
	}
	say(what, zap.String("table", table), zap.String("address", f.Key), zap.String("entry", f.Path),
		zap.String("verdict", string(f.Verdict)),
		zap.String("reason", string(f.Reason)), zap.String("message", f.Message))
}

// Report is what was found in a kernel target in the form that all targets share: a resource is a set or a map, a key
// an address, a path the entry.
func Report(r *scrub.TargetReport) status.TargetReport {
	report := status.TargetReport{Target: r.Target, Kind: Kind, State: status.State(r.State), Message: r.Message,
		Resources: []status.ResourceReport{}}
	index := map[string]int{}
	for _, f := range r.Findings {
		i, known := index[f.Table]
		if !known {
			i = len(report.Resources)
			index[f.Table] = i
			report.Resources = append(report.Resources, status.ResourceReport{Name: f.Table})
		}
		table := &report.Resources[i]
		table.Entries++
		if f.Removed {
			table.Removed++
		}
		table.Findings = append(table.Findings, status.Finding{
			Key: f.IP.String(), Path: f.Text, Verdict: status.Verdict(f.Verdict), Reason: status.Reason(f.Reason),
			Message: f.Message,
			Since:   f.Since, Removed: f.Removed,
		})
	}
	return report
}
