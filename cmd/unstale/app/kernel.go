package app

import (
	"errors"

	"github.com/spf13/cobra"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/cmd/unstale/printer"
)

type kernelOptions struct {
	*globalOptions
	configFile, node string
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

// newView returns a view of the kernel tables that --config or the presets define, and the address of the API server.
func (o *kernelOptions) newView(cmd *cobra.Command, presets []string) (_ *kernel.View, host string, _ error) {
	node, err := localNodeName(o.node)
	if err != nil {
		return nil, "", err
	}
	var cfg *config.Config
	switch {
	case (o.configFile != "") == (len(presets) > 0):
		err = errors.New("specify either --config or presets, such as calico")
	case o.configFile != "":
		cfg, err = config.Load(o.configFile)
	default:
		cfg, err = presetConfig(presets...)
	}
	if err == nil && cfg.Kernel == nil {
		err = errors.New("the configuration has no kernel tables; see docs/tasks/enable-kernel-scrubbing.md")
	}
	if err != nil {
		return nil, "", usageErrorf("%w", err)
	}
	restConfig, err := o.restConfig(cmd.ErrOrStderr())
	if err != nil {
		return nil, "", err
	}
	view, err := kernel.NewView(cmd.Context(), cfg, restConfig, o.userAgent(), node)
	return view, restConfig.Host, err
}

func newKernelPlanCommand(global *globalOptions) *cobra.Command {
	o := &kernelOptions{globalOptions: global}
	out := &planOutputOptions{}
	cmd := &cobra.Command{
		Use:   "plan [PRESET]...",
		Short: "Show which kernel table entries would be removed, and why the rest are kept",
		Long: `Show the kernel table entries whose IP no pod holds, and the verdict that each gets after the grace period. With
--all, also show the entries of IPs that are in use, and their owners. Run this command as root on the node. It changes
nothing.

The exit code is 1 if a table could not be read completely.`,
		Example: `  unstale kernel plan calico --node worker-1
  unstale kernel plan --config unstale.yaml --node worker-1 --all -o wide`,
		RunE: func(cmd *cobra.Command, presets []string) error {
			view, host, err := o.newView(cmd, presets)
			if err != nil {
				return err
			}
			return out.printPlan(cmd, &printer.Plan{Header: o.newHeader("Plan", host), Targets: view.Plan(cmd.Context())})
		},
	}
	cmd.Flags().StringVar(&o.configFile, "config", "", "Path to a configuration `file`")
	addNodeFlag(cmd, &o.node)
	out.addFlags(cmd)
	return cmd
}
