package app

import (
	"fmt"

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
		Long: `Show what an agent would remove from this node's kernel tables if it enforced
them. Run this command as root on the node. It changes nothing.

It covers the connections of the IPs that an agent has seen pods release, and
the entries of ipsets and BPF maps. With --all, it also lists the entries of
sets and maps whose IP is in use, and what uses it. It can mistake the entry of
a starting pod for a stale one, especially if --config has no runtimeEndpoint.

It also lists forwarded connections whose backend seems to be gone. That needs
no agent. It is a guess, so it does not change the exit code. Only an agent
can tell whether an unready backend, as on a dead node, has stopped answering.

Without a configuration or a preset, it checks conntrack, or HNS on Windows.
The exit code is 1 if a table could not be checked completely.`,
		Example: `  unstale kernel plan --node worker-1
  unstale kernel plan azure-npm --node worker-1
  unstale kernel plan --config unstale.yaml --node worker-1 --all -o wide`,
		RunE: o.runPlan,
	}
	cmd.Flags().StringVar(&o.configFile, "config", "", configFlagUsage)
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
	case o.configFile != "" && len(presets) > 0:
		return usageErrorf("specify either --config or presets, but not both")
	case o.configFile != "":
		if cfg, err = o.readConfig(cmd, o.configFile); err != nil {
			return err
		}
	case len(presets) > 0:
		cfg, err = presetConfig(presets...)
	default:
		cfg, err = config.Parse(fmt.Appendf(nil, "{apiVersion: %s, kind: %s, kernel: {}}", config.APIVersion, config.Kind))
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
	plan := &printer.Plan{Header: o.newHeader("Plan", restConfig.Host)}
	plan.Targets, plan.PossiblyStale = view.Plan(cmd.Context())
	// A field selector and "-o wide" know only the first IP of a dual-stack pod.
	const columns = "custom-columns=NS:metadata.namespace,NAME:metadata.name,PHASE:status.phase,IPS:status.podIPs[*].ip"
	plan.ListPodIPs = o.suggestKubectl(cmd, []string{"get", "pods", "-A", "-o", columns})
	return o.printPlan(cmd, plan)
}
