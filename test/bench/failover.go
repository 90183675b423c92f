package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	// failoverAgents exceeds activeAgents, so the successor can be an agent that must first wait for settleTime.
	failoverAgents = 8
	failoverGrace  = 2 * time.Second
	// failoverJitter randomizes the kill relative to gossip probes (1s) and Lease renewals (2s).
	failoverJitter = 2 * time.Second
)

var failover = benchmark{
	name:  "failover",
	about: fmt.Sprintf("%d agents, from SIGKILL of a resource's owner to a removal by its successor, minus the grace period; baseline: a Lease", failoverAgents),
	run:   measureFailover,
}

// measureFailover runs both sides concurrently, since they mostly wait.
func measureFailover(ctx context.Context, s *session) (err error) {
	if _, err := s.buildCandidate(ctx); err != nil { // must not overlap a measurement
		return err
	}
	c, err := s.startCluster(ctx)
	if err != nil {
		return err
	}
	defer c.closing(&err)
	nodes := nodeNames(failoverAgents)
	if err := c.populate(ctx, nodes); err != nil {
		return err
	}
	ours, baseline := make(samples, s.runs), make(samples, s.runs)
	for run := range s.runs {
		s.logf("run %d of %d", run+1, s.runs)
		group, ctx := errgroup.WithContext(ctx)
		group.Go(func() (err error) {
			policy := fmt.Sprint("policy-", run) // the name determines the owner and its successor
			ours[run], err = c.timeFailover(ctx, policy, nodes, func() (fleet, error) {
				return s.startAgents(ctx, c.server.Kubeconfig, nodes, agentsConfig{policies: []string{policy}, grace: failoverGrace})
			})
			return err
		})
		group.Go(func() (err error) {
			baseline[run], err = c.timeFailover(ctx, baselinePolicy, nodes, func() (fleet, error) {
				return s.startCandidates(ctx, c.server.Kubeconfig, nodes, fmt.Sprint("election-", run), baselinePolicy, failoverGrace)
			})
			return err
		})
		if err := group.Wait(); err != nil {
			return err
		}
	}
	s.compare("failover/time", "s", ours, "client-go leader election at its defaults", baseline)
	s.withinRatio(0.5)
	return nil
}

// timeFailover adds a stale key and kills the owner. It returns the seconds until the removal, minus the grace period.
func (c *cluster) timeFailover(ctx context.Context, policy string, nodes []string, start func() (fleet, error)) (float64, error) {
	if err := c.createPolicy(ctx, policy, nodes); err != nil {
		return 0, err
	}
	f, err := start()
	if err != nil {
		return 0, err
	}
	defer f.kill()
	owner, err := f.awaitOwner(ctx, settleTime+rand.N(failoverJitter))
	if err != nil {
		return 0, err
	}
	stale := nodeName(len(nodes))
	if err := c.patchPolicy(ctx, policy, "bench", map[string]any{stale: entry()}); err != nil {
		return 0, err
	}
	graceEnd := time.Now().Add(failoverGrace)
	owner.kill()
	seconds, err := c.timeRemoval(ctx, policy, stale, graceEnd)
	if err != nil {
		return 0, err
	}
	return seconds, c.expectKeys(ctx, policy, nodes)
}
