package gossip

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/unstale/unstale/test/framework"

	"github.com/unstale/unstale/gossip/transport"
)

func TestMembershipChanges(t *testing.T) {
	s := newFixture(t)
	var agents []*agent
	for _, name := range []string{"n1", "n2", "n3", "n4", "n5", "n6", "n7"} {
		agents = append(agents, s.start(s.newConfig(name)))
	}
	waitForMembers(t, "n1 n2 n3 n4 n5 n6 n7", agents...)
	first := agents[0]
	if got := first.sub.Drain(); len(got.Joined) != 7 {
		t.Errorf("joined: %v", got.Joined)
	}

	t.Run("metadata", func(t *testing.T) {
		agents[1].SetEligible(true)
		agents[1].SetConfig([6]byte{1}, 2, true)
		for _, a := range agents {
			eventually(t, func() (bool, string) {
				m, ok := a.Member("n2")
				return ok && m.Eligible && m.ConfigRejected && m.ConfigGeneration == 2, fmt.Sprintf("%s sees %+v", a.config.Name, m)
			})
		}
		m, _ := first.Member("n2")
		if m.Role != RoleAgent || m.Version != "v1.2.3" || m.Incarnation != agents[1].metadata().Incarnation ||
			m.Address != agents[1].Address() {
			t.Errorf("unexpected member: %+v", m)
		}
	})
	t.Run("graceful leave", func(t *testing.T) {
		if err := agents[2].Leave(10 * time.Second); err != nil {
			t.Error(err)
		}
		if err := <-agents[2].run; err != nil {
			t.Error(err)
		}
		agents = slices.Delete(agents, 2, 3)
		waitForMembers(t, "n1 n2 n4 n5 n6 n7", agents...)
		if got := first.sub.Drain(); !slices.Contains(got.Departed, "n3") {
			t.Errorf("departed: %v", got.Departed)
		}
	})
	t.Run("crash", func(t *testing.T) {
		agents[2].Close()
		agents = slices.Delete(agents, 2, 3)
		waitForMembers(t, "n1 n2 n5 n6 n7", agents...)
		if got := first.sub.Drain(); !slices.Contains(got.Departed, "n4") {
			t.Errorf("departed: %v", got.Departed)
		}
	})
	t.Run("rejoin", func(t *testing.T) {
		agents = append(agents, s.start(s.newConfig("n4")))
		waitForMembers(t, "n1 n2 n4 n5 n6 n7", agents...)
		if got := first.sub.Drain(); !slices.Contains(got.Joined, "n4") {
			t.Errorf("joined: %v", got.Joined)
		}
	})
	t.Run("context canceled", func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		c, err := New(s.newConfig("n8"))
		if err != nil {
			t.Fatal(err)
		}
		run := make(chan error, 1)
		go func() { run <- c.Run(ctx) }()
		waitForMembers(t, "n1 n2 n4 n5 n6 n7 n8", agents...)
		cancel()
		if err := <-run; err != nil {
			t.Error(err)
		}
		waitForMembers(t, "n1 n2 n4 n5 n6 n7", agents...)
	})
}

// Probing is disabled, so only the leave broadcast can remove the member.
func TestLeaveIsBroadcast(t *testing.T) {
	s := newFixture(t)
	var agents []*agent
	for _, name := range []string{"a", "b", "c", "d"} {
		cfg := s.newConfig(name)
		cfg.Transport = s.newTransport(cfg.BindAddress, func(m *memberlist.Config) {
			setFastTimings(m)
			m.ProbeInterval = time.Hour
		})
		agents = append(agents, s.start(cfg))
	}
	waitForMembers(t, "a b c d", agents...)
	if err := agents[3].Leave(10 * time.Second); err != nil {
		t.Error(err)
	}
	waitForMembers(t, "a b c", agents[:3]...)
}

