package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"github.com/unstale/unstale/test/framework/agentfleet"
)

const (
	watchesAgents = 300
	watchesGoal   = 15
	// watchesGracePeriod is a third of the default. As in a cluster, a rolling update takes longer than the grace period.
	watchesGracePeriod = 20 * time.Second
	// rolloutWaves corresponds to maxUnavailable: 10%.
	rolloutWaves = 10
	// podStartTime is the time from the exit of an agent until its replacement starts.
	podStartTime = time.Second
	// idleTolerance is the ratio up to which two request counts are equal. Resyncs have a jitter of 10%.
	idleTolerance = 1.1
)

var watchesBenchmark = benchmark{
	name:        "watches",
	description: "300 agents behind a Service: Node watches during a cold start and a rolling update, and idle requests compared with 50 agents and 50 Lease candidates; one run",
	slow:        true,
	run:         measureWatches,
}

// measureWatches counts the Node watches of a large fleet during a cold start and a rolling update. In between, it
// compares the fleet's idle requests with those of a small fleet, which runs on a separate control plane.
func measureWatches(ctx context.Context, r *runner) (err error) {
	if _, err := r.buildBinary(ctx, candidatePackage); err != nil { // must not overlap a measurement
		return err
	}

	opts := fleetOptions{
		agents:      max(r.scaled(idleAgents), activeAgents), // waitForStableElection needs that many
		service:     "unstale",                               // its EndpointSlices list the agents
		gracePeriod: watchesGracePeriod,
		policies:    idlePolicies,
		extraConfig: "sweepInterval: " + idleSweepInterval.String(),
	}
	small, err := r.startFleet(ctx, opts)
	if err != nil {
		return err
	}
	defer small.close(&err)
	opts.agents = max(r.scaled(watchesAgents), rolloutWaves) // at least one agent per wave
	large, err := r.startFleet(ctx, opts)
	if err != nil {
		return err
	}
	defer large.close(&err)

	if err := large.addWatchMetrics(ctx, "watches/coldStart"); err != nil {
		return err
	}
	if err := r.compareIdleRequests(ctx, small, large); err != nil {
		return err
	}

	small.fleet.Close() // the rolling update needs only the large fleet
	large.fleet.ResetStats()
	if err := large.rollingUpdate(ctx); err != nil {
		return err
	}
	return large.addWatchMetrics(ctx, "watches/rollingUpdate")
}

// addWatchMetrics waits for a stable election, and records the Node watches since the last ResetStats.
func (f *fleetFixture) addWatchMetrics(ctx context.Context, name string) error {
	if err := f.waitForStableElection(ctx); err != nil {
		return err
	}
	stats := f.fleet.Stats()
	f.addMetric(name+"/peak", "watches", float64(stats.PeakWatches)).wantAtMost(watchesGoal)
	f.addMetric(name+"/opened", "watches", float64(stats.TotalWatches))
	return nil
}

// rollingUpdate restarts all agents in random order, in waves. Each wave starts once the previous one is ready.
func (f *fleetFixture) rollingUpdate(ctx context.Context) error {
	nodes := slices.Clone(f.nodes)
	rand.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	f.logf("restarting the agents in %d waves", rolloutWaves)
	for wave := range slices.Chunk(nodes, len(nodes)/rolloutWaves) {
		if err := f.restartAgents(ctx, wave); err != nil {
			return err
		}
	}
	return nil
}

// restartAgents stops the agents of the given nodes. Once the old agents have exited, it waits for podStartTime and
// starts new agents. It returns when the new agents are ready.
func (f *fleetFixture) restartAgents(ctx context.Context, nodes []string) error {
	// Each new agent logs AppliedMessage when it has applied its configuration.
	wantReady := f.fleet.LogCount(agentfleet.AppliedMessage) + len(nodes)

	if err := f.fleet.Play(ctx, agentfleet.Event{Action: agentfleet.Stop, Nodes: nodes}); err != nil {
		return err
	}
	err := pollUntil(ctx, "the old agents exit", readyTimeout, statusPollInterval, func() (bool, error) {
		return len(f.fleet.Running()) <= len(f.nodes)-len(nodes), nil
	})
	if err != nil {
		return err
	}

	if err := f.fleet.Play(ctx, agentfleet.Event{At: podStartTime, Action: agentfleet.Start, Nodes: nodes}); err != nil {
		return err
	}
	return pollUntil(ctx, "the new agents are ready", readyTimeout, statusPollInterval, func() (bool, error) {
		return f.fleet.LogCount(agentfleet.AppliedMessage) >= wantReady, nil
	})
}

