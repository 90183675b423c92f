package app

import (
	"errors"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/diagnosis/advice"
	"github.com/unstale/unstale/diagnosis/selection"
)

// configSourceOf returns the value of --config for the configuration of a report's agents, or "" if the report does not say.
// Agents can write only the status of a report, and so cannot choose what the CLI reads.
func configSourceOf(report *v1alpha1.SweepReport) string {
	source := report.Annotations[v1alpha1.ConfigAnnotation]
	if _, ok := parseConfigMap(source); !ok {
		return ""
	}
	return source
}

func describeConfig(cfg *config.Config, source string) selection.Config {
	return selection.Config{
		Source: source, Targets: cfg.StatusTargets(), GracePeriod: cfg.GracePeriod.Duration, Paused: cfg.Paused, MayEnforceLocks: cfg.MayEnforceLocks(),
	}
}

// readReleases returns one result for each report. An outdated report counts too, because its agents may only be down.
func (o *globalOptions) readReleases(cmd *cobra.Command, reports ...*v1alpha1.SweepReport) (all []*selection.Release) {
	for _, report := range reports {
		release := &selection.Release{Report: report, Unknown: config.TargetsOutsidePresets(report)}
		if release.Source = configSourceOf(report); release.Source != "" {
			if cfg, err := o.readConfig(cmd, release.Source); err != nil {
				release.Err, release.IsSourceGone = errors.New(firstLine(err)), errors.Is(err, errNoConfigMap)
			} else {
				release.Config, release.Unknown = describeConfig(cfg, release.Source), nil
			}
		}
		all = append(all, release)
	}
	return all
}

// firstLine shortens an error of readConfig for a warning.
func firstLine(err error) string {
	line, _, _ := strings.Cut(err.Error(), "\n")
	return strings.TrimSuffix(line, ":")
}

// findTargetsOutsideConfig returns a warning if cfg, which is that of --config, lacks targets of the agents whose report it names.
func (o *targetOptions) findTargetsOutsideConfig(cmd *cobra.Command, cfg *config.Config, reports []*v1alpha1.SweepReport) []string {
	for _, report := range reports {
		names := slices.DeleteFunc(config.TargetsOutsidePresets(report), func(name string) bool { return slices.Contains(cfg.TargetNames(), name) })
		isTheirs := configSourceOf(report) == o.configFile // they have not loaded its last change yet
		if report.Name == cfg.Report.Name && len(names) > 0 && !isTheirs {
			release := o.readReleases(cmd, report)[0]
			release.Unknown = names
			return []string{advice.DescribeUnknownTargets(release)}
		}
	}
	return nil
}

func (c *cluster) unknownTargets() []string {
	if c.opts.configFile != "" {
		return c.opts.findTargetsOutsideConfig(c.cmd, c.cfg, c.freshReports())
	}
	return advice.UnknownTargets(c.Selection, c.freshReports())
}
