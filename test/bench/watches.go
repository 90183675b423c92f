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
		agents: max(r.scaled(idleAgents), activeAgents), service: "unstale", gracePeriod: watchesGracePeriod,
		policies: idlePolicies, extraConfig: "sweepInterval: " + idleSweepInterval.String(),
	}
	small, err := r.startFleet(ctx, opts)
	if err != nil {
		return err
	}
	defer small.close(&err)
	opts.agents = max(r.scaled(watchesAgents), rolloutWaves)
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
	small.fleet.Close()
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

// rollingUpdate restarts all agents in random order. Each wave starts once the previous one is ready.
func (f *fleetFixture) rollingUpdate(ctx context.Context) error {
	nodes := slices.Clone(f.nodes)
	rand.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	f.logf("restarting the agents in %d waves", rolloutWaves)
	for wave := range slices.Chunk(nodes, len(nodes)/rolloutWaves) {
		wantReady := f.fleet.LogCount(agentfleet.AppliedMessage) + len(wave)
		if err := f.fleet.Play(ctx, agentfleet.Event{Action: agentfleet.Stop, Nodes: wave}); err != nil {
			return err
		}
		if err := pollUntil(ctx, "the old agents exit", readyTimeout, statusPollInterval, func() (bool, error) {
			return len(f.fleet.Running()) <= len(nodes)-len(wave), nil
		}); err != nil {
			return err
		}
		if err := f.fleet.Play(ctx, agentfleet.Event{At: podStartTime, Action: agentfleet.Start, Nodes: wave}); err != nil {
			return err
		}
		if err := pollUntil(ctx, "the new agents are ready", readyTimeout, statusPollInterval, func() (bool, error) {
			return f.fleet.LogCount(agentfleet.AppliedMessage) >= wantReady, nil
		}); err != nil {
			return err
		}
	}
	return nil
}

// compareIdleRequests counts the requests of both fleets and of Lease candidates over the same period.
//
// Each of N agents lists the EndpointSlices once within N seconds of its start. recurringRequests excludes these lists,
// which avoids waiting five minutes for them. The comparison with the candidates includes them.
func (r *runner) compareIdleRequests(ctx context.Context, small, large *fleetFixture) error {
	binary, err := r.buildBinary(ctx, candidatePackage)
	if err != nil {
		return err
	}
	candidates, err := r.startDaemon(ctx, "candidates", binary, "-kubeconfig", small.server.Kubeconfig,
		"-identity", "candidate", "-namespace", namespace, "-lease", "election", "-count", strconv.Itoa(idleAgents))
	if err != nil {
		return err
	}
	defer candidates.kill()
	if _, err := (daemonGroup{candidates}).waitForOwner(ctx, settleTime); err != nil {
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
	stats := []agentfleet.Stats{small.fleet.Stats(), large.fleet.Stats()}
	baseline, err := small.audit.countRequests("candidate", start, end)
	if err != nil {
		return err
	}
	var runs []measurement
	var recurring samples
	for i, f := range []*fleetFixture{small, large} {
		requests, err := f.audit.countRequests(agentfleet.UserAgent, start, end)
		if err != nil {
			return err
		}
		runs = append(runs, measurement{traffic: traffic{requests: requests}})
		recurring = append(recurring, float64(requests.total()-stats[i].FirstRosterLoads))
		r.addMetric(fmt.Sprintf("watches/idle%d/requests", len(f.nodes)), "requests", float64(requests.total())).
			withBaseline(fmt.Sprintf("%d Lease candidates", idleAgents), float64(baseline.total())).wantRatioAtMost(idleRequestsGoal)
	}
	prefix := fmt.Sprint("watches/idle", len(large.nodes))
	smallName := fmt.Sprintf("%d agents", len(small.nodes))
	r.addMetric(prefix+"/recurringRequests", "requests", recurring[1]).withBaseline(smallName, recurring[0]).wantRatioAtMost(idleTolerance)
	addRequestsByClass(comparison[measurement]{runner: r, prefix: prefix, baselineName: smallName, runs: runs[1:], baseline: runs[:1]})
	return candidates.checkRunning()
}
