package app

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"text/tabwriter"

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
	cmd.AddCommand(newKernelPlanCommand(&kernelOptions{globalOptions: global}), newKernelDumpCommand(&kernelOptions{globalOptions: global}))
	return cmd
}

func (o *kernelOptions) addFlags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&o.configFile, "config", "", "Path to a configuration `file`")
	addNodeFlag(cmd, &o.node)
}

func addNodeFlag(cmd *cobra.Command, node *string) {
	cmd.Flags().StringVar(node, "node", "", "The `name` of the local Node. Defaults to $NODE_NAME")
}

// localNodeName returns the value of --node, or its default.
func localNodeName(flag string) (string, error) {
	if name := cmp.Or(flag, os.Getenv("NODE_NAME")); name != "" {
		return name, nil
	}
	return "", usageErrorf("the name of the local Node is required; pass --node or set NODE_NAME")
}

// newView prepares to read the kernel tables of --config, or of presets.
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
		err = errors.New("the configuration has no kernel tables; see docs/concepts/kernel-tables.md")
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

func newKernelPlanCommand(o *kernelOptions) *cobra.Command {
	out := &planOutputOptions{}
	cmd := &cobra.Command{
		Use:   "plan [PRESET]...",
		Short: "Show which kernel table entries would be removed, and why the rest are kept",
		Long: `Show the kernel table entries for IPs that a pod on this node has released, and that no pod holds now. Run this
command as root on the node. It changes nothing.

The exit code is 1 if a table could not be read completely.`,
		Example: "  unstale kernel plan calico --node worker-1",
		RunE: func(cmd *cobra.Command, presets []string) error {
			view, host, err := o.newView(cmd, presets)
			if err != nil {
				return err
			}
			return out.print(cmd, &printer.Plan{Header: o.newHeader("Plan", host), Targets: view.Plan(cmd.Context())})
		},
	}
	o.addFlags(cmd)
	out.addFlags(cmd)
	return cmd
}

func newKernelDumpCommand(o *kernelOptions) *cobra.Command {
	var output printer.Format
	cmd := &cobra.Command{
		Use:   "dump [PRESET]...",
		Short: "List the entries of the kernel tables, with the owner of each IP",
		Long: `List the entries of the configured ipsets and BPF maps that hold a single IP, and the owner of that IP. Run this
command as root on the node. It changes nothing. JSON and YAML output has one document per entry, with its bytes in hex.

The exit code is 1 if a table could not be read completely.`,
		Example: `  unstale kernel dump --config unstale.yaml --node worker-1
  unstale kernel dump calico --node worker-1 -o json`,
		RunE: func(cmd *cobra.Command, presets []string) error {
			view, _, err := o.newView(cmd, presets)
			if err != nil {
				return err
			}
			return dumpKernel(cmd, view, output)
		},
	}
	o.addFlags(cmd)
	addOutputFlag(cmd, &output)
	return cmd
}

// dumpKernel streams the entries, because a table can have millions. With structured output, the states of the targets
// go to standard error.
func dumpKernel(cmd *cobra.Command, view *kernel.View, output printer.Format) error {
	out := bufio.NewWriter(cmd.OutOrStdout()) // Flush returns the first write error
	table, states := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0), io.Writer(out)
	if output.IsStructured() {
		states = cmd.ErrOrStderr()
	} else {
		fmt.Fprintln(table, "TARGET\tTABLE\tADDRESS\tENTRY\tOWNER")
	}
	reports, err := view.Dump(cmd.Context(), func(e kernel.Entry) {
		switch output {
		case printer.JSON:
			_ = json.NewEncoder(out).Encode(e)
		case printer.YAML:
			fmt.Fprintln(out, "---")
			_ = printer.Structured(out, output, e)
		default:
			fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\n", e.Target, e.Table, e.Address, printer.Quote(e.Entry), e.Owner)
		}
	})
	if err != nil {
		return err
	}
	if table.Flush(); !output.IsStructured() {
		fmt.Fprintln(out)
	}
	for _, r := range reports {
		fmt.Fprintln(states, strings.TrimSuffix(fmt.Sprintf("%s: %s: %s", r.Target, r.State, r.Message), ": "))
	}
	return cmp.Or(out.Flush(), checkReports(reports))
}