// A node rejoins with a new IP before its failure is detected.
func TestRejoinWithNewAddress(t *testing.T) {
	s := newFixture(t)
	start := func(name string) *agent {
		cfg := s.newConfig(name)
		// Push/pull and rejoin take minutes in a large cluster, so recovery must not depend on them.
		cfg.Transport = s.newTransport(cfg.BindAddress, func(m *memberlist.Config) {
			setFastTimings(m)
			m.PushPullInterval = time.Hour
		})
		cfg.RejoinInterval = time.Hour
		return s.start(cfg)
	}
	a, b, c := start("a"), start("b"), start("c")
	waitForMembers(t, "a b c", a, b, c)
	old := c.Address()
	c.Close()
	c = start("c")
	if c.Address() == old {
		t.Fatal("the restarted member reused its address")
	}
	for _, other := range []*agent{a, b} {
		eventually(t, func() (bool, string) {
			m, _ := other.Member("c")
			return m.Address == c.Address(), fmt.Sprintf("%s sees c at %s, it is at %s", other.config.Name, m.Address,
				c.Address())
		})
	}
	waitForMembers(t, "a b c", a, b, c)
}

// Regression test for memberlist#311: members stayed dead after a simultaneous restart.
func TestAllRestartAtOnce(t *testing.T) {
	s := newFixture(t)
	var agents []*agent
	for _, name := range []string{"n1", "n2", "n3", "n4", "n5"} {
		agents = append(agents, s.start(s.newConfig(name)))
	}
	waitForMembers(t, "n1 n2 n3 n4 n5", agents...)
	var wg sync.WaitGroup
	restarted := make([]*agent, len(agents))
	for i, a := range agents {
		wg.Go(func() {
			a.Close()
			restarted[i] = s.restart(a)
		})
	}
	wg.Wait()
	waitForMembers(t, "n1 n2 n3 n4 n5", restarted...)
	for _, a := range restarted {
		for _, b := range restarted {
			eventually(t, func() (bool, string) {
				m, _ := a.Member(b.config.Name)
				return m.Incarnation == b.metadata().Incarnation, a.config.Name + " still lists the previous incarnation of " +
					b.config.Name
			})
		}
	}
}

// Members rejoin after a partition, even if memberlist has reaped the other side (metallb#589, memberlist#222,
// mimir#16254).
func TestPartition(t *testing.T) {
	framework.SkipIfShort(t, "waits for memberlist's timeouts")
	s := newFixture(t)
	var agents []*agent
	for _, name := range []string{"n1", "n2", "n3", "n4", "n5", "n6"} {
		agents = append(agents, s.start(s.newConfig(name)))
	}
	waitForMembers(t, "n1 n2 n3 n4 n5 n6", agents...)
	s.net.partition(agents[:4], agents[4:])
	waitForMembers(t, "n1 n2 n3 n4", agents[:4]...)
	waitForMembers(t, "n5 n6", agents[4:]...)
	// Wait until memberlist has reaped the dead members.
	tick := time.NewTimer(3 * time.Second)
	<-tick.C
	s.net.heal()
	waitForMembers(t, "n1 n2 n3 n4 n5 n6", agents...)
}

// A single rejoin heals a partition whose sides still list each other as dead.
func TestRejoinAfterPartition(t *testing.T) {
	framework.SkipIfShort(t, "waits for memberlist's timeouts")
	const quiet = time.Second // until gossip about and to dead members stops
	s := newFixture(t)
	start := func(name string, probes bool) *agent {
		cfg := s.newConfig(name)
		cfg.RejoinInterval = time.Hour
		cfg.Transport = s.newTransport(cfg.BindAddress, func(m *memberlist.Config) {
			setFastTimings(m)
			m.PushPullInterval = time.Hour
			m.GossipToTheDeadTime = quiet / 2
			// 6 s. This test could not recover from a false failure on a busy machine.
			m.SuspicionMult = 30
			if !probes { // dead members are reaped only by the probe loop
				m.ProbeInterval = time.Hour
			}
		})
		return s.start(cfg)
	}
	a, b, c, d := start("a", true), start("b", false), start("c", true), start("d", false)
	waitForMembers(t, "a b c d", a, b, c, d)
	s.net.partition([]*agent{a, b}, []*agent{c, d})
	waitForMembers(t, "a b", a, b)
	waitForMembers(t, "c d", c, d)
	// The update supersedes b's dead state on the other side, so b and d reconnect before a and c.
	b.SetEligible(true)
	eventually(t, func() (bool, string) {
		m, _ := a.Member("b")
		return m.Eligible, "a has not received b's update"
	})
	tick := time.NewTimer(quiet)
	<-tick.C
	s.net.heal()
	s.mu.Lock()
	s.peers = []string{d.Address().String()}
	s.mu.Unlock()
	b.rejoin(t.Context())
	waitForMembers(t, "a b c d", a, b, c, d)
}

