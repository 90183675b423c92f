package app

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/scan"
	"github.com/unstale/unstale/status/verdict"
)

func newWhyCommand(global *globalOptions) *cobra.Command {
	o := &targetOptions{globalOptions: global}
	var output printer.Format
	cmd := &cobra.Command{
		Use:   "why (NODE | node/NODE)",
		Short: "Explain why the state of a node still exists",
		Long: `Explain the verdict for each entry of a node in the targets. If agents are running, also report whether they are
going to remove it. This command changes nothing.

It also reports the storage that is stuck on the node, and lists every other field that contains the name, in all
custom resources, VolumeAttachments, PersistentVolumes, PersistentVolumeClaims and Deployments.

The exit code is 1 if a target could not be evaluated completely, or if no resource could be searched.`,
		Example: `  unstale why worker-7
  unstale why node/worker-7 -o yaml`,
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: o.completeNodes,
		RunE: func(cmd *cobra.Command, args []string) error {
			return runWhy(cmd, trimNodePrefix(args[0]), o, output)
		},
	}
	o.addFlags(cmd)
	addOutputFlag(cmd, &output)
	return cmd
}

// trimNodePrefix returns the name in an argument of the form node/NAME, nodes/NAME or no/NAME, as in kubectl. It returns
// any other argument unchanged.
func trimNodePrefix(arg string) string {
	resource, name, hasSlash := strings.Cut(arg, "/")
	if hasSlash && slices.Contains([]string{"node", "nodes", "no"}, strings.ToLower(resource)) {
		return name
	}
	return arg
}

// runWhy evaluates all targets, searches the cluster for other references to the node, and prints what it found for that
// node. After printing, it fails if a target is incomplete or if no resource could be searched.
func runWhy(cmd *cobra.Command, node string, o *targetOptions, output printer.Format) error {
	if node == "" || strings.Contains(node, "/") {
		return usageErrorf("invalid node %q: must be NAME or node/NAME", node)
	}
	c, err := o.connect(cmd, nil, nil)
	if err != nil {
		return err
	}

	ctx := cmd.Context()
	sweepReports := c.loadTracker(ctx)
	opts, err := c.scanOptions()
	if err != nil {
		return err
	}
	plan, err := c.buildPlan(ctx, c.targets)
	if err != nil {
		return err
	}
	found, err := scan.Node(ctx, c.client, node, plan.Reports, opts)
	if err != nil {
		return err
	}

	why := &printer.Why{
		Header:      c.newHeader("Why"),
		Node:        node,
		NodeCreated: found.Nodes[node],
		Targets:     explainTargets(plan.Reports, node, sweepReports),
		Storage:     found.Storage,
		References:  found.References,
		Coverage:    found.Coverage,
	}
	for _, report := range plan.Reports {
		if report.State.Failed() {
			why.NotChecked = append(why.NotChecked, scan.NotChecked{Name: report.Target, Reason: report.Message})
		}
	}
	why.Hints = c.whyHints(why)
	if err := printer.Print(cmd.OutOrStdout(), output, why); err != nil {
		return err
	}

	if err := checkReports(plan.Reports); err != nil {
		return err
	}
	return checkCoverage(&found.Coverage)
}

// whyHints suggests up to two commands:
//   - sweep, for the targets that have removable entries of the node;
//   - init, for the first resource in why.References that init can discover.
func (c *cluster) whyHints(why *printer.Why) []printer.Hint {
	var removable []string
	for _, target := range why.Targets {
		if hasRemovableItems(&target.TargetReport) {
			removable = append(removable, target.Target)
		}
	}

	var hints []printer.Hint
	if len(removable) > 0 {
		hints = append(hints, c.newHint("To remove the entries of all deleted nodes from these targets", "sweep", removable...))
	}
	for _, reference := range why.References {
		if reference.Discoverable {
			hints = append(hints, c.newHint("To generate a configuration for a location without a target", "init", reference.Resource))
			break
		}
	}
	return hints
}

