package main

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/agent"
	"github.com/unstale/unstale/test/framework/agentfleet"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	stopGracePeriod = 10 * time.Second
	// gcPodsPerSecond is the rate at which the Kubernetes garbage collector deletes the pods of a deleted DaemonSet.
	gcPodsPerSecond = 20
	// serverHangTime is longer than an agent waits for a response from an owner.
	serverHangTime = 4 * time.Second
	// stopTimeout is how long keys may remain after SIGTERM. All agents have exited by then.
	stopTimeout = agent.StopTimeout
	// configureTimeout is long because gossip takes minutes to spread the new configuration hashes of 1,000 agents.
	configureTimeout = 6 * time.Minute
	// burstPatchesGoal keeps the patches per resource under 30.
	burstPatchesGoal = 29
)

var stopBenchmarks = []benchmark{
	stopScenario{
		name:        "stop",
		description: "all agents get SIGTERM within 1 s",
	}.toBenchmark(),
	stopScenario{
		name:        "stop-collected",
		description: "20 agents get SIGTERM per second, as when their DaemonSet is deleted",
		slow:        true,
		atGCRate:    true,
	}.toBenchmark(),
	stopScenario{
		name:        "stop-server-hangs",
		description: "like stop-collected, and the API server hangs for 4 s",
		slow:        true,
		atGCRate:    true,
		serverHangs: true,
	}.toBenchmark(),
	stopScenario{
		name:        "stop-owner-dies",
		description: "like stop, and the owner gets SIGKILL",
		slow:        true,
		ownerDies:   true,
	}.toBenchmark(),
	stopScenario{
		name:        "configure",
		description: "all agents get a new configuration",
		configure:   true,
	}.toBenchmark(),
}

// stopScenario is an event that makes all agents write their keys. By default, all get SIGTERM within one second.
type stopScenario struct {
	name        string
	description string
	slow        bool // see benchmark.slow

	atGCRate    bool // stop the agents at the garbage collector's rate; see gcPodsPerSecond
	ownerDies   bool // halfway through, kill the owner of the SweepReport and delete its Node
	serverHangs bool // a fifth of the way through, suspend the API server for serverHangTime
	configure   bool // change the configuration instead of stopping the agents
}

func (s stopScenario) toBenchmark() benchmark {
	return benchmark{
		name:        s.name,
		description: s.description + "; baseline: agents that each patch their own key",
		slow:        s.slow,
		run:         s.run,
	}
}

// spread returns the time between the first and the last agent's SIGTERM.
func (s stopScenario) spread(agents int) time.Duration {
	if s.atGCRate {
		return time.Duration(agents) * time.Second / gcPodsPerSecond
	}
	return time.Second
}

// run measures the scenario, with a new control plane for each run. It records the metrics next to a baseline, in which
// every client patches its own key.
func (s stopScenario) run(ctx context.Context, r *runner) error {
	var runs []burstResult
	for run := range r.runs {
		r.logf("run %d of %d", run+1, r.runs)
		result, err := s.runOnce(ctx, r)
		if err != nil {
			return err
		}
		runs = append(runs, result)
	}

	clients := min(maxSelfPatchClients, r.agents)
	// Like the agents, the clients update their keys after a configuration change, and remove them otherwise.
	opts := selfPatchOptions{clients: clients, spread: s.spread(clients), remove: !s.configure}
	baseline, err := r.getStopBaseline(ctx, opts)
	if err != nil {
		return err
	}
	r.addBurstMetrics(s.name, runs, opts.String(), baseline)
	return nil
}

// getStopBaseline returns the result of the baseline. It is measured once for each set of options, and then cached for
// later scenarios.
func (r *runner) getStopBaseline(ctx context.Context, opts selfPatchOptions) (burstResult, error) {
	if baseline, ok := r.stopBaselines[opts]; ok {
		return baseline, nil
	}
	r.logf("running the baseline: %s", opts)
	baseline, err := r.runSelfPatching(ctx, opts)
	if err != nil {
		return burstResult{}, err
	}
	r.stopBaselines[opts] = baseline
	return baseline, nil
}