// compareIdleRequests counts the requests of both fleets and of Lease candidates over the same period. It compares each
// fleet with the candidates, and the large fleet with the small one.
//
// Each of N agents lists the EndpointSlices once within N seconds of its start. The recurringRequests metric excludes
// these lists, which avoids waiting five minutes for them. The comparison with the candidates includes them.
func (r *runner) compareIdleRequests(ctx context.Context, small, large *fleetFixture) error {
	candidates, err := r.startCandidatesInOneProcess(ctx, small.server.Kubeconfig, idleAgents)
	if err != nil {
		return err
	}
	defer candidates.kill()
	if _, err := candidates.waitForOwner(ctx, settleTime); err != nil {
		return err
	}

	r.logf("counting idle requests for %s", r.idleWindow())
	small.fleet.ResetStats()
	large.fleet.ResetStats()
	start := time.Now()
	if err := sleep(ctx, r.idleWindow()); err != nil {
		return err
	}
	end := time.Now()
	// FirstRosterLoads counts the agents that listed the EndpointSlices for the first time.
	smallSliceLists := small.fleet.Stats().FirstRosterLoads
	largeSliceLists := large.fleet.Stats().FirstRosterLoads

	candidateRequests, err := small.audit.countRequests("candidate", start, end)
	if err != nil {
		return err
	}
	smallRequests, err := small.addIdleRequestsMetric(start, end, candidateRequests)
	if err != nil {
		return err
	}
	largeRequests, err := large.addIdleRequestsMetric(start, end, candidateRequests)
	if err != nil {
		return err
	}

	prefix := fmt.Sprint("watches/idle", len(large.nodes))
	smallName := fmt.Sprintf("%d agents", len(small.nodes))
	r.addMetric(prefix+"/recurringRequests", "requests", float64(largeRequests.total()-largeSliceLists)).
		withBaseline(smallName, float64(smallRequests.total()-smallSliceLists)).
		wantRatioAtMost(idleTolerance)
	addRequestsByClass(comparison[measurement]{
		runner:       r,
		prefix:       prefix,
		baselineName: smallName,
		runs:         []measurement{{traffic: traffic{requests: largeRequests}}},
		baseline:     []measurement{{traffic: traffic{requests: smallRequests}}},
	})
	return candidates.checkRunning()
}

// startCandidatesInOneProcess starts a single process that runs count candidates for the same Lease.
func (r *runner) startCandidatesInOneProcess(ctx context.Context, kubeconfig string, count int) (daemonGroup, error) {
	binary, err := r.buildBinary(ctx, candidatePackage)
	if err != nil {
		return nil, err
	}
	process, err := r.startDaemon(ctx, "candidates", binary,
		"-kubeconfig", kubeconfig,
		"-identity", "candidate",
		"-namespace", namespace,
		"-lease", "election",
		"-count", strconv.Itoa(count))
	if err != nil {
		return nil, err
	}
	return daemonGroup{process}, nil
}

// addIdleRequestsMetric counts the fleet's requests between start and end, records the total, and returns the counts.
// The metric's baseline is the total of candidateRequests, the requests that the Lease candidates sent.
func (f *fleetFixture) addIdleRequestsMetric(start, end time.Time, candidateRequests requestCounts) (requestCounts, error) {
	requests, err := f.audit.countRequests(agentfleet.UserAgent, start, end)
	if err != nil {
		return nil, err
	}
	name := fmt.Sprintf("watches/idle%d/requests", len(f.nodes))
	baselineName := fmt.Sprintf("%d Lease candidates", idleAgents)
	f.addMetric(name, "requests", float64(requests.total())).
		withBaseline(baselineName, float64(candidateRequests.total())).
		wantRatioAtMost(idleRequestsGoal)
	return requests, nil
}
