package app

import (
	"context"
	"fmt"
	"strings"
	"sync"

	"github.com/spf13/cobra"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/scan"
	"github.com/unstale/unstale/status/sweep"
	"github.com/unstale/unstale/status/verdict"
)

// cluster holds the dependencies of the commands that evaluate targets.
type cluster struct {
	cmd      *cobra.Command
	opts     *targetOptions
	cfg      *config.Config
	client   *kube.Client
	discover func() (*apiResources, error) // performs API discovery once, and caches the result
	progress *printer.Progress

	targets   []status.Target       // selected by the arguments and flags
	tracker   *liveness.Tracker     // knows which Nodes and agents exist; empty until it is loaded or started
	agents    *liveness.AgentSource // nil if the configuration disables the SweepReport
	uncovered []kube.APIResource    // resources that the arguments name, and that no preset covers
	warnings  []string              // printed with the result

	skipOverLimit bool // see sweep.Plan.SkipOverLimit
}

// uncoveredResourceFunc returns the targets for an argument that names a resource without a preset, or an error.
type uncoveredResourceFunc func(*cluster, kube.APIResource) ([]status.Target, error)

// connect loads the configuration, creates a client, and selects the targets. The arguments name the targets; without
// arguments, connect selects all targets. If an argument names a resource without a preset, connect calls onUncovered
// to get the targets for that resource. onUncovered may be nil if there are no arguments. Call loadTracker or
// startTracker before evaluating the targets.
func (o *targetOptions) connect(cmd *cobra.Command, args []string, onUncovered uncoveredResourceFunc) (*cluster, error) {
	cfg, err := o.loadConfig()
	if err != nil {
		return nil, err
	}
	client, err := o.newClient(cmd)
	if err != nil {
		return nil, err
	}

	c := &cluster{
		cmd:      cmd,
		opts:     o,
		cfg:      cfg,
		client:   client,
		discover: lazyDiscovery(cmd.Context(), client),
		progress: printer.NewProgress(cmd.ErrOrStderr()),
	}
	if err := c.selectTargets(args, onUncovered); err != nil {
		return nil, err
	}
	c.tracker = liveness.NewTracker(client, nil)
	c.agents = newAgentSource(client, c.tracker, cfg.Report.Name)
	return c, nil
}

// newAgentSource returns a source that finds the running agents in the configured SweepReport. It returns nil if
// reportName is empty, which means that the configuration disables the SweepReport.
func newAgentSource(client *kube.Client, tracker *liveness.Tracker, reportName string) *liveness.AgentSource {
	const allReports = ""
	switch reportName {
	case "":
		return nil
	case v1alpha1.DefaultReportName:
		// The agents may run with another configuration than the CLI, and so use a report with another name.
		return liveness.NewAgentSource(client, tracker, allReports)
	default:
		return liveness.NewAgentSource(client, tracker, reportName)
	}
}

// refreshAgents tells the tracker which agents are running, so that their nodes count as live. It returns the
// SweepReports that have a recent heartbeat. It does nothing if the SweepReport is disabled.
func (c *cluster) refreshAgents(ctx context.Context) ([]*v1alpha1.SweepReport, error) {
	if c.agents == nil {
		return nil, nil
	}
	return c.agents.Refresh(ctx)
}

// loadTracker populates the tracker once, without starting watches. That is enough for a command that removes nothing.
// loadTracker returns the SweepReports that have a recent heartbeat. If it cannot read the SweepReports, it adds a
// warning.
func (c *cluster) loadTracker(ctx context.Context) []*v1alpha1.SweepReport {
	c.tracker.Load(ctx)
	reports, err := c.refreshAgents(ctx)
	c.addWarning(err)
	return reports
}

// startTracker starts the tracker's watch, and waits up to one request timeout for the cache to sync. Call the
// returned function to stop the watch. startTracker fails only if the watch is forbidden. Other errors may be
// transient, so they appear later in the reports of the affected targets.
func (c *cluster) startTracker(ctx context.Context) (stop func(), err error) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() { c.tracker.Run(ctx) })
	stop = func() {
		cancel()
		wg.Wait()
	}

	if err := c.tracker.WaitForSync(ctx); apierrors.IsForbidden(err) {
		stop()
		return nil, fmt.Errorf("cannot sweep: %w", kube.Explain(err, status.NodeRules()...))
	}

	_, err = c.refreshAgents(ctx)
	c.addWarning(err)
	return stop, nil
}

// addWarning adds err to the warnings of the result, unless it is nil.
func (c *cluster) addWarning(err error) {
	if err != nil {
		c.warnings = append(c.warnings, err.Error())
	}
}

// buildPlan reads each target and determines what a sweep would remove from it, while showing progress. It writes
// nothing. The tracker must be loaded or running.
func (c *cluster) buildPlan(ctx context.Context, targets []status.Target) (*sweep.Plan, error) {
	defer c.progress.Clear()
	plan := sweep.NewPlan(c.client, c.tracker)
	plan.SkipOverLimit = c.skipOverLimit
	for i, target := range targets {
		c.progress.Status("Reading target %d of %d: %s", i+1, len(targets), target.Name)
		if err := plan.Add(ctx, target); err != nil {
			return nil, usageErrorf("%w", err)
		}
	}
	return plan, ctx.Err()
}

// scanOptions returns the options for searching the resources that no target covers.
func (c *cluster) scanOptions() (scan.Options, error) {
	api, err := c.discover()
	if err != nil {
		return scan.Options{}, err
	}
	return scan.Options{
		Scope:        c.opts.scope(),
		Resources:    api.served,
		FailedGroups: api.failed,
		Targets:      c.targets,
		Tracker:      c.tracker,
	}, nil
}

// newHeader returns the header for a result of the given kind, with the scope and the warnings so far.
func (c *cluster) newHeader(kind string) printer.Header {
	scope := c.opts.scope()
	header := c.opts.newHeader(kind, c.client.Config().Host)
	header.Namespace = scope.Namespace
	header.LabelSelector = scope.LabelSelector
	header.Warnings = c.warnings
	return header
}

// newHint suggests running a subcommand against the same cluster and targets.
func (c *cluster) newHint(description, subcommand string, args ...string) printer.Hint {
	return printer.Hint{Description: description, Command: c.opts.suggestCommand(c.cmd, subcommand, args...)}
}

// checkReports returns an error that names each target with an incomplete result, or nil if all results are complete. A
// result is incomplete if the target could not be read or written, or if the absence of a node could not be confirmed.
func checkReports(reports []status.TargetReport) error {
	isUnconfirmed := func(f verdict.Finding) bool { return f.Reason == verdict.Unconfirmed }

	var problems []string
	for _, report := range reports {
		switch {
		case report.State.Failed():
			problems = append(problems, fmt.Sprintf("%s is %s", report.Target, report.State))
		case hasFinding(&report, isUnconfirmed):
			problems = append(problems, report.Target+" has unconfirmed entries")
		}
	}
	if len(problems) == 0 {
		return nil
	}
	return fmt.Errorf("the result is incomplete: %s", strings.Join(problems, ", "))
}

// hasFinding reports whether the match function returns true for any finding in the report.
func hasFinding(report *status.TargetReport, match func(verdict.Finding) bool) bool {
	for f := range report.Findings() {
		if match(f) {
			return true
		}
	}
	return false
}
