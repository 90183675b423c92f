package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"time"

	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/test/framework/agentfleet"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/framework/memnet"
)

const (
	labAgent      = "unstale-lab" // the user agent's first part
	labStarts     = 50            // agents a second
	labStartLimit = 10 * time.Minute
	labProgress   = 10 * time.Second
	// labBytesPerAgent sets the soft memory limit. With 1,000 members, an agent's live heap is 2 to 3 MB.
	labBytesPerAgent = 8 << 20
	// noFailureSlowdown is the probe slowdown for scenarios that need no failure detection. A cold start saturates the shared
	// CPUs, so probes time out, and the false suspicions and their refutations prolong the overload.
	noFailureSlowdown = 120
	// labMaxInFlight allows 32,000 packets per second at a 1 ms delay, twice the peak gossip rate of 1,000 members.
	labMaxInFlight = 32
)

// labSlower is how many times less often than usual n members probe one another, so that they fit on two CPUs.
func labSlower(n int) int { return 1 + n/300 }

// labOptions configures a labFixture.
type labOptions struct {
	agents        int
	service       string // see agentfleet.Options
	grace         time.Duration
	policies      []string // each has a key for every node
	clearOnStop   bool
	probeSlowdown int    // defaults to labSlower(agents)
	config        string // additional lines of the agents' configuration
}

// labFixture runs many agents in this process, against a control plane with an audit log.
type labFixture struct {
	*session
	*cluster
	*agentfleet.Fleet
	log    auditLog
	report *versionLog
	nodes  []string
	config string
	grace  time.Duration
}

// startLab starts a control plane and the agents, and waits until the SweepReport lists all of them.
func (s *session) startLab(ctx context.Context, opts labOptions) (_ *labFixture, err error) {
	target, err := json.Marshal(policyEntries(apiserver.TopologyAwarePolicies, opts.policies, opts.clearOnStop))
	if err != nil {
		return nil, err
	}
	c := &labFixture{
		session: s, nodes: nodeNames(opts.agents), grace: opts.grace,
		config: fmt.Sprintf("gracePeriod: %s\nentries: [%s]\n%s", opts.grace, target, opts.config),
	}
	// At the default GOGC, collecting the heap of 1,000 agents starves them of CPU.
	debug.SetGCPercent(400)
	debug.SetMemoryLimit(max(int64(opts.agents), 1000) * labBytesPerAgent)
	if c.cluster, c.log, err = s.startAudited(ctx); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, c.close())
		}
	}()
	if err := errors.Join(c.installReport(ctx), c.populate(ctx, c.nodes, opts.policies...)); err != nil {
		return nil, err
	}
	if c.report, err = c.watchVersions(ctx, v1alpha1.SweepReports, "", reportName); err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp(s.scratch, "lab-")
	if err != nil {
		return nil, err
	}
	c.Fleet, err = agentfleet.New(agentfleet.Options{
		API: c.server.Config(), Folder: dir, Config: c.config, Service: opts.service,
		Network: &memnet.Network{Delay: time.Millisecond, Slower: cmp.Or(opts.probeSlowdown, labSlower(opts.agents)), MaxInFlight: labMaxInFlight},
	})
	if err != nil {
		return nil, err
	}
	return c, c.startAgents(ctx, c.nodes)
}

// waitForStable waits until the SweepReport is Ready, and only one unchanging active set watches Nodes.
func (c *labFixture) waitForStable(ctx context.Context) error {
	c.logf("wait for a stable election")
	if err := c.waitForReady(ctx, len(c.nodes), c.grace); err != nil {
		return err
	}
	last, since := c.Stats(), time.Now()
	err := await(ctx, "the active set is stable", readyTimeout, ownersPause, func() (bool, error) {
		if stats := c.Stats(); stats.OpenWatches != activeAgents || stats.TotalWatches != last.TotalWatches {
			last, since = stats, time.Now()
		}
		return time.Since(since) > settleTime+time.Second, nil
	})
	if err != nil {
		return fmt.Errorf("%w: %+v", err, last)
	}
	return nil
}

// startAgents starts agents and waits until all nodes' keys are there.
func (c *labFixture) startAgents(ctx context.Context, nodes []string) error {
	c.logf("start %d agents", len(nodes))
	begun := time.Now()
	err := c.Play(ctx, agentfleet.Event{Do: agentfleet.Start, Nodes: nodes,
		Over: time.Duration(len(nodes)) * time.Second / labStarts})
	if err != nil {
		return err
	}
	var last version
	told := time.Now()
	err = await(ctx, "all agents have published their keys", labStartLimit, 100*time.Millisecond,
		func() (done bool, err error) {
			last, err = c.report.last()
			if time.Since(told) > labProgress {
				told = time.Now()
				c.logf("%d agents have started, %d keys are there", c.Said(agentfleet.AppliedMessage), last.keys)
			}
			return last.keys == len(c.nodes), err
		})
	if err != nil {
		return fmt.Errorf("%w: %d of %d\n%s", err, last.keys, len(c.nodes), c.Report())
	}
	memory := "unknown"
	if u, ok := standing(os.Getpid()); ok {
		memory = fmt.Sprintf("%d MB", u.memory>>20)
	}
	c.logf("all keys are there after %s; this process with all agents takes %s", time.Since(begun).Round(time.Second),
		memory)
	return nil
}

// close ends agents and control plane.
func (c *labFixture) close() error {
	if c.Fleet != nil {
		c.Fleet.Close()
	}
	debug.FreeOSMemory() // the next run must not inherit a heap goal of many GB
	return c.cluster.close()
}
