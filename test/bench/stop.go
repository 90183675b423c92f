package main

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strconv"
	"time"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/test/framework/agentfleet"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	// gcRate is how many pods of a deleted DaemonSet the garbage collector deletes in a second.
	gcRate = 20
	// reloadTime is how long agents take to look at their configuration again.
	reloadTime = 5 * time.Second
	burstGrace = 10 * time.Second
	// serverHang is how long the API server does nothing where it hangs: longer than agents wait for an owner's answer.
	serverHang = 4 * time.Second
	// stopLimit and configureLimit are how long after the last event entries may be late: gossip takes minutes to carry
	// 1,000 configurations.
	stopLimit, configureLimit = 30 * time.Second, 6 * time.Minute
	// crowdPatches is the goal for each resource: fewer than 30 patches.
	crowdPatches = 29
)

// A crowdBenchmark is one thing that happens to all agents at about the same time.
type crowdBenchmark struct {
	name, about string
	slow        bool
	over        func(agents int) time.Duration // from the first agent's event to the last one's
	configure   bool                           // a new configuration, else SIGTERM
	ownerDies   bool                           // in the middle, by SIGKILL, and its Node is deleted
	serverHangs bool                           // for serverHang, a fifth of the way through
}

func atOnce(int) time.Duration           { return time.Second }
func collected(agents int) time.Duration { return time.Duration(agents) * time.Second / gcRate }
func reloaded(int) time.Duration         { return reloadTime }

func (b crowdBenchmark) benchmark() benchmark {
	return benchmark{name: b.name, about: b.about + " (1,000, or -agents), beside some that each patch for themselves",
		slow: b.slow, run: b.run}
}

var (
	stopAtOnce = crowdBenchmark{name: "stop", about: "all agents get SIGTERM within 1 s", over: atOnce}.benchmark()
	stopSlowly = crowdBenchmark{name: "stop-collected",
		about: "all agents get SIGTERM at 20 a second, as the garbage collector deletes", over: collected,
		slow: true}.benchmark()
	stopHangs = crowdBenchmark{name: "stop-server-hangs", about: "the same, and the API server does nothing for 4 s",
		over: collected, serverHangs: true, slow: true}.benchmark()
	newConfig = crowdBenchmark{name: "configure", about: "all agents get a new configuration", over: reloaded,
		configure: true}.benchmark()

	stopOwnerDies = crowdBenchmark{name: "stop-owner-dies",
		about: "all agents get SIGTERM within 1 s, and the owner SIGKILL", over: atOnce, ownerDies: true,
		slow: true}.benchmark()
	configOwnerDies = crowdBenchmark{name: "configure-owner-dies",
		about: "all agents get a new configuration, and the owner SIGKILL", over: reloaded, configure: true,
		ownerDies: true, slow: true}.benchmark()
)

// run measures the agents on a new control plane for each run, and then the baseline.
func (b crowdBenchmark) run(ctx context.Context, s *session) error {
	var ours []burst
	for run := range s.runs {
		s.logf("run %d of %d", run+1, s.runs)
		result, err := b.runOnce(ctx, s)
		if err != nil {
			return err
		}
		ours = append(ours, result)
	}
	opts := naiveOptions{agents: min(naiveAgents, s.agents), over: time.Second, clear: !b.configure}
	if opts.clear {
		opts.over = b.over(opts.agents)
	}
	baseline, ok := s.baselines[opts]
	if !ok {
		s.logf("run the baseline: %s", naiveWhat(opts.agents))
		var err error
		if baseline, err = s.runNaive(ctx, opts); err != nil {
			return err
		}
		s.baselines[opts] = baseline
	}
	s.reportBursts(b.name, ours, naiveWhat(opts.agents), []burst{baseline})
	return nil
}

func (b crowdBenchmark) runOnce(ctx context.Context, s *session) (result burst, err error) {
	opts := labOptions{agents: s.agents, grace: burstGrace, policies: []string{policyName}, clearOnStop: true}
	if !b.ownerDies || !b.configure { // shutdown cleanup does not rely on gossip to detect a crash
		opts.probeSlowdown = noFailureSlowdown
	}
	c, err := s.startLab(ctx, opts)
	if err != nil {
		return result, err
	}
	defer func() { err = errors.Join(err, c.close()) }()
	if err := c.waitForStable(ctx); err != nil {
		return result, err
	}
	s.logf("%s", b.about)
	if result, err = b.surge(ctx, c); err != nil {
		return result, err
	}
	if !b.configure {
		c.Wait()
	}
	s.logf("%d keys left, at most %d patches per resource\n%s", result.lost, result.patches, c.Report())
	return result, nil
}

