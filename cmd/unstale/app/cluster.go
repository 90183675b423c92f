package app

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/spf13/cobra"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/noderecovery"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/diagnosis/selection"
	"github.com/unstale/unstale/internal/phrase"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/sweep"
)

// cluster holds the dependencies of the commands that evaluate targets.
type cluster struct {
	*selection.Selection
	cmd      *cobra.Command
	opts     *targetOptions
	cfg      *config.Config
	client   *kube.Client
	discover func() (*selection.API, error) // performs API discovery once, and caches the result
	progress *printer.Progress

	tracker    *liveness.Tracker     // knows which Nodes and agents exist; empty until it is loaded or started
	agents     *liveness.AgentSource // nil if the configuration disables the SweepReport
	agentsOnce sync.Once             // see readAgents
	agentsErr  error
	// releasesErr says why Releases is empty, unless there is no SweepReport.
	releasesErr error
}

// connect selects the targets that the arguments name, or all targets.
// Call loadTracker or startTracker before evaluating the targets.
func (o *targetOptions) connect(cmd *cobra.Command, args []string) (*cluster, error) {
	cfg, err := o.loadConfig(cmd)
	if err != nil {
		return nil, err
	}
	client, err := o.apiClient(cmd)
	if err != nil {
		return nil, err
	}

	c := &cluster{
		Selection: &selection.Selection{Config: describeConfig(cfg, o.configFile), NamesTargets: len(args) > 0, Nodes: o.nodes, Scope: o.scope()},
		cmd:       cmd,
		opts:      o,
		cfg:       cfg,
		client:    client,
		discover:  sync.OnceValues(func() (*selection.API, error) { return discoverAPI(cmd.Context(), client) }),
		progress:  printer.NewProgress(cmd.ErrOrStderr()),
		tracker:   liveness.NewTracker(client, nil),
	}
	if name := cfg.Report.Name; name == v1alpha1.DefaultReportName {
		// Read all reports, because the agents may run with another configuration than the CLI.
		c.agents = liveness.NewAgentSource(client, c.tracker, "")
	} else if name != "" {
		c.agents = liveness.NewAgentSource(client, c.tracker, name)
	}
	if err := c.selectTargets(args); err != nil {
		exit, _ := errors.AsType[*exitError](err)
		isUsage := exit != nil && exit.code == exitUsage
		if isUsage && len(args) > 0 && c.readAgents() == nil { // an argument may name one of their targets
			for _, unknown := range c.unknownTargets() {
				err = usageErrorf("%w\nNote: %s", err, unknown)
			}
		}
		return nil, err
	}
	return c, nil
}

// freshReports returns the SweepReports that had a recent heartbeat at the last refreshAgents.
func (c *cluster) freshReports() []*v1alpha1.SweepReport {
	if c.agents == nil {
		return nil
	}
	return c.agents.FreshReports()
}

// refreshAgents makes the nodes of running agents count as live.
func (c *cluster) refreshAgents(ctx context.Context) error {
	if c.agents == nil {
		return nil
	}
	return c.agents.Refresh(ctx)
}

// readAgents reads the SweepReports once, which is enough for a command that removes nothing. It makes a second attempt after a
// failure, because without them, a running machine can look gone. adviser reports the error.
func (c *cluster) readAgents() error {
	c.agentsOnce.Do(func() {
		if c.refreshAgents(c.cmd.Context()) != nil {
			c.agentsErr = c.refreshAgents(c.cmd.Context())
		}
	})
	return c.agentsErr
}

// loadTracker populates the tracker without a watch, which is enough for a command that removes nothing.
func (c *cluster) loadTracker(ctx context.Context) {
	c.tracker.Load(ctx)
	_ = c.readAgents()
}

// startTracker waits up to one request timeout for the watch to sync. It fails only if the watch is forbidden. Other
// errors may be transient, so they appear later in the reports of the affected targets.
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

	c.agentsErr = c.refreshAgents(ctx) // the wait can have been long
	return stop, nil
}

type planOptions struct{ skipOverLimit, omitLive bool }

func (c *cluster) buildPlan(targets []status.Target, opts planOptions) (*sweep.Plan, error) {
	defer c.progress.Clear()
	ctx, plan := c.cmd.Context(), sweep.NewPlan(c.client, c.tracker)
	plan.SkipOverLimit, plan.OmitLive = opts.skipOverLimit, opts.omitLive
	for i, target := range targets {
		c.progress.Status("Reading target %d of %d: %s", i+1, len(targets), target.Name)
		if err := plan.Add(ctx, target); err != nil {
			return nil, usageErrorf("%w", err)
		}
	}
	return plan, ctx.Err()
}

func (c *cluster) newHeader(kind string, warnings []string) printer.Header {
	header := c.opts.newHeader(kind, c.client.Config().Host)
	header.Namespace, header.LabelSelector = c.Scope.Namespace, c.Scope.LabelSelector
	header.AgentConfigurations, header.Warnings = c.AddedSources(), warnings
	if !c.NamesTargets {
		header.Warnings = append(c.unknownTargets(), warnings...)
	}
	return header
}

// newHint suggests running a subcommand against the same cluster and targets.
func (c *cluster) newHint(description, subcommand string, args ...string) printer.Hint {
	return printer.Hint{Description: description, Command: c.opts.suggestCommand(c.cmd, subcommand, args...)}
}

// checkReports fails if a target could not be read or written, or if the absence of a node could not be confirmed.
func checkReports(reports []status.TargetReport) error {
	var problems []string
	for _, report := range reports {
		if report.State.Failed() {
			problems = append(problems, fmt.Sprintf("%s is %s", report.Target, report.State))
			continue
		}
		for f := range report.Findings() {
			// Node recovery refuses whatever needs a longer observation than a plan has.
			if f.Reason == verdict.Unconfirmed && f.Verdict != noderecovery.Refuse {
				problems = append(problems, report.Target+" has unconfirmed entries")
				break
			}
		}
	}
	return incompleteError(problems)
}

// incompleteError lists the first problems of targets, and returns nil if there are none.
func incompleteError(problems []string) error {
	if len(problems) == 0 {
		return nil
	}
	const maxListed = 3
	if len(problems) > maxListed {
		problems = append(problems[:maxListed], "and "+phrase.Count(len(problems)-maxListed, "more problem"))
	}
	return fmt.Errorf("the result is incomplete: %s", strings.Join(problems, ", "))
}
