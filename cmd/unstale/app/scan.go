package app

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/diagnosis/scan"
	"github.com/unstale/unstale/status/kube"
)

// scanOptions holds the flags of the scan and of why.
type scanOptions struct {
	targetOptions
	output   printer.Format
	exclude  []string
	exitCode bool
}

func (o *scanOptions) addSearchFlags(cmd *cobra.Command) {
	cmd.Flags().StringSliceVar(&o.exclude, "exclude", nil, "Do not search this `resource` or unavailable API group for node names. A preset or target that covers it still reads it")
	addOutputFlag(cmd, &o.output, printer.Wide)
}

func newScanCommand(global *globalOptions) *cobra.Command {
	o := &scanOptions{targetOptions: targetOptions{globalOptions: global}}
	cmd := &cobra.Command{
		Use:   "scan",
		Short: "Show which nodes cause trouble. This is the default command",
		Long: `Show unhealthy Nodes and deleted nodes, with what they have left behind and what
that blocks, worst first. This command changes nothing.

The exit code is 1 if a target failed, or if no resource could be read.

With --exit-code, the command is stricter. It exits with 3 if the table lists a
node. If the table is empty, but some resource could not be read, it exits
with 1. The lines below the table, such as the names that are only possibly
stale, do not affect the exit code.`,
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
	for _, target := range result.Targets {
		// A preset's paths are right, but empty until the product is installed and writes per-node state.
		if _, isPreset := presetForTarget(target.Name); !isPreset && !target.State.Failed() && target.Message != "" {
			c.addWarning(fmt.Errorf("target %s: %s", target.Name, target.Message))
		}
	}

	summary := o.newOutput(c, "Scan", result)
	needsAttention := slices.ContainsFunc(result.Nodes, (*scan.Node).NeedsAttention)
	examples := result.BrieflyNotReady
	if needsAttention {
		examples = []string{result.Nodes[0].Name}
	}
	if len(examples) > 0 {
		summary.Hints = append(summary.Hints, c.newHint("Explain a node", "why", examples[0]))
	}
	summary.Hints = append(summary.Hints, c.removalHints(result, summary.Wide)...)
	if name := exampleGuess(result.PossiblyStale); name != "" && !slices.Contains(examples[:min(len(examples), 1)], name) {
		summary.Hints = append(summary.Hints, c.newHint("Review a guess", "why", name))
	}
	if err := printer.Print(cmd.OutOrStdout(), o.output, &summary); err != nil {
		return err
	}

	switch err := c.checkCoverage(result); {
	case err != nil || !o.exitCode:
		return err
	case needsAttention:
		return &exitError{code: exitAttention}
	case len(result.NotChecked) > 0:
		return errors.New("the result is incomplete, because not all resources could be read")
	}
	return nil
}

// removalHints suggests a sweep that removes the stale items of a scan, and why for those that no such sweep includes.
func (c *cluster) removalHints(result *scan.Result, wide bool) (hints []printer.Hint) {
	needsFlag := func(item scan.Item) bool { return item.NeedsNodeFlag && c.isSwept(item) }
	var first, others []*scan.Node
	total, slow := printer.Tally{}, ""
	for _, node := range result.Nodes {
		if slices.ContainsFunc(node.Items, needsFlag) {
			first = append(first, node)
		} else if slices.ContainsFunc(node.Items, func(item scan.Item) bool { return c.isSwept(item) && item.NodeName != "" }) {
			others = append(others, node)
		}
		for _, item := range node.Items {
			if c.isSwept(item) {
				total.Add(item.Entries, item.Path == "")
			} else if item.Class == v1alpha1.Stale {
				slow = cmp.Or(slow, node.Name)
			}
		}
	}

	if len(first) > 0 {
		// --node also limits the sweep, so it has to name the other nodes too. Those go last, because a sweep removes the
		// evidence that a name was a Node.
		const maxNodes = 20
		nodes := slices.Concat(first, others)
		if !wide {
			nodes = nodes[:min(len(nodes), maxNodes)]
		}
		args, count := c.sweepOfNodes(nodes, func(item scan.Item) string { return item.NodeName })
		description := "Remove " + total.String()
		if count != total {
			description = "Remove the first " + count.String() + ", and scan again"
		}
		hints = append(hints, c.newHint(description, "sweep", args...))
	} else if total.Total() > 0 {
		hints = append(hints, c.newHint("Remove "+total.String(), "sweep"))
	}
	if slow != "" && slow != result.Nodes[0].Name {
		hints = append(hints, c.newHint("Review a lock", "why", slow))
	}
	return hints
}

// isSwept reports whether a suggested sweep may include the item without further conditions.
func (c *cluster) isSwept(item scan.Item) bool {
	return item.Class == v1alpha1.Stale && !c.isSweptOnlyByName(c.target(item.Target))
}

// sweepOfNodes returns the arguments of a sweep for the items of some nodes, and the number of entries and objects that it
// removes. nameOf returns the value of --node for an item, or "" to leave it out.
func (c *cluster) sweepOfNodes(nodes []*scan.Node, nameOf func(scan.Item) string) (args []string, count printer.Tally) {
	targets, flags, leavesItems := sets.New[string](), sets.New[string](), false
	for _, node := range nodes {
		for _, item := range node.Items {
			if target := c.target(item.Target); c.isSwept(item) && nameOf(item) != "" {
				targets.Insert(argumentFor(target))
				flags.Insert("--node=" + nameOf(item))
				count.Add(item.Entries, item.Path == "")
			} else if item.Class != v1alpha1.Live && !target.ReportOnly {
				leavesItems = true
			}
		}
	}
	if leavesItems { // the sweep would fail because of them, or trust a name that is only a guess
		args = sets.List(targets)
	}
	return append(args, sets.List(flags)...), count
}

// exampleGuess returns a name that why accepts, from the guess with the most names, or "".
func exampleGuess(guesses []scan.Guess) (example string) {
	most := 0
	for _, guess := range guesses {
		i := slices.IndexFunc(guess.Names, func(name string) bool { return len(validation.IsDNS1123Subdomain(name)) == 0 })
		if i >= 0 && len(guess.Names) > most {
			example, most = guess.Names[i], len(guess.Names)
		}
	}
	return example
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
		Resources:  api.served,
		Unreadable: maps.Clone(c.unserved),
		Targets:    c.targets,
		ReportOnly: reportOnlyTargets(),
		Tracker:    c.tracker,
		OnProgress: func(done, total int) { c.progress.Status("Searched %d of %d resource types", done, total) },
	}
	for group, err := range api.failed {
		// A target in any other group fails by itself, and the other groups are not searched.
		if kube.IsCustomGroup(group) && !slices.Contains(o.exclude, group) {
			opts.Unreadable[group] = err
		}
	}
	for _, name := range o.exclude {
		if api.failed[name] != nil {
			continue
		}
		resource, err := api.resolve(name, nil)
		if err != nil {
			return nil, err
		}
		opts.Exclude = append(opts.Exclude, resource)
	}

	c.addWarning(c.refreshAgents(c.cmd.Context()))
	if c.agents != nil {
		opts.RunningAgents = c.agents.Running()
	}
	result, err := scan.Cluster(c.cmd.Context(), c.client, opts)
	if err != nil {
		return nil, err
	}
	c.adviser().Annotate(result)
	return result, nil
}

func (o *scanOptions) newOutput(c *cluster, kind string, result *scan.Result) printer.Scan {
	return printer.Scan{Header: c.newHeader(kind), Result: result, Wide: o.output == printer.Wide, Now: time.Now()}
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
	return cmp.Or(incompleteError(failed), c.checkInstalled(func(i int) v1alpha1.State { return result.Targets[i].State }))
}
