package main

import (
	"context"
	"errors"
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
	// watchesGrace is a third of the default. As in a cluster, a rolling update takes longer than the grace period.
	watchesGrace = 20 * time.Second
	// rolloutWaves corresponds to maxUnavailable: 10%.
	rolloutWaves = 10
	// podStartTime is the time from the exit of an agent until its replacement starts.
	podStartTime = time.Second
	// idleTolerance is the ratio up to which two request counts are equal. Resyncs have a jitter of 10%.
	idleTolerance = 1.1
)

var watches = benchmark{
	name:  "watches",
	about: "300 agents behind a Service: Node watches during a cold start and a rolling update, and idle requests compared with 50 agents and 50 Lease candidates; one run",
	slow:  true,
	run:   measureWatches,
}

func measureWatches(ctx context.Context, s *session) (err error) {
	if _, err := s.buildCandidate(ctx); err != nil { // must not overlap a measurement
		return err
	}
	opts := labOptions{
		agents: max(s.scaled(idleAgents), activeAgents), service: "unstale", grace: watchesGrace,
		policies: idlePolicies, config: "sweepInterval: " + idleInterval.String(),
	}
	small, err := s.startLab(ctx, opts)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, small.close()) }()
	opts.agents = max(s.scaled(watchesAgents), rolloutWaves)
	large, err := s.startLab(ctx, opts)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, large.close()) }()

	if err := large.recordWatches(ctx, "watches/coldStart"); err != nil {
		return err
	}
	if err := s.compareIdleRequests(ctx, small, large); err != nil {
		return err
	}
	small.Close()
	large.ResetStats()
	if err := large.rollingUpdate(ctx); err != nil {
		return err
	}
	return large.recordWatches(ctx, "watches/rollingUpdate")
}

// recordWatches records the Node watches until the election is stable, which includes agents reaching the minimum age.
func (c *labFixture) recordWatches(ctx context.Context, name string) error {
	if err := c.waitForStable(ctx); err != nil {
		return err
	}
	stats := c.Stats()
	c.add(name+"/peak", "watches", samples{float64(stats.PeakWatches)})
	c.within(watchesGoal)
	c.add(name+"/opened", "watches", samples{float64(stats.TotalWatches)})
	return nil
}

// rollingUpdate restarts all agents in random order. Each wave starts once the previous one is ready.
func (c *labFixture) rollingUpdate(ctx context.Context) error {
	nodes := slices.Clone(c.nodes)
	rand.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	c.logf("restart the agents in %d waves", rolloutWaves)
	for wave := range slices.Chunk(nodes, len(nodes)/rolloutWaves) {
		wantReady := c.Said(agentfleet.AppliedMessage) + len(wave)
		if err := c.Play(ctx, agentfleet.Event{Do: agentfleet.Stop, Nodes: wave}); err != nil {
			return err
		}
		if err := await(ctx, "the old agents exit", readyTimeout, ownersPause, func() (bool, error) {
			return len(c.Running()) <= len(nodes)-len(wave), nil
		}); err != nil {
			return err
		}
		if err := c.Play(ctx, agentfleet.Event{At: podStartTime, Do: agentfleet.Start, Nodes: wave}); err != nil {
			return err
		}
		if err := await(ctx, "the new agents are ready", readyTimeout, ownersPause, func() (bool, error) {
			return c.Said(agentfleet.AppliedMessage) >= wantReady, nil
		}); err != nil {
			return err
		}
	}
	return nil
}

// compareIdleRequests counts the requests of both labs and of Lease candidates over the same period.
//
// Each of N agents lists the EndpointSlices once within N seconds of its start. To save waiting five minutes for that,
// recurringRequests excludes these lists. The comparison with the candidates includes them.
func (s *session) compareIdleRequests(ctx context.Context, small, large *labFixture) error {
	program, err := s.buildCandidate(ctx)
	if err != nil {
		return err
	}
	candidates, err := startDaemon(ctx, s.scratch, "candidates", program, "-kubeconfig", small.server.Kubeconfig,
		"-identity", "candidate", "-namespace", namespace, "-lease", "election", "-count", strconv.Itoa(idleAgents))
	if err != nil {
		return err
	}
	defer candidates.kill()
	if _, err := (fleet{candidates}).awaitOwner(ctx, settleTime); err != nil {
		return err
	}

	s.logf("count idle requests for %s", s.idleWindow())
	small.ResetStats()
	large.ResetStats()
	start := time.Now()
	if err := pause(ctx, s.idleWindow()); err != nil {
		return err
	}
	end, stats := time.Now(), []agentfleet.Stats{small.Stats(), large.Stats()}
	baseline, err := small.log.counts("candidate", start, end)
	if err != nil {
		return err
	}
	var runs []measurement
	var recurring samples
	for i, c := range []*labFixture{small, large} {
		var m measurement
		if m.requests, err = c.log.counts(labAgent, start, end); err != nil {
			return err
		}
		runs, recurring = append(runs, m), append(recurring, float64(m.allRequests()-stats[i].FirstRosterLoads))
		s.compare(fmt.Sprintf("watches/idle%d/requests", len(c.nodes)), "requests", samples{requestCount(m)},
			fmt.Sprintf("%d Lease candidates", idleAgents), samples{requestCount(measurement{requests: baseline})})
		s.withinRatio(idleRequestsGoal)
	}
	name, what := fmt.Sprint("watches/idle", len(large.nodes)), fmt.Sprintf("%d agents", len(small.nodes))
	s.compare(name+"/recurringRequests", "requests", recurring[1:], what, recurring[:1])
	s.withinRatio(idleTolerance)
	s.compareRequests(name+"/requests", runs[1:], what, runs[:1])
	return candidates.running()
}