// Indirect probes keep both members alive when a link drops traffic in one direction.
func TestOneWayLoss(t *testing.T) {
	s := newFixture(t)
	a, b, c, d := s.start(s.newConfig("a")), s.start(s.newConfig("b")), s.start(s.newConfig("c")), s.start(s.newConfig("d"))
	agents := []*agent{a, b, c, d}
	waitForMembers(t, "a b c d", agents...)
	s.net.blockLink(a, b)
	for _, x := range agents {
		x.sub.Drain()
	}
	// Wait for several probe rounds.
	tick := time.NewTimer(3 * time.Second)
	<-tick.C
	waitForMembers(t, "a b c d", agents...)
	for _, x := range agents {
		if departed := x.sub.Drain().Departed; len(departed) > 0 {
			t.Errorf("%s observed unexpected departures: %v", x.config.Name, departed)
		}
	}
}

func TestUDPBlocked(t *testing.T) {
	s := newFixture(t)
	s.net.blockProtocols(true, false)
	a, b := s.start(s.newConfig("a")), s.start(s.newConfig("b"))
	waitForMembers(t, "a b", a, b)
	if peer := a.waitForProblem(UDPBlocked).ContextMap()["peer"]; peer != "b" {
		t.Errorf("peer %v", peer)
	}
	if !a.Ping(t.Context(), "b") {
		t.Error("no ping over TCP")
	}
	waitForMembers(t, "a b", a, b)
}

func TestTCPBlocked(t *testing.T) {
	s := newFixtureWithoutProbes(t)
	a, b := s.start(s.newConfig("a")), s.start(s.newConfig("b"))
	waitForMembers(t, "a b", a, b)
	s.net.blockProtocols(false, true)
	if peer := a.waitForProblem(TCPBlocked).ContextMap()["peer"]; peer != "b" {
		t.Errorf("peer %v", peer)
	}
	if !a.Ping(t.Context(), "b") {
		t.Error("no ping over UDP")
	}
	c := s.start(s.newConfig("c"))
	if entry := c.waitForProblem(JoinFailed); !strings.Contains(fmt.Sprint(entry.ContextMap()["error"]),
		"no response over TCP") {
		t.Error(entry.ContextMap())
	}
}

func TestNameConflict(t *testing.T) {
	s := newFixtureWithoutProbes(t)
	a := s.start(s.newConfig("a"))
	twin := s.start(s.newConfig("twin"))
	waitForMembers(t, "a twin", a, twin)
	other := s.start(s.newConfig("twin"))
	entry := a.waitForProblem(NameConflict).ContextMap()
	if entry["peer"] != "twin" || entry["address"] != twin.Address().String() ||
		entry["otherAddress"] != other.Address().String() {
		t.Error(entry)
	}
	other.waitForProblem(NameConflict)
}

func TestPortInUse(t *testing.T) {
	s := newFixture(t)
	a := s.start(s.newConfig("a"))
	for _, network := range []string{"tcp", "udp"} {
		cfg := s.newConfig("b")
		if network == "tcp" {
			cfg.BindAddress, cfg.Port = a.config.BindAddress, int(a.Address().Port())
		} else {
			taken, err := net.ListenPacket("udp", cfg.BindAddress+":0")
			if err != nil {
				t.Fatal(err)
			}
			defer taken.Close()
			cfg.Port = taken.LocalAddr().(*net.UDPAddr).Port
		}
		c, err := New(cfg)
		if err != nil {
			t.Fatal(err)
		}
		err = c.Run(t.Context())
		want := fmt.Sprintf("gossip cannot listen on %s:%d: the port is in use", cfg.BindAddress, cfg.Port)
		if err == nil || !strings.HasPrefix(err.Error(), want) || !strings.Contains(err.Error(), "set gossip.port") {
			t.Errorf("%s: %v", network, err)
		}
		c.Close()
	}
	cfg := s.newConfig("c")
	cfg.BindAddress = "192.0.2.1"
	c, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Run(t.Context()); err == nil || !strings.Contains(err.Error(), "set gossip.bindAddress") {
		t.Error(err)
	}
}

