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
	discover func() (*apiResources, error)
	progress *printer.Progress

	targets  []status.Target
	tracker  *liveness.Tracker     // empty until it is loaded or started
	agents   *liveness.AgentSource // nil if the configuration disables the SweepReport
	warnings []string              // printed with the result
}

// uncoveredResourceFunc returns the targets for an argument that names a resource without a preset, or an error.
type uncoveredResourceFunc func(*cluster, kube.APIResource) ([]status.Target, error)

// connect loads the configuration, creates a client, and selects the targets that args name, or all targets if args is
// empty. onUncovered may be nil in that case.
func (o *targetOptions) connect(cmd *cobra.Command, args []string, onUncovered uncoveredResourceFunc) (*cluster, error) {
	cfg, err := o.loadConfig()
	if err != nil {
		return nil, err
	}
	client, err := o.newClient(cmd)
	if err != nil {
		return nil, err
	}
	c := &cluster{cmd: cmd, opts: o, cfg: cfg, client: client, discover: lazyDiscovery(cmd.Context(), client), progress: printer.NewProgress(cmd.ErrOrStderr())}
	if err := c.selectTargets(args, onUncovered); err != nil {
		return nil, err
	}
	c.tracker = liveness.NewTracker(client, nil, c.targets...)
	switch cfg.Report.Name {
	case "": // the SweepReport is disabled
	case v1alpha1.DefaultReportName: // the agents may have another configuration, so consult all reports
		c.agents = liveness.NewAgentSource(client, c.tracker, "")
	default:
		c.agents = liveness.NewAgentSource(client, c.tracker, cfg.Report.Name)
	}
	return c, nil
}

// refreshAgents updates the tracker with the running agents, and returns the SweepReports that have a recent heartbeat.
func (c *cluster) refreshAgents(ctx context.Context) ([]*v1alpha1.SweepReport, error) {
	if c.agents == nil {
		return nil, nil
	}
	return c.agents.Refresh(ctx)
}

// loadTracker populates the tracker without a watch, and returns the SweepReports that have a recent heartbeat.
func (c *cluster) loadTracker(ctx context.Context) []*v1alpha1.SweepReport {
	c.tracker.Load(ctx)
	reports, err := c.refreshAgents(ctx)
	c.addWarning(err)
	return reports
}

// startTracker runs the tracker until stop is called, and waits for its caches. It fails if a watch is forbidden. Other
// errors may be transient, so they are left to the reports of the affected targets.
func (c *cluster) startTracker(ctx context.Context) (stop func(), err error) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() { c.tracker.Run(ctx) })
	stop = func() {
		cancel()
		wg.Wait()
	}
	syncCtx, cancelSync := context.WithTimeout(ctx, c.client.Timeout())
	defer cancelSync()
	for _, target := range c.targets {
		if err := c.tracker.Source(target.LivenessSource).WaitForSync(syncCtx); apierrors.IsForbidden(err) {
			stop()
			return nil, fmt.Errorf("cannot sweep %s: %w", target.Name, kube.Explain(err, append(status.Rules(&target), status.NodeRules()...)...))
		}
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

// buildPlan evaluates targets. The tracker must be loaded or running.
func (c *cluster) buildPlan(ctx context.Context, targets []status.Target) (*sweep.Plan, error) {
	defer c.progress.Clear()
	plan := sweep.NewPlan(c.client, c.tracker)
	for i, target := range targets {
		c.progress.Status("Reading target %d of %d: %s", i+1, len(targets), target.Name)
		if err := plan.Add(ctx, target); err != nil {
			return nil, usageErrorf("%w", err)
		}
	}
	return plan, ctx.Err()
}

// scanOptions returns the options for searching the resources that no target covers. The tracker must be loaded.
func (c *cluster) scanOptions() (scan.Options, error) {
	api, err := c.discover()
	if err != nil {
		return scan.Options{}, err
	}
	return scan.Options{Scope: c.opts.scope(), Resources: api.served, FailedGroups: api.failed, Targets: c.targets, Tracker: c.tracker}, nil
}

// newHeader returns the header for a result of the given kind, with the scope and the warnings so far.
func (c *cluster) newHeader(kind string) printer.Header {
	header, scope := c.opts.newHeader(kind, c.client.Config().Host), c.opts.scope()
	header.Namespace = scope.Namespace
	header.LabelSelector = scope.LabelSelector
	header.Warnings = c.warnings
	return header
}

// newHint suggests running a subcommand against the same cluster and targets.
func (c *cluster) newHint(description, subcommand string, args ...string) printer.Hint {
	return printer.Hint{Description: description, Command: c.opts.suggestCommand(c.cmd, subcommand, args...)}
}

// checkReports returns an error that names the targets that could not be evaluated or swept completely.
func checkReports(reports []status.TargetReport) error {
	var problems []string
	for _, report := range reports {
		switch {
		case report.State.Failed():
			problems = append(problems, fmt.Sprintf("%s is %s", report.Target, report.State))
		case hasFinding(&report, func(f verdict.Finding) bool { return f.Reason == verdict.Unconfirmed }):
			problems = append(problems, report.Target+" has unconfirmed entries")
		}
	}
	if len(problems) == 0 {
		return nil
	}
	return fmt.Errorf("the result is incomplete: %s", strings.Join(problems, ", "))
}

func hasFinding(report *status.TargetReport, match func(verdict.Finding) bool) bool {
	for f := range report.Findings() {
		if match(f) {
			return true
		}
	}
	return false
}
