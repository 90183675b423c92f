package app

import (
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/status"
)

// undoScope says which history undo reads, and where it may write.
type undoScope struct {
	report   string // empty if the configuration disables the history
	targets  []status.Target
	sources  []string // the agents' configurations that have added targets
	warnings []string // about what a restoration from the history leaves out
}

// selectScope returns the scope of cfg. Without --config, it adds the agents' own targets. Copies replace nothing here, because the
// original may have removed something before the copy was made.
func (o *undoOptions) selectScope(cmd *cobra.Command, cfg *config.Config, reports []*v1alpha1.SweepReport) *undoScope {
	scope := &undoScope{report: cfg.Report.Name, targets: restorableTargets(cfg.StatusTargets())}
	if o.configFile != "" {
		scope.warnings = o.findTargetsOutsideConfig(cmd, cfg, reports)
		return scope
	}
	if len(reports) == 1 {
		scope.report = reports[0].Name
	}
	for _, agents := range o.readAgentConfigs(cmd, reports...) {
		if own := agents.ownTargets(); len(own) > 0 {
			scope.targets, scope.sources = append(scope.targets, restorableTargets(own)...), append(scope.sources, agents.source)
		}
		switch unknown := targetsOutsidePresets(agents.report); {
		case agents.report.Name != scope.report:
			scope.warnings = append(scope.warnings,
				fmt.Sprintf("the agents of SweepReport %s have a history of their own; to read that, pass %s", agents.report.Name, agents.flag()))
		case agents.cfg == nil && len(unknown) > 0:
			scope.warnings = append(scope.warnings, agents.describeUnknownTargets(unknown))
		}
	}
	return scope
}

// restorableTargets returns the targets that undo may write to. It excludes those that their preset only reports, because
// they never remove anything. It keeps a target that the user has made report-only, perhaps after an incident.
func restorableTargets(targets []status.Target) []status.Target {
	return slices.DeleteFunc(targets, func(t status.Target) bool { return t.ReportOnly && config.PresetOnlyReports(t.Name) })
}
