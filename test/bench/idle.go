package main

import (
	"context"
	"errors"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/unstale/unstale/status/api/v1alpha1"
)

const (
	idleAgents = 50
	// idleInterval and idleGrace are far below the defaults, so the agents send more requests than in a cluster.
	idleInterval = 5 * time.Second
	idleGrace    = 10 * time.Second
	// idleRequestsGoal is relative to the requests of idleAgents Lease candidates.
	idleRequestsGoal = 0.33
)

var idlePolicies = []string{"policy-a", "policy-b", "policy-c"}

var idle = benchmark{
	name:  "idle",
	about: "one minute of 50 idle agent processes with a SweepReport and 3 resources that are resynced every 5 s; baseline: 50 Lease candidates",
	run:   measureIdle,
}

// idleWindow is the duration of an idle measurement. It covers one heartbeat.
func (s *session) idleWindow() time.Duration {
	return max(v1alpha1.HeartbeatInterval/time.Duration(s.scale), idleInterval)
}

// measureIdle measures both sides over the same period. CPU time and memory are those of the median process.
func measureIdle(ctx context.Context, s *session) (err error) {
	c, log, err := s.startAudited(ctx)
	if err != nil {
		return err
	}
	defer c.closing(&err)
	nodes := nodeNames(s.scaled(idleAgents))
	if err := errors.Join(c.installReport(ctx), c.populate(ctx, nodes, idlePolicies...)); err != nil {
		return err
	}
	candidates, err := s.startCandidates(ctx, c.server.Kubeconfig, nodes, "election", "", idleGrace)
	if err != nil {
		return err
	}
	defer candidates.kill()
	agents, err := s.startAgents(ctx, c.server.Kubeconfig, nodes,
		agentsConfig{policies: idlePolicies, grace: idleGrace, interval: idleInterval, report: reportName})
	if err != nil {
		return err
	}
	defer agents.kill()
	// The additional interval allows for the time that 50 processes take to start.
	if err := c.waitForReady(ctx, len(agents), idleGrace+idleInterval); err != nil {
		return errors.Join(err, agents.running())
	}
	ours, baseline := make([]measurement, s.runs), make([]measurement, s.runs)
	for run := range s.runs {
		s.logf("run %d of %d", run+1, s.runs)
		var group errgroup.Group
		group.Go(func() (err error) {
			baseline[run], err = candidates.watch(ctx, log, "candidate", s.idleWindow())
			return err
		})
		ours[run], err = agents.watch(ctx, log, "unstale", s.idleWindow())
		if err := errors.Join(err, group.Wait()); err != nil {
			return err
		}
	}
	s.reportIdle(ours, baseline)
	if peak := agents.peakMemory(); peak > 0 {
		s.add("idle/maxAgentMemory", "bytes", samples{float64(peak)})
		s.within(idleMemoryGoal)
	}
	return nil
}

// peakMemory returns the highest peak RSS of any daemon in bytes, or 0 if the platform does not report it.
func (f fleet) peakMemory() (peak int64) {
	for _, d := range f {
		peak = max(peak, watchMemory(d.cmd.Process.Pid)())
	}
	return peak
}

// watch measures the fleet for the given duration.
func (f fleet) watch(ctx context.Context, log auditLog, program string, window time.Duration) (measurement, error) {
	var m measurement
	before, _ := f.standing()
	start := time.Now()
	if err := pause(ctx, window); err != nil {
		return m, err
	}
	wall := time.Since(start)
	after, known := f.standing()
	for _, d := range f {
		if err := d.running(); err != nil {
			return m, err
		}
	}
	if known {
		m.usage = each(before, after)
	}
	m.wall = wall
	var err error
	m.requests, err = log.counts(program, start, start.Add(wall))
	return m, err
}

// standing is what each process has taken so far; see the function of that name.
func (f fleet) standing() (all []usage, known bool) {
	for _, d := range f {
		u, ok := standing(d.cmd.Process.Pid)
		if !ok {
			return nil, false
		}
		all = append(all, u)
	}
	return all, true
}

// each is the processor time that the median process took between two looks, and the memory that the median process had
// at the second.
func each(before, after []usage) usage {
	var cpu, memory samples
	for i := range after {
		cpu = append(cpu, float64(after[i].cpu-before[i].cpu))
		memory = append(memory, float64(after[i].memory))
	}
	return usage{cpu: time.Duration(cpu.median()), memory: int64(memory.median())}
}

func (s *session) reportIdle(ours, theirs []measurement) {
	const what = "client-go leader election, and no other work"
	compare := func(figure, unit string, value func(measurement) float64) {
		s.compare("idle/"+figure, unit, per(1, ours, value), what, per(1, theirs, value))
	}
	compare("requests", "requests", requestCount)
	s.withinRatio(idleRequestsGoal)
	s.compareRequests("idle/requests", ours, what, theirs)
	compare("writes", "requests", func(m measurement) float64 { return float64(writes(m.requests)) })
	s.add("idle/nodeRequests", "requests", per(1, ours, func(m measurement) float64 {
		return float64(ofNodes(m.requests))
	}))
	if knowsMemory(ours) && knowsMemory(theirs) {
		compare("memoryPerAgent", "bytes", peakBytes)
		compare("cpuPerAgent", "ms", cpuMillis)
	}
}

// writes are the requests that are not reads.
func writes(counts map[string]int) int {
	sum := 0
	for class, n := range counts {
		switch verb, _, _ := strings.Cut(class, " "); verb {
		case "GET", "LIST", "WATCH":
		default:
			sum += n
		}
	}
	return sum
}

// ofNodes are the requests for Nodes, of whatever kind.
func ofNodes(counts map[string]int) int {
	sum := 0
	for class, n := range counts {
		if _, resource, _ := strings.Cut(class, " "); resource == "nodes" || strings.HasPrefix(resource, "nodes/") {
			sum += n
		}
	}
	return sum
}
