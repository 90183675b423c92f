package app

import (
	"cmp"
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
		Long: `Explain the verdict for each entry of a node in the targets. If agents are running, also show what their SweepReport
lists about the node. This command changes nothing.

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

// trimNodePrefix accepts node/NAME, nodes/NAME and no/NAME, as in kubectl.
func trimNodePrefix(arg string) string {
	resource, name, hasSlash := strings.Cut(arg, "/")
	if hasSlash && slices.Contains([]string{"node", "nodes", "no"}, strings.ToLower(resource)) {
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
		Header:      c.newHeader("Why"),
		Node:        node,
		NodeCreated: found.Nodes[node],
		Targets:     []printer.WhyTarget{}, // not nil, so that JSON has an empty list
		Storage:     found.Storage,
		References:  found.References,
		Coverage:    found.Coverage,
		Now:         time.Now(),
	}
	var removable []string
	for _, report := range plan.Reports {
		if report.State.Failed() {
			why.NotChecked = append(why.NotChecked, scan.NotChecked{Name: report.Target, Reason: report.Message})
		}
		target := explainTarget(report, node)
		if len(target.Resources) > 0 {
			why.Targets = append(why.Targets, target)
		}
		if target.Mode == status.Enforce && target.Stale > 0 {
			removable = append(removable, target.Target)
		}
	}
	why.SweepReports = excerptReports(sweepReports, why)

	if len(removable) > 0 {
		why.Hints = append(why.Hints, c.newHint("To remove the entries of all deleted nodes from these targets", "sweep", removable...))
	}
	if i := slices.IndexFunc(why.References, func(r scan.Reference) bool { return r.Discoverable }); i >= 0 {
		const description = "To generate a configuration for a location without a target"
		why.Hints = append(why.Hints, c.newHint(description, "init", why.References[i].Resource))
	}
	if err := printer.Print(cmd.OutOrStdout(), output, why); err != nil {
		return err
	}

	return cmp.Or(checkReports(plan.Reports), checkCoverage(&found.Coverage))
}

// explainTarget returns a copy of the report that has only the findings for one node.
func explainTarget(report status.TargetReport, node string) printer.WhyTarget {
	isOtherNode := func(f verdict.Finding) bool { return f.Key != node }
	target := printer.WhyTarget{TargetReport: report}
	target.Resources, target.StaleNames, target.Counts = nil, nil, v1alpha1.Counts{}
	for _, resource := range report.Resources {
		resource.Findings = slices.DeleteFunc(slices.Clone(resource.Findings), isOtherNode)
		if len(resource.Findings) > 0 {
			target.Resources = append(target.Resources, resource)
		}
	}
	target.CountFindings()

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

// excerptReports returns what each SweepReport says about the node and the targets of why.
func excerptReports(reports []*v1alpha1.SweepReport, why *printer.Why) []printer.WhyReport {
	excerpts := []printer.WhyReport{}
	for _, report := range reports {
		excerpt := printer.WhyReport{
			Name:              report.Name,
			LastHeartbeatTime: report.Status.LastHeartbeatTime.UTC(),
			Targets:           map[string]v1alpha1.Result{},
		}
		isNode := func(n v1alpha1.DeletedNode) bool { return n.Name == why.Node || n.Hostname == why.Node }
		if i := slices.IndexFunc(report.Status.DeletedNodes, isNode); i >= 0 {
			excerpt.DeletedNode = &report.Status.DeletedNodes[i]
		}
		for _, target := range why.Targets {
			if reported := report.Status.Target(target.Target); reported != nil {
				excerpt.Targets[target.Target] = reported.Result
			}
		}
		excerpts = append(excerpts, excerpt)
	}
	return excerpts
}
