package app

import (
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/scan"
)

// newScanCommand returns the root command, which scans the cluster.
func newScanCommand(global *globalOptions) *cobra.Command {
	o := &targetOptions{globalOptions: global}
	var output printer.Format
	cmd := &cobra.Command{
		Use:   "unstale",
		Short: "Find and remove the state that deleted nodes leave behind",
		Long: `unstale finds the state that deleted nodes leave behind: entries in shared resources, and per-node objects. On a
node, it also finds the kernel table entries of pods that lost their IP. It explains why the state is stale, and
removes it.

Without a command, it scans the cluster and changes nothing. The exit code is 1 if no resource could be checked.`,
		Example: `  unstale
  unstale --context staging --namespace kube-system -o json`,
		RunE: func(cmd *cobra.Command, _ []string) error { return runScan(cmd, o, output) },
	}
	o.addConfigFlag(cmd)
	o.addScopeFlags(cmd)
	addOutputFlag(cmd, &output)
	return cmd
}

func runScan(cmd *cobra.Command, o *targetOptions, output printer.Format) error {
	c, err := o.connect(cmd, nil, nil)
	if err != nil {
		return err
	}
	opts, err := c.scanOptions()
	if err != nil {
		return err
	}
	_, err = c.refreshAgents(cmd.Context())
	c.addWarning(err)
	opts.OnResource = func(i int) {
		c.progress.Status("Reading resource %d of %d: %s", i+1, len(opts.Resources), opts.Resources[i])
	}
	// Without --config, all targets are presets. Their paths are right, but empty until the product writes per-node state.
	if o.configFile != "" {
		opts.OnTargetHint = func(target, hint string) { c.addWarning(fmt.Errorf("target %s: %s", target, hint)) }
	}
	result, err := scan.Cluster(cmd.Context(), c.client, opts)
	c.progress.Clear()
	if err != nil {
		return err
	}

	presetByTarget := map[string]string{}
	for _, target := range c.targets {
		presetByTarget[target.Name] = target.Name
		if preset, ok := presetForTarget(target.Name); ok && o.configFile == "" {
			presetByTarget[target.Name] = preset.Name
		}
	}
	summary := &printer.Scan{Header: c.newHeader("Scan"), Result: result, Presets: presetByTarget, Hints: c.scanHints(result)}
	if err := printer.Print(cmd.OutOrStdout(), output, summary); err != nil {
		return err
	}
	return checkCoverage(&result.Coverage)
}

// checkCoverage returns an error if nothing was checked, so that an empty result is not mistaken for a clean cluster.
func checkCoverage(coverage *scan.Coverage) error {
	if coverage.ResourceTypes == 0 {
		return errors.New("no resource could be checked; verify your RBAC permissions, and the --namespace and --config flags")
	}
	return nil
}

func (c *cluster) scanHints(result *scan.Result) []printer.Hint {
	if len(result.Findings) == 0 && len(result.Storage) == 0 {
		return nil
	}

	hints := c.discoveredResourceHints(result.Findings)
	hints = append(hints, c.reportOnlyHints(result.Findings)...)

	hasTarget := func(f scan.Finding) bool { return f.Target != "" }
	if slices.ContainsFunc(result.Findings, hasTarget) {
		hints = append(hints, c.newHint("List the entries of presets and targets, with reasons", "plan"))
	}
	isRemovable := func(f scan.Finding) bool { return hasTarget(f) && !f.ReportOnly && f.Stale > 0 }
	if slices.ContainsFunc(result.Findings, isRemovable) {
		hints = append(hints, c.newHint("Remove the entries of presets and targets, after confirmation", "sweep"))
	}
	return append(hints, c.newHint("Explain the entries of one node", "why", "NODE"))
}

// discoveredResourceHints suggests how to review the findings that no target covers. It returns one hint per resource.
func (c *cluster) discoveredResourceHints(findings []scan.Finding) []printer.Hint {
	var hints []printer.Hint
	seen := sets.New[string]()
	for _, f := range findings {
		if f.Target != "" || seen.Has(f.Resource) {
			continue
		}
		seen.Insert(f.Resource)
		description := fmt.Sprintf("Review %s, where %d of %d names are existing Nodes", f.Resource, f.ExistingNames, f.Names)

		// The plan command discovers entries only without --config, and only in a resource that has no target.
		hasTarget := slices.ContainsFunc(c.targets, func(t status.Target) bool { return t.Resource.GroupResource().String() == f.Resource })
		subcommand := "plan"
		if hasTarget || c.opts.configFile != "" {
			subcommand = "init"
		}
		hints = append(hints, c.newHint(description, subcommand, f.Resource))
	}
	return hints
}

// reportOnlyHints points to the presets whose text explains why they do not remove their entries.
func (c *cluster) reportOnlyHints(findings []scan.Finding) []printer.Hint {
	presets := sets.New[string]()
	for _, f := range findings {
		preset, ok := presetForTarget(f.Target)
		if ok && f.Blocked > 0 && isReportOnlyInPreset(f.Target) {
			presets.Insert(preset.Name)
		}
	}

	var hints []printer.Hint
	for _, preset := range sets.List(presets) {
		hints = append(hints, printer.Hint{
			Description: "Read why " + preset + " only reports, and what removes its entries",
			Command:     c.cmd.Root().DisplayName() + " presets " + preset,
		})
	}
	return hints
}
