package app

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/scan"
	"github.com/unstale/unstale/status/sweep"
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
		RunE:              func(cmd *cobra.Command, args []string) error { return runWhy(cmd, trimNodePrefix(args[0]), o, output) },
	}
	o.addFlags(cmd)
	addOutputFlag(cmd, &output)
	return cmd
}

// trimNodePrefix returns the name in an argument of the form node/NAME, as in kubectl. It returns others unchanged.
func trimNodePrefix(arg string) string {
	if resource, name, ok := strings.Cut(arg, "/"); ok && slices.Contains([]string{"node", "nodes", "no"}, strings.ToLower(resource)) {
		return name
	}
	return arg
}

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
		Header: c.newHeader("Why"), Node: node, NodeCreated: found.Nodes[node],
		Targets: []printer.WhyTarget{}, Storage: found.Storage, References: found.References, Coverage: found.Coverage,
	}
	var removable []string
	api, _ := c.discover() // scanOptions has checked the error
	for i, report := range plan.Reports {
		_, served := api.find(&c.targets[i])
		otherVersionServed := report.State == status.NotInstalled && served
		if report.State.Failed() || otherVersionServed {
			why.NotChecked = append(why.NotChecked, scan.NotChecked{Name: report.Target, Reason: report.Message})
		}
		target := explainTarget(report, node)
		if len(target.Resources) == 0 {
			continue
		}
		if target.Mode == status.Enforce && target.Count(verdict.Remove) > 0 {
			target.Agents = agentOutlook(sweepReports, &target.TargetReport, node, time.Now())
			removable = append(removable, target.Target)
		}
		why.Targets = append(why.Targets, target)
	}
	if len(removable) > 0 {
		why.Hints = append(why.Hints, c.newHint("To remove the entries of all deleted nodes from these targets", "sweep", removable...))
	}
	if i := slices.IndexFunc(found.References, func(r scan.Reference) bool { return r.Discoverable }); i >= 0 {
		why.Hints = append(why.Hints, c.newHint("To generate a configuration for a location without a target", "init", found.References[i].Resource))
	}
	return cmp.Or(printer.Print(cmd.OutOrStdout(), output, why), checkReports(plan.Reports), checkCoverage(&found.Coverage))
}

// explainTarget reduces a report to the findings for one node, and adds advice.
func explainTarget(report status.TargetReport, node string) printer.WhyTarget {
	target := printer.WhyTarget{TargetReport: report}
	target.Resources = nil
	for _, r := range report.Resources {
		r.Findings = slices.DeleteFunc(slices.Clone(r.Findings), func(f verdict.Finding) bool { return f.Key != node })
		if len(r.Findings) > 0 {
			target.Resources = append(target.Resources, r)
		}
	}
	advice := sets.New[string]()
	for f := range target.Findings() {
		if help := verdict.LookupHelp(string(f.Reason)); f.Verdict == verdict.Keep && help.Advice != "" {
			advice.Insert(fmt.Sprintf("To resolve %s: %s", f.Reason, help.Advice))
		}
	}
	target.Advice = sets.List(advice)
	return target
}

// agentOutlook determines from up-to-date SweepReports whether agents are going to remove a node's stale entries.
func agentOutlook(reports []*v1alpha1.SweepReport, planned *status.TargetReport, node string, now time.Time) *printer.AgentOutlook {
	outlook := &printer.AgentOutlook{Message: "no running agent was found"}
	for _, report := range reports {
		s := &report.Status
		if len(s.Nodes) == 0 {
			continue
		}
		target := s.Target(planned.Target)
		if target == nil {
			outlook.Message = "this target is not part of their configuration"
			continue
		}
		hold := slices.IndexFunc(s.PendingNodes, func(p v1alpha1.PendingNode) bool {
			appliesToTarget := p.Target == "" || p.Target == target.Name
			return p.Name == node && appliesToTarget && now.Sub(p.HoldStartTime.Time) < sweep.HoldDuration
		})
		degraded := meta.FindStatusCondition(s.Conditions, v1alpha1.ConditionDegraded)
		// Owners list entries by node, and objects by their own name.
		isListed := func(name string) bool {
			return name == node || slices.ContainsFunc(planned.Resources, func(r status.ResourceReport) bool {
				return planned.Kind == status.KindObjects && name == strings.TrimPrefix(r.Namespace+"/"+r.Name, "/")
			})
		}
		switch {
		case target.Mode != status.Enforce && target.State != v1alpha1.Pending:
			outlook.Message = "they only report this target, because its mode is not Enforce"
			if target.State == status.TooManyStale {
				outlook.Message += "; it also exceeds maxStale"
			}
		case hold >= 0:
			outlook.Message = "the removal is held by maxStale until " + s.PendingNodes[hold].HoldStartTime.Add(sweep.HoldDuration).UTC().Format(time.RFC3339)
		case target.State != status.OK:
			outlook.Message = strings.TrimSuffix(fmt.Sprintf("the target is %s: %s", target.State, target.Message), ": ")
		case degraded != nil && (degraded.Reason == v1alpha1.ReasonAgentsUnreachable || degraded.Reason == v1alpha1.ReasonNoEligibleAgents):
			outlook.Message = "they are degraded: " + degraded.Message
		case !slices.ContainsFunc(target.StaleNames(), isListed):
			outlook.Message = "they have not listed this node as stale"
		default:
			return &printer.AgentOutlook{WillRemove: true, Message: "they are going to remove this after the grace period"}
		}
		return outlook
	}
	return outlook
}