func TestWrongKey(t *testing.T) {
	one, two := GenerateKey(), GenerateKey()
	for _, test := range []struct {
		name string
		a, b func(*fixture, string) Config
	}{
		{"two keys", func(s *fixture, n string) Config {
			return s.newConfigWithKeys(n, one)
		}, func(s *fixture, n string) Config { return s.newConfigWithKeys(n, two) }},
		{"joining member has no key", func(s *fixture, n string) Config { return s.newConfigWithKeys(n, one) }, (*fixture).newConfig},
		{"only joining member has a key", (*fixture).newConfig, func(s *fixture, n string) Config { return s.newConfigWithKeys(n, two) }},
	} {
		t.Run(test.name, func(t *testing.T) {
			s := newFixture(t)
			a := s.start(test.a(s, "a"))
			b := s.start(test.b(s, "b"))
			if peer := fmt.Sprint(a.waitForProblem(KeyMismatch).ContextMap()["peer"]); !strings.HasPrefix(peer, "127.") {
				t.Errorf("peer %v", peer)
			}
			entry := b.waitForProblem(JoinFailed).ContextMap()
			if text := fmt.Sprint(entry["error"]); !strings.Contains(text, a.Address().String()) ||
				!strings.Contains(text, "encryption key mismatch") {
				t.Error(entry)
			}
			waitForMembers(t, "a", a)
			waitForMembers(t, "b", b)
		})
	}
	t.Run("key changed at runtime", func(t *testing.T) {
		s := newFixture(t)
		a, b := s.start(s.newConfigWithKeys("a", one)), s.start(s.newConfigWithKeys("b", one))
		waitForMembers(t, "a b", a, b)
		writeKeys(t, b.config.KeyFile, two)
		eventually(t, func() (bool, string) {
			for _, entry := range a.logs.FilterField(zap.String("problem", string(KeyMismatch))).All() {
				if entry.ContextMap()["peer"] == b.Address().String() {
					return true, ""
				}
			}
			return false, "no warning with b's address"
		})
	})
}

func TestWrongLabel(t *testing.T) {
	s := newFixture(t)
	a := s.start(s.newConfig("a"))
	cfg := s.newConfig("b")
	cfg.Label = "cluster-2"
	b := s.start(cfg)
	if peer := fmt.Sprint(a.waitForProblem(ClusterMismatch).ContextMap()["peer"]); !strings.HasPrefix(peer, "127.") {
		t.Errorf("peer %v", peer)
	}
	if text := fmt.Sprint(b.waitForProblem(JoinFailed).ContextMap()["error"]); !strings.Contains(text, "label mismatch") {
		t.Error(text)
	}
}

// Clusters with different labels stay separate even if their peer lists overlap (alertmanager#2250).
func TestTwoClustersNeverMerge(t *testing.T) {
	s := newFixture(t)
	var left, right []*agent
	for _, name := range []string{"n1", "n2", "n3"} {
		s.label = "cluster-1"
		left = append(left, s.start(s.newConfig(name)))
		s.label = "cluster-2"
		right = append(right, s.start(s.newConfig("other-"+name)))
	}
	waitForMembers(t, "n1 n2 n3", left...)
	waitForMembers(t, "other-n1 other-n2 other-n3", right...)
	lookups := s.peerLookups.Load()
	eventually(t, func() (bool, string) { return s.peerLookups.Load() > lookups+60, "too few peer lookups" })
	for _, a := range append(left, right...) {
		joined := a.sub.Drain().Joined
		for _, name := range joined {
			if strings.HasPrefix(name, "other-") != strings.HasPrefix(a.config.Name, "other-") {
				t.Errorf("%s joined %s of the other cluster", a.config.Name, name)
			}
		}
	}
}