// runOnce starts a fleet, waits until it is stable, and measures the scenario.
func (s stopScenario) runOnce(ctx context.Context, r *runner) (result burstResult, err error) {
	f, err := r.startFleet(ctx, fleetOptions{
		agents:        r.agents,
		gracePeriod:   stopGracePeriod,
		policies:      []string{unstalePolicy},
		clearOnStop:   true,
		probeSlowdown: noFailureSlowdown, // slow down failure detection, on which shutdown cleanup does not rely
	})
	if err != nil {
		return result, err
	}
	defer f.close(&err)
	if err := f.waitForStableElection(ctx); err != nil {
		return result, err
	}

	newBurst := s.newStopBurst
	if s.configure {
		newBurst = newConfigureBurst
	}
	b, err := newBurst(ctx, f)
	if err != nil {
		return result, err
	}
	r.logf("triggering %s", s.name)
	result, err = f.measureBurst(ctx, f.audit, b)
	if err != nil {
		return result, err
	}

	if !s.configure {
		// Let the stopping agents exit, so that the summary is complete.
		f.fleet.Wait()
	}
	r.logf("%d keys left, at most %d patches per resource\n%s", result.keysLeft, result.patches, f.fleet.Summary())
	return result, nil
}

// newStopBurst returns a burst that stops the agents. Each agent must remove its key from the SweepReport and from the
// policy. If s.ownerDies is set, the burst kills the agent that maintains the SweepReport instead of stopping it. The
// burst does not wait for the killed agent's key.
func (s stopScenario) newStopBurst(ctx context.Context, f *fleetFixture) (burst, error) {
	toStop := slices.Clone(f.nodes)
	spread := s.spread(len(f.nodes))
	var script []agentfleet.Event
	if s.ownerDies {
		report, err := f.getReport(ctx)
		if err != nil {
			return burst{}, err
		}
		owner := report.Reporter
		toStop = slices.DeleteFunc(toStop, func(node string) bool { return node == owner })
		script = append(script,
			agentfleet.Event{Action: agentfleet.Kill, At: spread / 2, Nodes: []string{owner}},
			agentfleet.Event{Action: agentfleet.Delete, At: spread / 2, Nodes: []string{owner}})
	}
	script = append(script, agentfleet.Event{Action: agentfleet.Stop, Nodes: toStop, Spread: spread})

	initial, err := f.reportHistory.latest()
	if err != nil {
		return burst{}, err
	}
	policyHistory, err := f.watchHistory(ctx, apiserver.TopologyAwarePolicies, namespace, unstalePolicy)
	if err != nil {
		return burst{}, err
	}

	stopAgents := func() (time.Time, error) {
		var group errgroup.Group
		if s.serverHangs {
			group.Go(func() error { return f.suspendServer(ctx, spread/5) }) // after a fifth of the agents got SIGTERM
		}
		playErr := f.fleet.Play(ctx, script...)
		suspendErr := group.Wait()
		return time.Now(), errors.Join(playErr, suspendErr)
	}
	countRemainingKeys := func(revisions []revision) int {
		// The burst calls this function for the SweepReport and for the policy. Until its first new revision, either
		// object has a key for every node. The initial SweepReport has the same keys, so it can stand in for both.
		latest := lastOr(revisions, initial)
		remaining := sets.KeySet(latest.entries).Intersection(sets.New(toStop...))
		return len(remaining)
	}
	return burst{
		client:       agentfleet.UserAgent,
		histories:    []*objectHistory{f.reportHistory, policyHistory},
		timeout:      stopTimeout,
		trigger:      stopAgents,
		countPending: countRemainingKeys,
	}, nil
}

// newConfigureBurst returns a burst that changes the configuration of all agents. Each agent must then update its key
// in the SweepReport. A key is pending while it is missing or shows the old configuration. The burst's times count from
// the last agent's reload.
func newConfigureBurst(ctx context.Context, f *fleetFixture) (burst, error) {
	initial, err := f.reportHistory.latest()
	if err != nil {
		return burst{}, err
	}
	return burst{
		client:    agentfleet.UserAgent,
		histories: []*objectHistory{f.reportHistory},
		timeout:   configureTimeout,
		trigger:   func() (time.Time, error) { return f.reconfigureAgents(ctx) },
		countPending: func(revisions []revision) int {
			latest := lastOr(revisions, initial)
			missing := max(0, len(f.nodes)-len(latest.entries))
			outdated := 0
			for oldConfig := range initial.keysByConfig {
				outdated += latest.keysByConfig[oldConfig]
			}
			return missing + outdated
		},
	}, nil
}

