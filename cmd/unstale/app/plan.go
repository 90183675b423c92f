package app

import (
	"slices"

	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/noderecovery"
	"github.com/unstale/unstale/status/scan"
	"github.com/unstale/unstale/status/sweep"
)

// planOutputOptions holds the output flags of plan and kernel plan.
type planOutputOptions struct {
	output   printer.Format
	showAll  bool
	exitCode bool
}

func (o *planOutputOptions) addFlags(cmd *cobra.Command) {
	addOutputFlag(cmd, &o.output, printer.Wide, printer.Name)
	addShowAllFlag(cmd, &o.showAll)
	cmd.Flags().BoolVar(&o.exitCode, "exit-code", false, "Exit with code 3 if anything is stale, blocked or unverified")
}

func addShowAllFlag(cmd *cobra.Command, showAll *bool) {
	cmd.Flags().BoolVar(showAll, "all", false, "Also list live entries. JSON and YAML always include them")
}

// printPlan fails if the plan is incomplete, or with --exit-code if an item is not live.
func (o *planOutputOptions) printPlan(cmd *cobra.Command, plan *printer.Plan) error {
	plan.ShowAll = o.showAll
	if err := plan.Print(cmd.OutOrStdout(), cmd.ErrOrStderr(), o.output); err != nil {
		return err
	}
	if err := checkReports(plan.Targets); err != nil {
		return err
	}
	if o.exitCode && slices.ContainsFunc(plan.Targets, func(t status.TargetReport) bool { return t.Total() > t.Live }) {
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
		Long: `Show what would be removed if nothing changed for a grace period. This command changes nothing.

By default, it evaluates all presets whose resources are installed, or all targets of --config. A resource without a
preset is searched for node names.

If --config enables nodeRecovery, the plan includes the earliest action for each unhealthy Node. It assumes that the
Node's agent is down and that its Lease is not renewed, which only agents can verify.

The exit code is 1 if a target could not be evaluated completely.`,
		Example: `  unstale plan
  unstale plan nri-plugins -n kube-system
  unstale plan gpupools.acme.io
  unstale plan --config unstale.yaml -o json`,
		ValidArgsFunction: o.completeTargets,
		RunE:              func(cmd *cobra.Command, args []string) error { return runPlan(cmd, args, o, out) },
	}
	o.addFlags(cmd)
	out.addFlags(cmd)
	return cmd
}

func runPlan(cmd *cobra.Command, args []string, o *targetOptions, out *planOutputOptions) error {
	c, err := o.connect(cmd, args, (*cluster).discoverTargets)
	if err != nil {
		return err
	}
	ctx := cmd.Context()
	c.loadTracker(ctx)
	plan, err := c.buildPlan(ctx, c.targets)
	if err != nil {
		return err
	}
	c.warnings = append(c.warnings, plan.OverLimit...) // the resources that exceed maxStale

	reports := plan.Reports
	if c.cfg.NodeRecovery != nil && len(args) == 0 && o.scope() == (scan.Scope{}) {
		recovery := noderecovery.New(c.cfg.RecoveryOptions(o.userAgent()), c.client, zap.NewNop())
		reports = append(reports, recovery.Plan(ctx))
	}

	hints := c.planHints(plan, reports, args)
	err = out.printPlan(cmd, &printer.Plan{Header: c.newHeader("Plan"), Targets: reports, Hints: hints})
	if err == nil && out.exitCode && c.unremovable {
		return &exitError{code: exitAttention}
	}
	return err
}

// planHints suggests the next commands. reports is plan.Reports, plus the report of node recovery if there is one.
func (c *cluster) planHints(plan *sweep.Plan, reports []status.TargetReport, args []string) []printer.Hint {
	var hints []printer.Hint
	for _, resource := range c.uncovered {
		description := "No preset covers " + resource.String() + ". To sweep it, generate a configuration for --config"
		hints = append(hints, c.newHint(description, "init", resource.String()))
	}
	// The sweep command would reject an argument that names a resource without a preset.
	if plan.Size() > 0 && len(c.uncovered) == 0 {
		hints = append(hints, c.newHint("To remove the stale entries", "sweep", args...))
	}
	if c.cfg.Mode != status.Enforce && slices.ContainsFunc(plan.Reports, func(r status.TargetReport) bool { return r.Stale > 0 }) {
		description := "To remove the stale entries, set \"mode: Enforce\" at the top level of " + c.opts.configFile + ", and run"
		hints = append(hints, c.newHint(description, "sweep", args...))
	}

	isForbidden := func(report status.TargetReport) bool { return report.State == status.Forbidden }
	if slices.ContainsFunc(reports, isForbidden) {
		hints = append(hints, printer.Hint{
			Description: "To print a role that can read all presets",
			Command:     c.cmd.Root().DisplayName() + " presets --rbac --read-only",
		})
	}
	return hints
}