func TestKeyRotation(t *testing.T) {
	s := newFixture(t)
	old, next := GenerateKey(), GenerateKey()
	var agents []*agent
	for _, name := range []string{"n1", "n2", "n3", "n4"} {
		agents = append(agents, s.start(s.newConfigWithKeys(name, old), func(c *Cluster) { c.Handle("test", respondOK) }))
	}
	waitForMembers(t, "n1 n2 n3 n4", agents...)
	for _, a := range agents {
		a.sub.Drain()
	}
	// Send requests between all members throughout the rotation.
	ctx, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	var sent atomic.Int64
	for i, a := range agents {
		wg.Go(func() {
			for n := i; ctx.Err() == nil; n++ {
				to := agents[n%len(agents)].config.Name
				if err := a.Call(context.WithoutCancel(ctx), to, "test", ""); err != nil {
					t.Error(err)
				}
				sent.Add(1)
			}
		})
	}
	for _, step := range [][]string{{old, next}, {next, old}, {next}} {
		keys, err := ParseKeys([]byte(strings.Join(step, "\n")))
		if err != nil {
			t.Fatal(err)
		}
		for _, a := range agents { // rolling update
			before := sent.Load()
			writeKeys(t, a.config.KeyFile, step...)
			for _, other := range agents {
				eventually(t, func() (bool, string) {
					m, _ := other.Member(a.config.Name)
					return m.KeySet == keys.Hash() && sent.Load() > before+20, "no new key set of " + a.config.Name
				})
			}
		}
	}
	// The retired key no longer decrypts.
	keys, err := ParseKeys([]byte(old))
	if err != nil {
		t.Fatal(err)
	}
	retired := transport.NewCipher(s.label, keys.list)
	for _, a := range agents {
		if _, err := a.cipher.Open(transport.KindPacket, retired.Seal(transport.KindPacket, []byte("text"))); !errors.Is(err, transport.ErrWrongKey) {
			t.Errorf("%s: %v", a.config.Name, err)
		}
	}
	t.Run("invalid key file", func(t *testing.T) {
		a := agents[0]
		writeKeys(t, a.config.KeyFile, "not a key")
		eventually(t, func() (bool, string) {
			warnings := a.logs.FilterMessage("failed to reload gossip keys; keeping the previous keys").All()
			return len(warnings) == 1 && strings.Contains(a.Stats().KeyError, "line 1: 9 characters"), "not reported"
		})
		os.Remove(a.config.KeyFile)
		eventually(t, func() (bool, string) {
			return errors.Is(parseNotExist(a.Stats().KeyError), os.ErrNotExist), a.Stats().KeyError
		})
		writeKeys(t, a.config.KeyFile, next)
		eventually(t, func() (bool, string) { return a.Stats().KeyError == "", a.Stats().KeyError })
	})
	stop()
	wg.Wait()
	for _, a := range agents {
		if n := a.Stats().Problems[KeyMismatch]; n > 0 {
			t.Errorf("%s failed to decrypt %d messages", a.config.Name, n)
		}
		if departed := a.sub.Drain().Departed; len(departed) > 0 {
			t.Errorf("%s observed unexpected departures: %v", a.config.Name, departed)
		}
	}
}

func parseNotExist(text string) error {
	if strings.Contains(text, "no such file") {
		return os.ErrNotExist
	}
	return nil
}

