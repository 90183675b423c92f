package main

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strconv"
	"time"

	"github.com/unstale/unstale/test/lab"
)

const (
	// gcRate is how many pods of a deleted DaemonSet the garbage collector deletes in a second.
	gcRate = 20
	// reloadTime is how long agents take to look at their configuration again.
	reloadTime = 5 * time.Second
	// crowdSettles is longer than an agent of 1,000 waits before it asks again for what no owner wrote when they all
	// started.
	crowdSettles = 30 * time.Second
	// serverHang is how long the API server does nothing where it hangs: longer than agents wait for an owner's answer.
	serverHang = 4 * time.Second
	// stopLimit and configureLimit are how long after the last event entries may be late: gossip takes minutes to carry
	// 1,000 configurations.
	stopLimit, configureLimit = 30 * time.Second, 6 * time.Minute
	// crowdPatches is how many writes all agents' stops may take.
	crowdPatches = 30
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

const crowdConfig = "report: {name: " + labReport + "}\ngrace: 10s\nmaxRemovals: 100"

// run measures both sides on the same control plane, a fresh one each time.
func (b crowdBenchmark) run(ctx context.Context, s *session) error {
	var ours, theirs []burst
	beside := min(naiveAgents, s.agents)
	for run := range s.runs {
		s.logf("run %d of %d", run+1, s.runs)
		if err := b.once(ctx, s, beside, &ours, &theirs); err != nil {
			return err
		}
	}
	s.reportBursts(b.name, ours, naiveWhat(beside), theirs)
	return nil
}

func (b crowdBenchmark) once(ctx context.Context, s *session, beside int, ours, theirs *[]burst) (err error) {
	probeSlowdown := noFailureSlowdown
	if b.ownerDies {
		probeSlowdown = labSlower(s.agents)
	}
	c, err := s.gather(ctx, s.agents, probeSlowdown, crowdConfig)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.close()) }()
	s.logf("let the agents settle for %s", crowdSettles)
	if err := pause(ctx, crowdSettles); err != nil {
		return err
	}
	s.logf("%s", b.about)
	one, err := b.surge(ctx, c)
	if err != nil {
		return err
	}
	if !b.configure {
		c.Wait()
	}
	s.logf("done\n%s", c.Report())
	c.Lab.Close()
	s.logf("the same with %d agents that each patch for themselves", beside)
	over := time.Second
	if !b.configure {
		over = b.over(beside)
	}
	other, err := c.naively(ctx, c.log, beside, over, !b.configure)
	*ours, *theirs = append(*ours, one), append(*theirs, other)
	return err
}

// surge has it happen to the agents.
func (b crowdBenchmark) surge(ctx context.Context, c *crowd) (burst, error) {
	living := slices.Clone(c.nodes)
	over := b.over(len(c.nodes))
	var script []lab.Event
	if b.ownerDies {
		owner := ownerOf(c.nodes, reportKey)
		living = slices.DeleteFunc(living, func(node string) bool { return node == owner })
		script = append(script,
			lab.Event{At: over / 2, Do: lab.Kill, Nodes: []string{owner}},
			lab.Event{At: over / 2, Do: lab.Delete, Nodes: []string{owner}})
	}
	if b.configure {
		script = append(script, lab.Event{Do: lab.Configure, Config: c.config + "\nsweepInterval: 6m"})
	} else {
		script = append(script, lab.Event{Do: lab.Stop, Nodes: living, Over: over})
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
		gone := len(c.nodes) - len(living) // a dead agent's key goes later
		if !b.configure {
			return max(0, last.keys-gone)
		}
		old := 0
		for config := range first.configs {
			old += last.configs[config]
		}
		return max(0, old-gone) + max(0, len(living)-last.keys)
	}
	limit := stopLimit
	if b.configure {
		limit = configureLimit
	}
	return c.measureBurst(ctx, c.log, labAgent, c.report, limit, left, func() (time.Time, error) {
		applied := c.Said(appliedMessage)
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
				return c.Said(appliedMessage) >= applied+len(living), nil
			})
		return time.Now(), err
	})
}

// hang has the API server do nothing for a while, from then on.
func (c *crowd) hang(ctx context.Context, from time.Duration) error {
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

// appliedMessage is what an agent logs when it uses a new configuration, reportKey what the agents agree on the
// SweepReport's owner for.
const appliedMessage, reportKey = "configuration applied", "unstale.dev/sweepreports"

func bursts(all []burst, value func(burst) float64) samples {
	var s samples
	for _, b := range all {
		s = append(s, value(b))
	}
	return s
}

// again is how many keys were written more than once, if each of n had to be written.
func (b burst) again(n int) float64 {
	writes := 0
	for _, v := range b.written {
		writes += v.added + v.changed + v.removed
	}
	return float64(max(0, writes-n))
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
	s.add(name+"/again", "keys", bursts(ours, func(b burst) float64 { return b.again(s.agents) }))
	s.within(0)
	compare("settled99%", "s", func(b burst) float64 { return b.nearly.Seconds() })
	compare("settled", "s", func(b burst) float64 { return b.settled.Seconds() })
	compare("patches", "patches", func(b burst) float64 { return float64(b.patches) })
	s.within(crowdPatches)
	compare("refused", "patches", func(b burst) float64 { return float64(b.refused) })
	compare("written", "bytes", burst.bytes)
	if !slices.ContainsFunc(append(slices.Clone(ours), theirs...), func(b burst) bool { return b.memory == 0 }) {
		compare("serverMemory", "bytes", func(b burst) float64 { return float64(b.memory) })
	}
}
