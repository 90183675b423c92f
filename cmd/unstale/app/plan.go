package app

import (
	"cmp"
	"slices"

	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"github.com/unstale/unstale/agent/noderecovery"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/diagnosis/advice"
	"github.com/unstale/unstale/status"
)

type planOutputOptions struct {
	output   printer.Format
	showAll  bool
	exitCode bool
}

func (o *planOutputOptions) addFlags(cmd *cobra.Command) {
	addOutputFlag(cmd, &o.output, printer.Wide, printer.Name)
	addShowAllFlag(cmd, &o.showAll)
	cmd.Flags().BoolVar(&o.exitCode, "exit-code", false, "Exit with code 3 if anything is not live. Objects with the annotation unstale.dev/keep=true do not count")
}

func addShowAllFlag(cmd *cobra.Command, showAll *bool) {
	cmd.Flags().BoolVar(showAll, "all", false, "Also list live entries, and combine no rows or warnings")
}

// printPlan fails if the plan is incomplete, or with --exit-code if an item is not live, even in a skipped target.
func (o *planOutputOptions) printPlan(cmd *cobra.Command, plan *printer.Plan, skipped ...status.TargetReport) error {
	plan.ShowAll = o.showAll
	if err := plan.Print(cmd.OutOrStdout(), cmd.ErrOrStderr(), o.output); err != nil {
		return err
	}
	if err := checkReports(plan.Targets); err != nil {
		return err
	}
	if o.exitCode && slices.ContainsFunc(slices.Concat(plan.Targets, skipped), func(t status.TargetReport) bool { return t.NeedsAttention() }) {
		return &exitError{code: exitAttention}
	}
	return nil
}

func newPlanCommand(global *globalOptions) *cobra.Command {
	o := &targetOptions{globalOptions: global}
	out := &planOutputOptions{}
	cmd := &cobra.Command{
		Use:   "plan [PRESET|TARGET|RESOURCE]...",
		Short: "Show what would be removed, and why the rest is kept",
		Long: `Show what a sweep would remove, and why it would keep the rest. This command
changes nothing. Unlike a scan, it reads only the targets, which are the rules
that say where per-node state is stored.

Each entry or object is in one class. It is live if its Node exists, and stale
if its Node is deleted. It is blocked if its Node is deleted but something else
protects it, such as a finalizer. It is unverified if no Node has its name, and
nothing shows that one ever did.

By default, it evaluates the presets whose resources are installed, and the
agents' own targets. With --config, it evaluates only the targets of that
configuration. For a resource without a target, run init first.

If --config enables nodeRecovery, the plan includes the earliest action for each
unhealthy Node. It assumes that gossip does not reach the Node's agent and that
its Lease is not renewed, which only agents can verify.

The exit code is 1 if a target could not be evaluated completely.`,
		Example: `  unstale plan
  unstale plan nri-plugins -n kube-system
  unstale plan --node worker-7
  unstale plan --config unstale.yaml -o json`,
		ValidArgsFunction: completeNames(o.targetNames),
		RunE:              func(cmd *cobra.Command, args []string) error { return runPlan(cmd, args, o, out) },
	}
	o.addFlags(cmd)
	o.addNodesFlag(cmd, nodesFlagUsage)
	out.addFlags(cmd)
	return cmd
}

func runPlan(cmd *cobra.Command, args []string, o *targetOptions, out *planOutputOptions) error {
	c, err := o.connect(cmd, args)
	if err != nil {
		return err
	}
	ctx := cmd.Context()
	c.loadTracker(ctx)
	planned, err := c.buildPlan(c.Targets, planOptions{omitLive: !out.showAll && !out.output.IsStructured()})
	if err != nil {
		return err
	}
	plan := &advice.Plan{Selection: c.Selection, Adviser: c.adviser(), Planned: planned, Tracker: c.tracker}
	reports, hidden := plan.Divide()
	if c.cfg.NodeRecovery != nil && c.CoversEverything() {
		recovery := noderecovery.New(c.cfg.RecoveryOptions(o.userAgent()), c.client, zap.NewNop())
		reports = append(reports, recovery.Plan(ctx))
	}

	printed := &printer.Plan{Header: c.newHeader("Plan", plan.Warnings()), Targets: reports, OverLimit: planned.OverLimit}
	for _, removal := range plan.Removals(args) {
		for _, node := range o.nodes {
			removal.Args = append(removal.Args, "--node="+node)
		}
		printed.Hints = append(printed.Hints, c.newHint(printer.DescribeRemoval(removal), "sweep", removal.Args...))
	}
	printed.Hints = append(printed.Hints, c.lockHints(plan)...)
	err = out.printPlan(cmd, printed, hidden...)
	if err == nil && out.exitCode {
		err = advice.CheckAgentTargets(c.Selection, c.freshReports())
	}
	return cmp.Or(err, advice.CheckInstalled(c.Selection, func(i int) status.State { return planned.Reports[i].State }))
}

func (c *cluster) lockHints(plan *advice.Plan) (hints []printer.Hint) {
	for _, node := range plan.LocksToReview() {
		hints = append(hints, c.newHint(reviewLock, "why", node))
	}
	return hints
}