// Starting and stopping 200 members leaks no goroutine.
func TestNoGoroutineLeak(t *testing.T) {
	framework.SkipIfShort(t, "waits for memberlist's timeouts")
	s := newFixture(t)
	hub := s.start(s.newConfig("hub"))
	var wg sync.WaitGroup
	for i := range 20 {
		wg.Go(func() {
			for n := range 10 {
				// Reuse names, because memberlist needs minutes to detect hundreds of distinct failures.
				cfg := s.newConfig(fmt.Sprintf("n%d", i))
				cfg.BindAddress = hub.config.BindAddress // share one IP
				a := s.startUnlisted(cfg)
				if n%5 == 0 {
					a.Close()
				} else {
					a.Leave(10 * time.Second) // a broadcast timeout is irrelevant here
				}
				if err := <-a.run; err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	waitForMembers(t, "hub", hub)
	hub.Close()
	eventually(t, func() (bool, string) {
		stacks := make([]byte, 4<<20)
		var left []string
		for _, stack := range strings.Split(string(stacks[:runtime.Stack(stacks, true)]), "\n\n") {
			if strings.Contains(stack, "hashicorp/memberlist.") || strings.Contains(stack, "gossip.(*") ||
				strings.Contains(stack, "gossip/transport.") {
				left = append(left, stack)
			}
		}
		return len(left) == 0, strings.Join(left, "\n\n")
	})
}

// A stalled subscriber, handler or logger does not block gossip (metallb#716, antrea#4469).
func TestSlowConsumersDoNotBlockGossip(t *testing.T) {
	s := newFixture(t)
	release := make(chan struct{})
	cfg := s.newConfig("slow")
	cfg.Logger = zap.New(blockingCore{release})
	slow := s.start(cfg, func(c *Cluster) { c.Handle("test", func(Request, func(error)) {}) })
	t.Cleanup(func() { close(release) }) // runs before Close, which waits for queued tasks
	a := s.start(s.newConfig("a"))
	waitForMembers(t, "a slow", a, slow)
	slow.enqueueTask(func() { <-release })
	for len(slow.tasks) < cap(slow.tasks) {
		slow.enqueueTask(func() {})
	}
	for range 3 {
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		if err := a.Call(ctx, "slow", "test", ""); !errors.Is(err, context.DeadlineExceeded) {
			t.Error(err)
		}
		cancel()
	}
	for range 3 {
		b := s.start(s.newConfig("b"))
		waitForMembers(t, "a b slow", a, slow)
		if err := b.Leave(10 * time.Second); err != nil {
			t.Error(err)
		}
		waitForMembers(t, "a slow", a, slow)
	}
	if departed := a.sub.Drain().Departed; !slices.Equal(departed, []string{"b"}) {
		t.Errorf("departed: %v", departed)
	}
	if got := slow.sub.Drain(); !slices.Equal(got.Departed, []string{"b"}) ||
		!slices.Equal(got.Joined, []string{"a", "b", "slow"}) {
		t.Errorf("unexpected result: %+v", got)
	}
	select {
	case <-slow.sub.C:
	default:
		t.Error("no signal")
	}
}

type blockingCore struct{ release <-chan struct{} }

func (c blockingCore) Enabled(zapcore.Level) bool        { return true }
func (c blockingCore) With([]zapcore.Field) zapcore.Core { return c }
func (c blockingCore) Sync() error                       { return nil }
func (c blockingCore) Write(zapcore.Entry, []zapcore.Field) error {
	<-c.release
	return nil
}
func (c blockingCore) Check(e zapcore.Entry, ce *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if e.LoggerName == "" && strings.HasPrefix(e.Message, "gossip is running") {
		return ce // logged synchronously at startup
	}
	return ce.AddCore(e, c)
}

func TestShutdown(t *testing.T) {
	s := newFixture(t)
	for _, test := range []struct {
		name string
		stop func(*Cluster)
	}{
		{"Close", func(c *Cluster) { c.Close() }},
		{"repeated Leave and Close", func(c *Cluster) {
			c.Leave(time.Second)
			c.Close()
			c.Leave(time.Second)
			c.Close()
		}},
		{"Close, then Leave", func(c *Cluster) { c.Close(); c.Leave(time.Second) }},
		{"concurrent calls", func(c *Cluster) {
			var wg sync.WaitGroup
			for i := range 8 {
				wg.Go(func() {
					if i%2 == 0 {
						c.Close()
					} else {
						c.Leave(time.Second)
					}
				})
			}
			wg.Wait()
		}},
	} {
		t.Run(test.name, func(t *testing.T) {
			a, b := s.start(s.newConfig("a")), s.start(s.newConfig("b"))
			waitForMembers(t, "a b", a, b)
			test.stop(b.Cluster)
			if err := <-b.run; err != nil {
				t.Error(err)
			}
			waitForMembers(t, "a", a)
			if err := b.Run(t.Context()); !errors.Is(err, ErrNotRunning) {
				t.Errorf("run again: %v", err)
			}
			if err := b.Call(t.Context(), "a", "test", ""); !errors.Is(err, ErrNotRunning) {
				t.Errorf("request after shutdown: %v", err)
			}
			if b.Ping(t.Context(), "a") {
				t.Error("Ping succeeded after shutdown")
			}
			b.SetEligible(true)
			b.Members()
			b.Stats()
			a.Close()
		})
	}
	t.Run("before Run", func(t *testing.T) {
		c, err := New(s.newConfig("c"))
		if err != nil {
			t.Fatal(err)
		}
		if err := c.Call(t.Context(), "c", "test", ""); !errors.Is(err, ErrNotRunning) {
			t.Error(err)
		}
		c.Close()
		if err := c.Run(t.Context()); !errors.Is(err, ErrNotRunning) {
			t.Error(err)
		}
	})
}

func TestPing(t *testing.T) {
	s := newFixture(t)
	a, b, c := s.start(s.newConfig("a")), s.start(s.newConfig("b")), s.start(s.newConfig("c"))
	waitForMembers(t, "a b c", a, b, c)
	if !a.Ping(t.Context(), "b") || !a.Ping(t.Context(), "a") {
		t.Error("Ping failed for a live member")
	}
	if a.Ping(t.Context(), "unknown") {
		t.Error("Ping succeeded for an unknown member")
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if a.Ping(ctx, "b") {
		t.Error("Ping succeeded with a canceled context")
	}
	b.Close()
	if a.Ping(t.Context(), "b") {
		t.Error("Ping succeeded for a crashed member")
	}
	waitForMembers(t, "a c", a, c)
	if a.Ping(t.Context(), "b") {
		t.Error("Ping succeeded for a departed member")
	}
	// Another member reuses b's address.
	cfg := s.newConfig("d")
	cfg.BindAddress, cfg.Port = b.config.BindAddress, int(b.Address().Port())
	d := s.start(cfg)
	waitForMembers(t, "a c d", a, c, d)
	if a.Ping(t.Context(), "b") {
		t.Error("Ping succeeded for a reused address")
	}
	// A live member that was declared dead still responds.
	s.mu.Lock()
	s.peers = nil // prevent rejoins
	s.mu.Unlock()
	s.net.partition([]*agent{a, d}, []*agent{c})
	waitForMembers(t, "a d", a, d)
	s.net.heal()
	eventually(t, func() (bool, string) { return a.Ping(t.Context(), "c"), "c does not respond" })
}

func TestConfig(t *testing.T) {
	good := newFixture(t).newConfig("a")
	for _, test := range []struct {
		name   string
		change func(*Config)
		want   string
	}{
		{"good", func(*Config) {}, ""},
		{"no name", func(c *Config) { c.Name = "" }, "member name"},
		{"label is required", func(c *Config) { c.Label = "" }, "label is required"},
		{"role is required", func(c *Config) { c.Role = 0 }, "role is required"},
		{"hostname as bind address", func(c *Config) {
			c.BindAddress = "localhost"
		}, `bindAddress: "localhost" is not an IP address`},
		{"unspecified address", func(c *Config) { c.BindAddress = "0.0.0.0" }, "peers cannot reach 0.0.0.0"},
		{"invalid port", func(c *Config) { c.Port = 65536 }, "65536 is not a valid port"},
		{"no key", func(c *Config) { c.Insecure = false }, "unstale keygen"},
		{"no key file", func(c *Config) {
			c.KeyFile = "/nonexistent/keys"
		}, "read the gossip keys: open /nonexistent/keys"},
		{"multiple errors", func(c *Config) { c.Name, c.Role = "", 0 }, "role is required"},
	} {
		t.Run(test.name, func(t *testing.T) {
			cfg := good
			test.change(&cfg)
			_, err := New(cfg)
			if test.want == "" && err != nil || test.want != "" &&
				(err == nil || !strings.Contains(err.Error(), test.want)) {
				t.Errorf("got %v, want %q", err, test.want)
			}
		})
	}
}

func TestRejoinProbability(t *testing.T) {
	for members, want := range map[int]float64{0: 1, 1: 1, 3: 1, 6: 0.5, 3000: 0.001} {
		if got := (&Cluster{}).rejoinProbability(members); got != want {
			t.Errorf("%d members: %v, want %v", members, got, want)
		}
	}
}

func TestMetadataChangeDuringSlowLeave(t *testing.T) {
	s := newFixture(t)
	cfg := s.newConfig("a")
	cfg.Transport = s.newTransport(cfg.BindAddress, func(m *memberlist.Config) {
		setFastTimings(m)
		// The broadcast never completes, and the member is reaped right after it leaves.
		m.RetransmitMult, m.GossipToTheDeadTime = 1000000, 0
	})
	a, b := s.start(cfg), s.start(s.newConfig("b"))
	waitForMembers(t, "a b", a, b)
	go a.Leave(2 * time.Second)
	waitForMembers(t, "b", b)
	a.SetForbiddenTargets(1) // must not panic
	a.Close()
}