// reconfigureAgents changes the sweep interval of all agents. It waits until every agent has logged that it applied the
// new configuration, and returns the time at which the wait ended.
func (f *fleetFixture) reconfigureAgents(ctx context.Context) (time.Time, error) {
	wantApplied := f.fleet.LogCount(agentfleet.AppliedMessage) + len(f.nodes)
	// Any change to the configuration will do, so the value is arbitrary.
	event := agentfleet.Event{Action: agentfleet.Configure, Config: f.config + "\nsweepInterval: 6m"}
	if err := f.fleet.Play(ctx, event); err != nil {
		return time.Time{}, err
	}
	err := pollUntil(ctx, "all agents have reloaded the configuration", time.Minute, 10*time.Millisecond, func() (bool, error) {
		return f.fleet.LogCount(agentfleet.AppliedMessage) >= wantApplied, nil
	})
	return time.Now(), err
}

// lastOr returns the last revision, or fallback if there is none.
func lastOr(revisions []revision, fallback revision) revision {
	if len(revisions) == 0 {
		return fallback
	}
	return revisions[len(revisions)-1]
}

// suspendServer waits for delay, and then suspends the API server's process for serverHangTime.
func (c *cluster) suspendServer(ctx context.Context, delay time.Duration) error {
	if err := sleep(ctx, delay); err != nil {
		return err
	}
	pid := strconv.Itoa(c.server.PID())
	if err := exec.Command("kill", "-STOP", pid).Run(); err != nil {
		return fmt.Errorf("suspend the API server (PID %s): %w", pid, err)
	}
	// Resume the server even if ctx is canceled.
	sleepErr := sleep(ctx, serverHangTime)
	resumeErr := exec.Command("kill", "-CONT", pid).Run()
	return errors.Join(sleepErr, resumeErr)
}

// addBurstMetrics records the results of a scenario. The only correctness goal is that no keys are left.
func (r *runner) addBurstMetrics(prefix string, runs []burstResult, baselineName string, baseline burstResult) {
	results := comparison[burstResult]{
		runner:       r,
		prefix:       prefix,
		baselineName: baselineName,
		runs:         runs,
		baseline:     []burstResult{baseline},
	}
	r.addMetric(prefix+"/agents", "agents", float64(r.agents))
	results.addMetric("keysLeftAfter10s", "keys", func(b burstResult) float64 { return float64(b.keysLeftAtCheckpoint) })
	results.addMetric("keysLeft", "keys", func(b burstResult) float64 { return float64(b.keysLeft) }).requireAtMost(0)

	// One write per agent is necessary. Any further write means that a key was written more than once.
	extraKeyWrites := collectSamples(runs, func(b burstResult) float64 { return float64(max(0, b.keyWrites-r.agents)) })
	r.addMetric(prefix+"/extraKeyWrites", "keys", extraKeyWrites...).wantAtMost(0)

	results.addMetric("timeTo99Percent", "s", func(b burstResult) float64 { return b.timeTo99Percent.Seconds() })
	results.addMetric("timeToAll", "s", func(b burstResult) float64 { return b.timeToAll.Seconds() })
	results.addMetric("patchesPerResource", "patches", func(b burstResult) float64 { return float64(b.patches) }).
		wantAtMost(burstPatchesGoal)
	results.addMetric("failedPatches", "patches", func(b burstResult) float64 { return float64(b.failedPatches) })
	results.addMetric("bytesWritten", "bytes", func(b burstResult) float64 { return float64(b.bytesWritten) })
	if baseline.serverMemory > 0 {
		results.addMetric("serverMemory", "bytes", func(b burstResult) float64 { return float64(b.serverMemory) })
	}
}
