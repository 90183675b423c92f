package app

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/noderecovery"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/diagnosis/advice"
	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/diagnosis/selection"
	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/sweep"
	"github.com/unstale/unstale/status/undo"
)

func newWhyCommand(global *globalOptions) *cobra.Command {
	o := &scanOptions{targetOptions: targetOptions{globalOptions: global}}
	cmd := &cobra.Command{
		Use:   "why (NODE | node/NODE)",
		Short: "Explain what a node has left behind, and what to do next",
		Long: `Show the state of one node, the pods and storage that are stuck on it, the
verdict for each of its entries, and every other object that mentions its name.
For a node in trouble, print the one step to take next. Take it, and then run
this command again. For a name that is only possibly stale, print what to decide
and how to remove it. The command itself changes nothing.

The exit code is 1 if a target failed, or if no resource could be read.`,
		Example: `  unstale why worker-7
  unstale why node/worker-7 -o yaml`,
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: completeOnlyArgument(o.nodeNames),
		RunE:              func(cmd *cobra.Command, args []string) error { return runWhy(cmd, trimNodePrefix(args[0]), o) },
	}
	o.addFlags(cmd)
	o.addSearchFlags(cmd)
	return cmd
}

// trimNodePrefix accepts node/NAME, nodes/NAME and no/NAME, as in kubectl.
func trimNodePrefix(arg string) string {
	resource, name, hasSlash := strings.Cut(arg, "/")
	if hasSlash && slices.Contains([]string{"node", "nodes", "no"}, strings.ToLower(resource)) {
		return name
	}
	return arg
}

func runWhy(cmd *cobra.Command, node string, o *scanOptions) error {
	if node == "" || strings.Contains(node, "/") {
		return usageErrorf("invalid node %q: must be NAME or node/NAME", node)
	}
	if strings.Contains(node, "…") {
		return usageErrorf("the scan has shortened this name to fit the terminal; to see it in full, run: %s | cat", cmd.Root().DisplayName())
	}
	c, err := o.connect(cmd, nil)
	if err != nil {
		return err
	}
	result, err := o.scan(c, node)
	if err != nil {
		return err
	}
	adviser, found := c.adviser(), result.Nodes[0]
	why := &printer.Why{Scan: o.newOutput(c, "Why", result, adviser.WarningsFor(found)), Node: node}
	why.Advice, why.Recovery = adviser.ForLeftovers(result, node), adviser.AnnounceFor(found)
	why.Advice = slices.Concat(advice.ForReturnedNode(&found.Node), advice.ForMissingState(c.suggestUndo(found, why.Now)), why.Advice)
	if found.State == stuck.Deleted || found.State == stuck.NotFound {
		// The answer is complete without this, so it does not matter if the user may not read the history.
		why.RecoveryDeletionTime, _ = undo.LastRecordTime(cmd.Context(), c.client, found.Name, noderecovery.ActionReasons[noderecovery.Prune])
	}
	for _, removal := range adviser.RemoveNode(found) {
		why.Hints = append(why.Hints, c.newHint(printer.DescribeRemoval(removal), "sweep", removal.Args...))
	}
	if alias := advice.AliasToReview(found, node); alias != "" {
		why.Hints = append(why.Hints, c.newHint("Review another name", "why", alias))
	}
	if step := found.NextStep; step != nil {
		var omitted []string
		if step.Action == stuck.ReadEverything {
			omitted = []string{"namespace", "selector"}
		}
		why.Again = printer.Hint{Description: "Then run again", Command: c.opts.suggestCommandWithout(c.cmd, omitted, "why", node)}
	}
	if err := printer.Print(cmd.OutOrStdout(), o.output, why); err != nil {
		return err
	}
	return c.checkCoverage(result)
}

// suggestUndo returns the commands that restore what the agents removed before a Node returned, one for each history that has any of it.
func (c *cluster) suggestUndo(node *scan.Node, now time.Time) (commands []string) {
	since, ok := advice.MayHaveReturned(&node.Node, now)
	if !ok {
		return nil
	}
	flags := map[string][]string{} // by SweepReport
	if report, _ := advice.ChooseHistory(c.cfg.Report.Name, c.Releases); report != "" {
		flags[report] = nil
	}
	for _, release := range c.Releases {
		if len(c.Releases) > 1 && release.IsRead() {
			flags[release.Report.Name] = []string{advice.ConfigFlag(release)}
		}
	}

	matches := selection.NodeMatcher(liveness.NewTracker(nil, nil), node.Name) // as in undo
	for _, report := range slices.Sorted(maps.Keys(flags)) {
		var age time.Duration
		var hasObjects bool
		// The answer is complete without this, so it does not matter if the user may not read the history.
		_ = undo.EachRecord(c.cmd.Context(), c.client, undo.RemovalSelector(report), since, func(record *status.UndoRecord) {
			if matches(record.Node) && advice.IsStillMissing(node, record) && !advice.IsLock(c.Targets, record) {
				age, hasObjects = max(age, now.Sub(record.Time)+2*time.Hour), hasObjects || len(record.Entries) == 0 // the command stays valid for an hour
			}
		})
		args := append([]string{fmt.Sprintf("--since=%dh", age/time.Hour), "--node=" + node.Name}, flags[report]...)
		if hasObjects {
			args = append(args, "--create-objects")
		}
		if age > 0 {
			commands = append(commands, c.opts.suggestCommand(c.cmd, "undo", args...))
		}
	}
	return commands
}

// adviser returns an Adviser whose commands use the cluster and the targets of this one.
func (c *cluster) adviser() *advice.Adviser {
	targets := map[string]advice.Target{} // the advice asks several times for each item
	for i := range c.Targets {
		targets[c.Targets[i].Name] = c.describeTarget(&c.Targets[i])
	}
	adviser := &advice.Adviser{
		Reports:     c.freshReports(),
		HasNoAgents: c.agents != nil && c.agents.FoundNoReport(),
		Target:      func(name string) advice.Target { return targets[name] },
		Sweep:       func(args ...string) string { return c.opts.suggestCommand(c.cmd, "sweep", args...) },
		Init:        func(resource string) string { return c.opts.suggestCommand(c.cmd, "init", resource) },
		Kubectl:     func(args []string) string { return c.opts.suggestKubectl(c.cmd, args) },
		Quote:       shellQuote,
	}
	if c.agentsErr != nil {
		adviser.Warnings = []string{c.agentsErr.Error()}
	}
	return adviser
}

func (c *cluster) describeTarget(target *status.Target) advice.Target {
	preset, _ := config.PresetForTarget(target.Name)
	cfg := c.ConfigOf(target.Name)
	t := advice.Target{
		Argument:        config.ArgumentFor(target),
		Impact:          preset.Impact,
		ReportOnly:      target.ReportOnly,
		SweptOnlyByName: sweep.IsSweptOnlyByName(target, cfg.GracePeriod),
	}
	if cfg != &c.Config {
		t.ConfigFlag = "--config=" + cfg.Source
	}
	// If the agents have made a target report-only, the manual step of its preset is about another target.
	if target.FromPreset && target.ReportOnly == config.PresetOnlyReports(target.Name) {
		t.Preset, t.ManualStep = preset.Name, preset.ManualStep
	}
	if len(target.Paths) == 1 && len(target.Paths[0].Keys) == 1 {
		t.OnlyKey = target.Paths[0].Keys[0]
	}
	return t
}
