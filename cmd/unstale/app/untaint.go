package app

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/unstale/unstale/agent/noderecovery"
)

func newUntaintCommand(o *globalOptions) *cobra.Command {
	var flags dryRunOption
	cmd := &cobra.Command{
		Use:   "untaint",
		Short: "Remove the taint of node recovery from all Nodes",
		Long: `Remove the taint node.kubernetes.io/out-of-service=unstale from all Nodes,
including those that are still unhealthy. Taints with other values are kept.
First remove nodeRecovery from enforce, pause the agents, or uninstall them.
Otherwise, they add the taint again.

If a machine kept running while it was tainted, restart it before you run this
command, because it can still have volumes mounted that other nodes now use.
For a control plane Node, follow your storage driver's instructions instead.

It requires permission to get, list and patch Nodes. The exit code is 1 if a
Node could not be updated.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			client, err := o.apiClient(cmd)
			if err != nil {
				return err
			}

			untaint, suffix := noderecovery.UntaintAll, ""
			if flags.isDryRun() {
				untaint, suffix = noderecovery.ListTainted, " (dry run)"
			}
			// Some Nodes may have been updated even if there is an error, so list them first.
			untainted, err := untaint(cmd.Context(), client)
			for _, name := range untainted {
				fmt.Fprintf(cmd.OutOrStdout(), "node/%s untainted%s\n", name, suffix)
			}
			if err == nil && len(untainted) == 0 {
				fmt.Fprintln(cmd.OutOrStdout(), "no Node has the taint")
			}
			return err
		},
	}
	flags.addDryRunFlag(cmd)
	return cmd
}