// surge has it happen to the agents.
func (b crowdBenchmark) surge(ctx context.Context, c *labFixture) (burst, error) {
	living := slices.Clone(c.nodes)
	over := b.over(len(c.nodes))
	var script []agentfleet.Event
	if b.ownerDies {
		report, err := c.getReport(ctx)
		if err != nil {
			return burst{}, err
		}
		owner := report.Reporter
		living = slices.DeleteFunc(living, func(node string) bool { return node == owner })
		script = append(script,
			agentfleet.Event{At: over / 2, Do: agentfleet.Kill, Nodes: []string{owner}},
			agentfleet.Event{At: over / 2, Do: agentfleet.Delete, Nodes: []string{owner}})
	}
	if b.configure {
		script = append(script, agentfleet.Event{Do: agentfleet.Configure, Config: c.config + "\nsweepInterval: 6m"})
	} else {
		script = append(script, agentfleet.Event{Do: agentfleet.Stop, Nodes: living, Over: over})
	}
	first, err := c.report.last()
	if err != nil {
		return burst{}, err
	}
	left := func(written []version) int {
		last := first
		if len(written) > 0 {
			last = written[len(written)-1]
		}
		if !b.configure {
			return len(sets.KeySet(last.entries).Intersection(sets.New(living...)))
		}
		gone := len(c.nodes) - len(living) // a killed agent's key is removed later
		old := 0
		for config := range first.configs {
			old += last.configs[config]
		}
		return max(0, old-gone) + max(0, len(living)-last.keys)
	}
	limit, logs := configureLimit, []*versionLog{c.report}
	if !b.configure {
		policy, err := c.watchVersions(ctx, apiserver.TopologyAwarePolicies, namespace, policyName)
		if err != nil {
			return burst{}, err
		}
		limit, logs = stopLimit, append(logs, policy)
	}
	return c.measureBurst(ctx, c.log, labAgent, logs, limit, left, func() (time.Time, error) {
		applied := c.Said(agentfleet.AppliedMessage)
		hung := make(chan error, 1)
		go func() {
			if !b.serverHangs {
				hung <- nil
				return
			}
			hung <- c.hang(ctx, over/5)
		}()
		if err := errors.Join(c.Play(ctx, script...), <-hung); err != nil || !b.configure {
			return time.Now(), err
		}
		err := await(ctx, "all agents have the new configuration", time.Minute, 10*time.Millisecond,
			func() (bool, error) {
				return c.Said(agentfleet.AppliedMessage) >= applied+len(living), nil
			})
		return time.Now(), err
	})
}

// hang has the API server do nothing for a while, from then on.
func (c *labFixture) hang(ctx context.Context, from time.Duration) error {
	if err := pause(ctx, from); err != nil {
		return err
	}
	pid := strconv.Itoa(c.server.PID())
	if err := exec.Command("kill", "-STOP", pid).Run(); err != nil {
		return fmt.Errorf("stop the API server's process %s: %w", pid, err)
	}
	err := pause(ctx, serverHang)
	return errors.Join(err, exec.Command("kill", "-CONT", pid).Run())
}

func bursts(all []burst, value func(burst) float64) samples {
	var s samples
	for _, b := range all {
		s = append(s, value(b))
	}
	return s
}

// bytes is how much was written in all.
func (b burst) bytes() float64 {
	sum := 0
	for _, v := range b.written {
		sum += v.bytes
	}
	return float64(sum)
}

func (s *session) reportBursts(name string, ours []burst, what string, theirs []burst) {
	compare := func(figure, unit string, value func(burst) float64) {
		s.compare(name+"/"+figure, unit, bursts(ours, value), what, bursts(theirs, value))
	}
	s.add(name+"/agents", "agents", samples{float64(s.agents)})
	compare("left10s", "entries", func(b burst) float64 { return float64(b.left) })
	compare("lost", "keys", func(b burst) float64 { return float64(b.lost) })
	s.requireZero()
	s.add(name+"/again", "keys", bursts(ours, func(b burst) float64 { return float64(max(0, b.keyWrites-s.agents)) }))
	s.within(0)
	compare("settled99%", "s", func(b burst) float64 { return b.nearly.Seconds() })
	compare("settled", "s", func(b burst) float64 { return b.settled.Seconds() })
	compare("patchesPerResource", "patches", func(b burst) float64 { return float64(b.patches) })
	s.within(crowdPatches)
	compare("refused", "patches", func(b burst) float64 { return float64(b.refused) })
	compare("written", "bytes", burst.bytes)
	if !slices.ContainsFunc(append(slices.Clone(ours), theirs...), func(b burst) bool { return b.memory == 0 }) {
		compare("serverMemory", "bytes", func(b burst) float64 { return float64(b.memory) })
	}
}
