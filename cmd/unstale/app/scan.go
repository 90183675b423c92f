package app

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/status/kube"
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
	c.loadTracker(cmd.Context())
	if err := c.tracker.WatchErr(); err != nil {
		return kube.Explain(err)
	}
	opts, err := c.scanOptions()
	if err != nil {
		return err
	}
	opts.OnResource = func(i int) {
		c.progress.Status("Reading resource %d of %d: %s", i+1, len(opts.Resources), opts.Resources[i])
	}
	result, err := scan.Cluster(cmd.Context(), c.client, opts)
	c.progress.Clear()
	if err != nil {
		return err
	}

	presets := map[string]string{}
	for _, target := range c.targets {
		presets[target.Name] = c.argumentFor(target.Name)
	}
	summary := &printer.Scan{Header: c.newHeader("Scan"), Result: result, Presets: presets, Hints: c.scanHints(result)}
	return cmp.Or(printer.Print(cmd.OutOrStdout(), output, summary), checkCoverage(&result.Coverage))
}

// checkCoverage returns an error if nothing was checked, so that an empty result is not mistaken for a clean cluster.
func checkCoverage(coverage *scan.Coverage) error {
	if coverage.ResourceTypes == 0 {
		return errors.New("no resource could be checked; verify your RBAC permissions, and the --namespace and --config flags")
	}
	return nil
}

// argumentFor returns the command-line argument that selects a target. That is the name of its preset, or the target's
// own name if --config is set.
func (c *cluster) argumentFor(target string) string {
	if preset, ok := presetForTarget(target); ok && c.opts.configFile == "" {
		return preset.Name
	}
	return target
}

// scanHints suggests the commands to run next, given the result of a scan.
func (c *cluster) scanHints(result *scan.Result) (hints []printer.Hint) {
	if len(result.Findings) == 0 && len(result.Storage) == 0 {
		return nil
	}
	var covered, removable bool
	discovered, reportOnly := sets.New[string](), sets.New[string]()
	for _, f := range result.Findings {
		if f.Target != "" {
			covered = true
			removable = removable || f.Stale > f.Blocked && !f.ReportOnly
		}
		if preset, ok := presetForTarget(f.Target); ok && f.ReportOnly && f.Stale > 0 {
			reportOnly.Insert(preset.Name)
		}
		// With --config, plan accepts only the file's targets.
		if f.Target == "" && !discovered.Has(f.Resource) && c.opts.configFile == "" {
			discovered.Insert(f.Resource)
			description := fmt.Sprintf("Review %s, where %d of %d names are existing Nodes", f.Resource, f.ExistingNames, f.Names)
			hints = append(hints, c.newHint(description, "plan", f.Resource))
		}
	}
	for _, preset := range sets.List(reportOnly) {
		hints = append(hints, printer.Hint{Description: "Read why " + preset + " only reports, and what removes its entries", Command: c.cmd.Root().DisplayName() + " presets " + preset})
	}
	if covered {
		hints = append(hints, c.newHint("List the entries of presets and targets, with reasons", "plan"))
	}
	if removable {
		hints = append(hints, c.newHint("Remove the entries of presets and targets, after confirmation", "sweep"))
	}
	return append(hints, c.newHint("Explain the entries of one node", "why", "NODE"))
}
