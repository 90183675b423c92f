package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"
)

const (
	crowdIdleTime     = time.Minute
	crowdIdleInterval = 5 * time.Second
)

var crowdIdle = benchmark{
	name: "idle-crowd",
	about: fmt.Sprintf("requests of 100 and of 1,000 agents that have nothing to do but to look at the SweepReport "+
		"every %s, for %s, beside as many candidates for one Lease",
		crowdIdleInterval, crowdIdleTime),
	slow: true,
	run:  measureIdleCrowd,
}

func measureIdleCrowd(ctx context.Context, s *session) error {
	for _, n := range []int{s.agents / 10, s.agents} {
		ours, theirs, err := s.idleCrowd(ctx, n)
		if err != nil {
			return err
		}
		what := fmt.Sprintf("%d candidates for one Lease, by client-go's leader election", n)
		name := "idle-crowd/" + strconv.Itoa(n)
		s.compare(name+"/requests", "requests", per(1, ours, requestCount), what, per(1, theirs, requestCount))
		s.compare(name+"/writes", "requests", per(1, ours, writeCount), what, per(1, theirs, writeCount))
		s.within(0)
	}
	return nil
}

func writeCount(m measurement) float64 { return float64(writes(m.requests)) }

// idleCrowd measures n agents, then n candidates, on the same control plane.
func (s *session) idleCrowd(ctx context.Context, n int) (ours, theirs []measurement, err error) {
	c, err := s.gather(ctx, n, labSlower(n), fmt.Sprintf("report: {name: %s}\nsweepInterval: %s", labReport, crowdIdleInterval))
	if err != nil {
		return nil, nil, err
	}
	defer func() { err = errors.Join(err, c.close()) }()
	if ours, err = c.idleFor(ctx, labAgent); err != nil {
		return nil, nil, err
	}
	c.Lab.Close()
	program, err := s.buildCandidate(ctx)
	if err != nil {
		return nil, nil, err
	}
	candidates, err := startDaemon(ctx, s.scratch, "candidates", program, "-kubeconfig", c.server.Kubeconfig,
		"-identity", "candidate", "-namespace", namespace,
		"-lease", "election", "-count", strconv.Itoa(n))
	if err != nil {
		return nil, nil, err
	}
	defer candidates.kill()
	theirs, err = c.idleFor(ctx, "candidate")
	return ours, theirs, errors.Join(err, candidates.running())
}

// idleFor counts what programs send when they have settled.
func (c *crowd) idleFor(ctx context.Context, program string) ([]measurement, error) {
	var runs []measurement
	for run := range c.runs + 1 { // the first is to settle
		c.logf("run %d of %d: %s for %s", run, c.runs, program, crowdIdleTime)
		start := time.Now()
		if err := pause(ctx, crowdIdleTime); err != nil {
			return nil, err
		}
		requests, err := c.log.counts(program, start, time.Now())
		if err != nil {
			return nil, err
		}
		c.logf("%v", requests)
		if run > 0 {
			runs = append(runs, measurement{requests: requests})
		}
	}
	return runs, nil
}