// hasRemovableItems reports whether a sweep would remove anything that the report lists.
func hasRemovableItems(report *status.TargetReport) bool {
	return report.Mode == status.Enforce && report.Count(verdict.Remove) > 0
}

// explainTargets returns a node's findings, grouped by target. It omits targets that have no finding for the node. If a
// target has removable items, explainTargets uses the SweepReports to predict whether the agents will remove the items.
func explainTargets(reports []status.TargetReport, node string, sweepReports []*v1alpha1.SweepReport) []printer.WhyTarget {
	targets := []printer.WhyTarget{} // not nil, so that JSON has an empty list
	for _, report := range reports {
		target := explainTarget(report, node)
		if len(target.Resources) == 0 {
			continue
		}
		if hasRemovableItems(&target.TargetReport) {
			target.Agents = agentOutlook(sweepReports, &target.TargetReport, node, time.Now())
		}
		targets = append(targets, target)
	}
	return targets
}

// explainTarget returns a copy of the report that has only the findings for one node. It adds the advice for each Keep
// reason, if that reason has any.
func explainTarget(report status.TargetReport, node string) printer.WhyTarget {
	isOtherNode := func(f verdict.Finding) bool { return f.Key != node }
	target := printer.WhyTarget{TargetReport: report}
	target.Resources = nil
	for _, resource := range report.Resources {
		resource.Findings = slices.DeleteFunc(slices.Clone(resource.Findings), isOtherNode)
		if len(resource.Findings) > 0 {
			target.Resources = append(target.Resources, resource)
		}
	}

	advice := sets.New[string]()
	for f := range target.Findings() {
		help := verdict.LookupHelp(string(f.Reason))
		if f.Verdict == verdict.Keep && help.Advice != "" {
			advice.Insert(fmt.Sprintf("To resolve %s: %s", f.Reason, help.Advice))
		}
	}
	target.Advice = sets.List(advice)
	return target
}

// agentOutlook predicts whether the agents will remove a node's stale items from a target, and explains the prediction.
// The planned report names the target and holds the items. agentOutlook consults the first SweepReport that has running
// agents and includes the target. Every SweepReport passed in must have a recent heartbeat.
func agentOutlook(reports []*v1alpha1.SweepReport, planned *status.TargetReport, node string, now time.Time) *printer.AgentOutlook {
	message := "no running agent was found"
	for _, report := range reports {
		if len(report.Status.Nodes) == 0 {
			continue
		}
		if report.Status.Target(planned.Target) == nil {
			message = "this target is not part of their configuration"
			continue
		}

		if obstacle := removalObstacle(&report.Status, planned, node, now); obstacle != "" {
			return &printer.AgentOutlook{Message: obstacle}
		}
		return &printer.AgentOutlook{WillRemove: true, Message: "they are going to remove this after the grace period"}
	}
	return &printer.AgentOutlook{Message: message}
}

// removalObstacle explains why the agents will not remove a node's stale items from a target. It returns "" if it finds
// no obstacle. The planned report names the target and holds the items. The SweepReport must include that target.
func removalObstacle(report *v1alpha1.SweepReportStatus, planned *status.TargetReport, node string, now time.Time) string {
	target := report.Target(planned.Target)
	// A Pending target has not been swept yet, so its state is the more useful explanation.
	if target.Mode != status.Enforce && target.State != v1alpha1.Pending {
		message := "they only report this target, because its mode is not Enforce"
		if target.State == status.TooManyStale {
			message += "; it also exceeds maxStale"
		}
		return message
	}
	if target.State != status.OK {
		return strings.TrimSuffix(fmt.Sprintf("the target is %s: %s", target.State, target.Message), ": ")
	}

	if state, message := report.State(time.Now()); state == v1alpha1.AgentsUnreachable || state == v1alpha1.NoEligibleAgents {
		return "they are degraded: " + message
	}
	if !slices.Contains(target.StaleNames, node) {
		return "they have not listed this node as stale"
	}
	return ""
}
