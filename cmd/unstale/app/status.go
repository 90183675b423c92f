package app

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/diagnosis/advice"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/undo"
)

type statusOptions struct {
	*globalOptions
	output   printer.Format
	exitCode bool
}

func newStatusCommand(global *globalOptions) *cobra.Command {
	o := &statusOptions{globalOptions: global}
	cmd := &cobra.Command{
		Use:   "status [NAME]",
		Short: "Show the health of the agents and their targets",
		Long: `Summarize the SweepReport that the agents maintain. NAME is required only if the
cluster has more than one.

The health is Healthy, Degraded or Unknown. It is Healthy only if every
configured job was recently seen to work, including the kernel tables of each
node. A pause makes it Degraded, and so does the hold after a mass deletion.
Other stale state does not. After a change of the agents' ConfigMap, the health
is not Healthy until every running agent has loaded it.`,
		Example: `  unstale status
  unstale status --exit-code -o json`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: completeOnlyArgument(o.namesOf(v1alpha1.SweepReports)),
		RunE:              o.run,
	}
	addOutputFlag(cmd, &o.output, printer.Wide)
	cmd.Flags().BoolVar(&o.exitCode, "exit-code", false, "Exit with code 3 unless the report is Healthy")
	return cmd
}

func (o *statusOptions) run(cmd *cobra.Command, args []string) error {
	name := ""
	if len(args) > 0 {
		name = args[0]
	}
	client, err := o.apiClient(cmd)
	if err != nil {
		return err
	}
	header := o.newHeader("Status", client.Config().Host)

	reports, err := client.FindReports(cmd.Context(), name)
	if err != nil {
		return err
	}
	if len(reports) == 0 {
		wanted := strings.TrimSpace("SweepReport " + name)
		return fmt.Errorf("context %s has no %s; check that the agents are installed", header.Context, wanted)
	}
	if len(reports) > 1 {
		var names []string
		for _, report := range reports {
			names = append(names, report.Name)
		}
		return usageErrorf("context %s has several SweepReports; specify one of: %s", header.Context, strings.Join(names, ", "))
	}

	summary := printer.NewStatus(header, reports[0], client.Now().Nearest(reports[0].Status.LastHeartbeatTime.Time))
	summary.Wide = o.output == printer.Wide
	if summary.Reason != v1alpha1.NoAgents {
		o.compareWithConfigMap(cmd, summary, configSourceOf(reports[0]))
		summary.RolloutStep = findRolloutStep(cmd.Context(), client, configSourceOf(reports[0]))
		summary.Recovery = advice.Announce(reports[0], func(args []string) string { return o.suggestKubectl(cmd, args) })
	}
	summary.Presets = map[string]string{}
	for _, preset := range config.SharedPresets() {
		for _, target := range preset.TargetNames() {
			summary.Presets[target] = preset.Name
		}
	}
	suggestSweep := func(description string, matches func(*v1alpha1.Result) bool) {
		if args := advice.SweepOfTargets(summary.Report, matches, configSourceOf(reports[0]), summary.Presets); len(args) > 0 {
			summary.Hints = append(summary.Hints, printer.Hint{Description: description, Command: o.suggestCommand(cmd, "sweep", args...)})
		}
	}
	suggestSweep("Review and approve the removals that are on hold", advice.IsHeld)
	suggestSweep("Save what is too large for the history in a file, and remove it", advice.HasLargeObjects)
	if node := advice.NodeWithoutAgent(summary.Report, summary.Reason); node != "" {
		summary.Hints = append(summary.Hints, printer.Hint{Description: "Check the node of a missing agent", Command: o.suggestCommand(cmd, "why", node)})
	}
	if summary.HasNoTargets() {
		summary.Hints = append(summary.Hints, printer.Hint{Description: "List the presets", Command: o.suggestCommand(cmd, "presets")})
	}
	// The history outlives the SweepReport. If the user may not read it, the time in the SweepReport must do.
	if last, _ := undo.LastRemovalTime(cmd.Context(), client, summary.Name); last.After(summary.LastRemovalTime) {
		summary.LastRemovalTime = last
	}
	if !summary.LastRemovalTime.IsZero() {
		list := []string{"get", v1alpha1.Removals.GroupResource().String(), "-l", undo.RemovalSelector(summary.Name)}
		summary.Hints = append(summary.Hints, printer.Hint{Description: "List all removals", Command: o.suggestKubectl(cmd, list)})
	}
	if err := printer.Print(cmd.OutOrStdout(), o.output, summary); err != nil {
		return err
	}
	if o.exitCode && summary.Health != v1alpha1.Healthy {
		return &exitError{code: exitAttention}
	}
	return nil
}

// compareWithConfigMap notes the agents that have not loaded the configuration in source. They cannot tell that themselves, because
// their kubelets deliver a change about a minute later.
func (o *statusOptions) compareWithConfigMap(cmd *cobra.Command, summary *printer.Status, source string) {
	if source == "" {
		return
	}
	data, err := o.readConfigMap(cmd, source)
	if errors.Is(err, errNoConfigMap) {
		summary.AddProblem(v1alpha1.Invalid, source+" does not exist, so new agents cannot start; upgrade the release to create it again")
		return
	} else if err != nil {
		summary.Warnings = append(summary.Warnings, "cannot tell whether the agents have loaded their latest configuration: "+firstLine(err))
		return
	}
	hash, _ := config.HashOf(data) // no agent has loaded a file that is not YAML
	summary.AwaitConfiguration(advice.AgentsWithOtherConfig(summary.Report, hash.String()))
}

// findRolloutStep looks at the DaemonSets that the chart names after the agents' ConfigMap, as far as the user may read them.
func findRolloutStep(ctx context.Context, client *kube.Client, source string) (step string) {
	configMap, ok := parseConfigMap(source)
	for _, suffix := range []string{"", "-pruner", "-windows"} {
		var d advice.DaemonSet
		if ok && client.Get(ctx, kube.Ref{Resource: kube.DaemonSets, Namespace: configMap.Namespace, Name: configMap.Name + suffix}, &d) == nil {
			step = cmp.Or(step, advice.RolloutStep(&d))
		}
	}
	return step
}
