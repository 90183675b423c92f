package app

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/diagnosis/advice"
	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/status/kube"
)

type scanOptions struct {
	targetOptions
	output   printer.Format
	exclude  []string
	exitCode bool
}

func (o *scanOptions) addSearchFlags(cmd *cobra.Command) {
	cmd.Flags().StringSliceVar(&o.exclude, "exclude", nil, "Do not search this `resource` or unavailable API group for node names. A preset or target that covers it still reads it")
	registerCompletion(cmd, "exclude", completeNames(o.customResourceNames))
	addOutputFlag(cmd, &o.output, printer.Wide)
}

func newScanCommand(global *globalOptions) *cobra.Command {
	o := &scanOptions{targetOptions: targetOptions{globalOptions: global}}
	cmd := &cobra.Command{
		Use:   "scan",
		Short: "Show which nodes cause trouble. This is the default command",
		Long: `Show unhealthy Nodes and deleted nodes, with what they have left behind and what
that blocks, worst first. It uses the built-in presets and the agents' own
targets, unless you pass --config. This command changes nothing.

The exit code is 1 if a target failed, or if no resource could be read.

With --exit-code, the command is stricter. It exits with 3 if the table lists a
node. If the table is empty, but some resource or target of the agents could not
be checked, it exits with 1. The lines below the table, such as the names that
are only possibly stale, do not affect the exit code.`,
		Example: `  unstale
  unstale scan -o wide --exclude backups.velero.io
  unstale scan --context staging --exit-code`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return runScan(cmd, o) },
	}
	o.addConfigFlag(cmd)
	o.addScopeFlags(cmd)
	o.addSearchFlags(cmd)
	cmd.Flags().BoolVar(&o.exitCode, "exit-code", false, "Exit with code 3 if a node needs attention")
	return cmd
}

func runScan(cmd *cobra.Command, o *scanOptions) error {
	c, err := o.connect(cmd, nil)
	if err != nil {
		return err
	}
	result, err := o.scan(c, "")
	if err != nil {
		return err
	}
	warnings := c.adviser().Warnings
	for _, target := range result.Targets {
		// A preset's paths are right, but empty until the product is installed and writes per-node state.
		if _, isPreset := config.PresetForTarget(target.Name); !isPreset && !target.State.Failed() && target.Message != "" {
			warnings = append(warnings, fmt.Sprintf("target %s: %s", target.Name, target.Message))
		}
	}

	summary := o.newOutput(c, "Scan", result, warnings)
	summary.Hints = c.scanHints(result, summary.Wide)
	if err := printer.Print(cmd.OutOrStdout(), o.output, &summary); err != nil {
		return err
	}

	switch err := c.checkCoverage(result); {
	case err != nil || !o.exitCode:
		return err
	case result.NeedsAttention():
		return &exitError{code: exitAttention}
	case len(result.NotChecked) > 0:
		return errors.New("the result is incomplete, because not all resources could be read")
	}
	return advice.CheckAgentTargets(c.Selection, c.freshReports())
}

// reviewLock describes the command that the scan, plan and sweep all suggest for a target that is swept only by name.
const reviewLock = "Review a lock"

func (c *cluster) scanHints(result *scan.Result, wide bool) (hints []printer.Hint) {
	adviser, explained := c.adviser(), advice.NodeToExplain(result)
	lock := advice.LockToReview(result)
	if explained != "" && explained != lock {
		hints = append(hints, c.newHint("Explain a node", "why", explained))
	}
	for _, removal := range adviser.RemoveAll(result, wide) {
		hints = append(hints, c.newHint(printer.DescribeRemoval(removal), "sweep", removal.Args...))
	}
	if lock != "" {
		hints = append(hints, c.newHint(reviewLock, "why", lock))
	}
	if name := advice.GuessToReview(result); name != "" && name != explained && name != lock {
		hints = append(hints, c.newHint("Review a guess", "why", name))
	}
	if len(hints) == 0 { // why finds a name in fields that discovery does not look at
		hints = append(hints, c.newHint("Search for the name of a lost node", "why", "NAME"))
	}
	return hints
}

// scan returns the result for a node, or for all nodes if node is empty.
func (o *scanOptions) scan(c *cluster, node string) (*scan.Result, error) {
	defer c.progress.Clear()
	c.progress.Status("Reading Nodes, pods, storage and targets")
	api, err := c.discover()
	if err != nil {
		return nil, err
	}
	opts := scan.Options{
		Scope:      o.scope(),
		Node:       node,
		Resources:  api.Served,
		Unreadable: maps.Clone(c.Unserved),
		Targets:    c.Targets,
		ReportOnly: reportOnlyTargets(),
		Tracker:    c.tracker,
		OnProgress: func(done, total int) { c.progress.Status("Searched %d of %d resource types", done, total) },
	}
	for group, err := range api.Failed {
		// A target in any other group fails by itself, and the other groups are not searched.
		if kube.IsCustomGroup(group) {
			opts.Unreadable[group] = err
		}
	}
	for _, name := range o.exclude {
		if api.Failed[name] != nil {
			delete(opts.Unreadable, name)
			continue
		}
		resource, err := resolveResource(api, name, nil)
		if err != nil {
			return nil, err
		}
		opts.Exclude = append(opts.Exclude, resource)
	}

	_ = c.readAgents()
	adviser := c.adviser()
	opts.Reports = adviser.Reports
	result, err := scan.Cluster(c.cmd.Context(), c.client, opts)
	if err != nil {
		return nil, err
	}
	adviser.Annotate(result)
	return result, nil
}

func (o *scanOptions) newOutput(c *cluster, kind string, result *scan.Result, warnings []string) printer.Scan {
	return printer.Scan{Header: c.newHeader(kind, warnings), Result: result, Wide: o.output == printer.Wide, Now: time.Now()}
}

// checkCoverage returns an error if an empty result could be mistaken for a clean cluster.
func (c *cluster) checkCoverage(result *scan.Result) error {
	if len(result.Checked) == 0 {
		return errors.New("no resource could be checked; verify your RBAC permissions, and the --namespace and --config flags")
	}
	var failed []string
	for _, target := range result.Targets {
		if target.State.Failed() {
			failed = append(failed, fmt.Sprintf("%s is %s", target.Name, target.State))
		}
	}
	return cmp.Or(incompleteError(failed), advice.CheckInstalled(c.Selection, func(i int) v1alpha1.State { return result.Targets[i].State }))
}

func reportOnlyTargets() (targets []scan.ReportOnly) {
	for _, preset := range config.SharedPresets() {
		for _, target := range slices.Concat(preset.Entries, preset.Objects) {
			if target.ReportOnly {
				targets = append(targets, scan.ReportOnly{Target: target, Preset: preset.Name, ManualStep: preset.ManualStep})
			}
		}
	}
	return targets
}
