package app

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/internal/phrase"
	"github.com/unstale/unstale/status"
)

// agentConfig is the configuration of the agents of one SweepReport.
type agentConfig struct {
	report *v1alpha1.SweepReport
	source string         // the value of --config that selects it; empty if the report does not say
	cfg    *config.Config // nil if source is empty or cannot be read
	err    error          // why source cannot be read
}

// configSourceOf returns the value of --config for the configuration of a report's agents, or "" if the report does not say.
// Agents can write only the status of a report, and so cannot choose what the CLI reads.
func configSourceOf(report *v1alpha1.SweepReport) string {
	source := report.Annotations[v1alpha1.ConfigAnnotation]
	if _, ok := parseConfigMap(source); !ok {
		return ""
	}
	return source
}

// readAgentConfigs returns one result for each report. An outdated report counts too, because its agents may only be down.
func (o *globalOptions) readAgentConfigs(cmd *cobra.Command, reports ...*v1alpha1.SweepReport) (all []*agentConfig) {
	for _, report := range reports {
		agents := &agentConfig{report: report, source: configSourceOf(report)}
		if agents.source != "" {
			agents.cfg, agents.err = o.readConfig(cmd, agents.source)
		}
		all = append(all, agents)
	}
	return all
}

// flag returns the flag that selects the configuration, or words for it if that flag is unknown or would fail.
func (a *agentConfig) flag() string {
	if a.cfg == nil {
		return "their configuration with --config"
	}
	return "--config=" + a.source
}

// ownTargets returns the targets that come from no preset. It is empty if the configuration could not be read.
func (a *agentConfig) ownTargets() []status.Target {
	if a.cfg == nil {
		return nil
	}
	return slices.DeleteFunc(a.cfg.StatusTargets(), func(t status.Target) bool { return t.FromPreset })
}

// usesPreset reports whether the agents have a preset's target as it is built in.
func (a *agentConfig) usesPreset(target string) bool {
	return a.cfg != nil && slices.ContainsFunc(slices.Concat(a.cfg.Entries, a.cfg.Objects), func(t status.Target) bool { return t.FromPreset && t.Name == target })
}

// flagOrError is like flag, but also says why the configuration could not be read. It must end a sentence.
func (a *agentConfig) flagOrError() string {
	if a.err == nil {
		return a.flag()
	}
	return a.flag() + ", or fix this error: " + firstLine(a.err)
}

// describeUnknownTargets returns the warning for targets of these agents that a command does not know.
func (a *agentConfig) describeUnknownTargets(names []string) string {
	return fmt.Sprintf("the agents have targets that this command does not know (%s); pass %s", phrase.List(names, 3), a.flagOrError())
}

// firstLine shortens an error of readConfig for a warning.
func firstLine(err error) string {
	line, _, _ := strings.Cut(err.Error(), "\n")
	return strings.TrimSuffix(line, ":")
}

// targetsOutsidePresets returns the names of the targets in a report that are not built in.
func targetsOutsidePresets(report *v1alpha1.SweepReport) (names []string) {
	for _, target := range report.Status.Targets {
		if _, isPreset := config.PresetForTarget(target.Name); !isPreset && target.Name != v1alpha1.RecoveryTarget {
			names = append(names, target.Name)
		}
	}
	return names
}

// findTargetsOutsideConfig returns a warning if cfg, which is that of --config, lacks targets of the agents whose report it names.
func (o *targetOptions) findTargetsOutsideConfig(cmd *cobra.Command, cfg *config.Config, reports []*v1alpha1.SweepReport) []string {
	for _, report := range reports {
		names := slices.DeleteFunc(targetsOutsidePresets(report), func(name string) bool { return slices.Contains(cfg.TargetNames(), name) })
		isTheirs := configSourceOf(report) == o.configFile // they have not loaded its last change yet
		if report.Name == cfg.Report.Name && len(names) > 0 && !isTheirs {
			return []string{o.readAgentConfigs(cmd, report)[0].describeUnknownTargets(names)}
		}
	}
	return nil
}
