package app

import (
	"github.com/spf13/cobra"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/cmd/unstale/printer"
)

type kernelOptions struct {
	*globalOptions
	planOutputOptions
	configFile string
	node       string
}

func newKernelCommand(global *globalOptions) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "kernel",
		Short: "Inspect the kernel tables of this node",
		Args:  cobra.NoArgs,
		RunE:  func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(newKernelPlanCommand(global))
	return cmd
}

func newKernelPlanCommand(global *globalOptions) *cobra.Command {
	o := &kernelOptions{globalOptions: global}
	cmd := &cobra.Command{
		Use:   "plan [PRESET]...",
		Short: "Show which entries would be removed, and why the rest are kept",
		Long: `Show the kernel table entries whose IP no pod holds, and the verdict that each
gets after the grace period. With --all, also show the entries of IPs that are
in use, and what uses them. Run this command as root on the node. It changes
nothing.

The exit code is 1 if a table could not be read completely.`,
		Example: `  unstale kernel plan azure-npm --node worker-1
  unstale kernel plan --config unstale.yaml --node worker-1 --all -o wide`,
		RunE: o.runPlan,
	}
	cmd.Flags().StringVar(&o.configFile, "config", "", "Path to a configuration `file`")
	addNodeFlag(cmd, &o.node)
	o.planOutputOptions.addFlags(cmd)
	return cmd
}

func (o *kernelOptions) runPlan(cmd *cobra.Command, presets []string) error {
	node, err := localNodeName(o.node)
	if err != nil {
		return err
	}
	var cfg *config.Config
	switch {
	case (o.configFile == "") == (len(presets) == 0):
		return usageErrorf("specify either --config or presets, such as azure-npm")
	case o.configFile != "":
		cfg, err = config.Load(o.configFile)
	default:
		cfg, err = presetConfig(presets...)
	}
	if err != nil {
		return usageErrorf("%w", err)
	}
	if cfg.Kernel == nil {
		return usageErrorf("the configuration has no kernel tables; see docs/tasks/enable-kernel-scrubbing.md")
	}
	restConfig, err := o.restConfig(cmd.ErrOrStderr())
	if err != nil {
		return err
	}

	view, err := kernel.NewView(cmd.Context(), cfg, restConfig, o.userAgent(), node)
	if err != nil {
		return err
	}
	plan := &printer.Plan{Header: o.newHeader("Plan", restConfig.Host), Targets: view.Plan(cmd.Context())}
	return o.printPlan(cmd, plan)
}
