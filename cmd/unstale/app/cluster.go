package app

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/noderecovery"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/internal/phrase"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/sweep"
)

// cluster holds the dependencies of the commands that evaluate targets.
type cluster struct {
	cmd      *cobra.Command
	opts     *targetOptions
	cfg      *config.Config
	client   *kube.Client
	discover func() (*apiResources, error) // performs API discovery once, and caches the result
	progress *printer.Progress

	// These are empty with --config. See mergedTargets.
	agentConfigs   []*agentConfig
	agentTargets   map[string]agentTarget
	omittedTargets map[*agentConfig][]string

	namesTargets bool                  // the arguments name targets
	targets      []status.Target       // selected by the arguments and flags
	unserved     map[string]error      // by resource or group: why built-in targets were left out
	tracker      *liveness.Tracker     // knows which Nodes and agents exist; empty until it is loaded or started
	agents       *liveness.AgentSource // nil if the configuration disables the SweepReport
	warnings     []string              // printed with the result

	agentsWarning sync.Once // see refreshAgentsOrWarn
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
		cmd:      cmd,
		opts:     o,
		cfg:      cfg,
		client:   client,
		discover: sync.OnceValues(func() (*apiResources, error) { return discoverAPI(cmd.Context(), client) }),
		progress: printer.NewProgress(cmd.ErrOrStderr()),
		unserved: map[string]error{},
		tracker:  liveness.NewTracker(client, nil),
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
		if isUsage && len(args) > 0 && c.refreshAgents(cmd.Context()) == nil { // an argument may name one of their targets
			for _, unknown := range c.unknownTargets() {
				err = usageErrorf("%w\nNote: %s", err, unknown)
			}
		}
		return nil, err
	}
	c.namesTargets = len(args) > 0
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

// refreshAgentsOrWarn passes only a command's first failure to warn. Comparing the texts would not do, because they include
// the age of a heartbeat.
func (c *cluster) refreshAgentsOrWarn(ctx context.Context, warn func(error)) {
	if err := c.refreshAgents(ctx); err != nil && ctx.Err() == nil {
		c.agentsWarning.Do(func() { warn(err) })
	}
}

// loadTracker populates the tracker without a watch, which is enough for a command that removes nothing.
func (c *cluster) loadTracker(ctx context.Context) {
	c.tracker.Load(ctx)
	c.refreshAgentsOrWarn(ctx, c.addWarning)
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

	c.refreshAgentsOrWarn(ctx, c.addWarning)
	return stop, nil
}

func (c *cluster) addWarning(err error) {
	if !slices.Contains(c.warnings, err.Error()) {
		c.warnings = append(c.warnings, err.Error())
	}
}

type planOptions struct {
	skipOverLimit bool // see sweep.Plan
	listsLive     bool // the output lists the live items, instead of counting them
}

func (c *cluster) buildPlan(ctx context.Context, targets []status.Target, opts planOptions) (*sweep.Plan, error) {
	defer c.progress.Clear()
	plan := sweep.NewPlan(c.client, c.tracker)
	plan.SkipOverLimit, plan.OmitLive = opts.skipOverLimit, !opts.listsLive
	for i, target := range targets {
		c.progress.Status("Reading target %d of %d: %s", i+1, len(targets), target.Name)
		if err := plan.Add(ctx, target); err != nil {
			return nil, usageErrorf("%w", err)
		}
	}
	return plan, ctx.Err()
}

func (c *cluster) newHeader(kind string) printer.Header {
	scope := c.opts.scope()
	header := c.opts.newHeader(kind, c.client.Config().Host)
	header.Namespace = scope.Namespace
	header.LabelSelector = scope.LabelSelector
	header.AgentConfigurations = c.agentConfigSources()
	header.Warnings = append(c.unknownTargets(), c.warnings...)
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

// checkInstalled fails if the cluster serves the resource of no target, and a typo could be the cause. state returns the
// state of an element of c.targets.
func (c *cluster) checkInstalled(state func(i int) status.State) error {
	var own []string
	var source string
	for i, target := range c.targets {
		if state(i) != status.NotInstalled {
			return nil
		}
		if !target.FromPreset {
			own = append(own, target.Resource.GroupResource().String())
			_, source = c.configOf(target.Name)
		}
	}
	if len(own) == 0 || (c.opts.configFile == "" && !c.namesTargets) {
		return nil
	}
	return fmt.Errorf("no target was checked, because the cluster does not serve %s; check the context, and the spelling in %s",
		strings.Join(own, ", "), source)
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
