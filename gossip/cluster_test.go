package gossip

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/unstale/unstale/test/framework"
)

func TestMembershipChanges(t *testing.T) {
	f := newFixture(t)
	var members []*testMember
	for _, name := range []string{"n1", "n2", "n3", "n4", "n5", "n6", "n7"} {
		members = append(members, f.start(f.newConfig(name)))
	}
	waitForMembers(t, "n1 n2 n3 n4 n5 n6 n7", members...)
	first := members[0]
	if got := first.sub.Drain(); len(got.Joined) != 7 {
		t.Errorf("got joined members %v, want all 7", got.Joined)
	}

	t.Run("metadata", func(t *testing.T) {
		members[1].SetEligible(true)
		members[1].SetConfig([6]byte{1}, 2, true)
		for _, a := range members {
			eventually(t, func() (bool, string) {
				m, ok := a.Member("n2")
				return ok && m.Eligible && m.ConfigRejected && m.ConfigGeneration == 2, fmt.Sprintf("%s sees %+v", a.config.Name, m)
			})
		}
		m, _ := first.Member("n2")
		if m.Role != RoleAgent || m.Version != "v1.2.3" {
			t.Errorf("got member %+v, want an agent with version v1.2.3", m)
		}
		if want := members[1].metadata().Incarnation; m.Incarnation != want {
			t.Errorf("got incarnation %d, want %d", m.Incarnation, want)
		}
		if want := members[1].Address(); m.Address != want {
			t.Errorf("got address %s, want %s", m.Address, want)
		}
	})
	t.Run("graceful leave", func(t *testing.T) {
		if err := members[2].Leave(10 * time.Second); err != nil {
			t.Error(err)
		}
		if err := <-members[2].runErr; err != nil {
			t.Error(err)
		}
		members = slices.Delete(members, 2, 3)
		waitForMembers(t, "n1 n2 n4 n5 n6 n7", members...)
		if got := first.sub.Drain(); !slices.Contains(got.Departed, "n3") {
			t.Errorf("got departed members %v, want n3 among them", got.Departed)
		}
	})
	t.Run("crash", func(t *testing.T) {
		members[2].Close()
		members = slices.Delete(members, 2, 3)
		waitForMembers(t, "n1 n2 n5 n6 n7", members...)
		if got := first.sub.Drain(); !slices.Contains(got.Departed, "n4") {
			t.Errorf("got departed members %v, want n4 among them", got.Departed)
		}
	})
	t.Run("rejoin", func(t *testing.T) {
		members = append(members, f.start(f.newConfig("n4")))
		waitForMembers(t, "n1 n2 n4 n5 n6 n7", members...)
		if got := first.sub.Drain(); !slices.Contains(got.Joined, "n4") {
			t.Errorf("got joined members %v, want n4 among them", got.Joined)
		}
	})
	t.Run("context canceled", func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		c, err := New(f.newConfig("n8"))
		if err != nil {
			t.Fatal(err)
		}
		run := make(chan error, 1)
		go func() { run <- c.Run(ctx) }()
		waitForMembers(t, "n1 n2 n4 n5 n6 n7 n8", members...)
		cancel()
		if err := <-run; err != nil {
			t.Error(err)
		}
		waitForMembers(t, "n1 n2 n4 n5 n6 n7", members...)
	})
}

// Probing is disabled, so only the leave broadcast can remove the member.
func TestLeaveIsBroadcast(t *testing.T) {
	f := newFixture(t)
	var members []*testMember
	for _, name := range []string{"a", "b", "c", "d"} {
		cfg := f.newConfig(name)
		cfg.Transport = f.newTransport(cfg.BindAddress, func(m *memberlist.Config) {
			setFastTimings(m)
			m.ProbeInterval = time.Hour
		})
		members = append(members, f.start(cfg))
	}
	waitForMembers(t, "a b c d", members...)
	if err := members[3].Leave(10 * time.Second); err != nil {
		t.Error(err)
	}
	waitForMembers(t, "a b c", members[:3]...)
}

// Indirect probes keep both members alive when a link drops traffic in one direction.
func TestOneWayLoss(t *testing.T) {
	f := newFixture(t)
	a, b, c, d := f.start(f.newConfig("a")), f.start(f.newConfig("b")), f.start(f.newConfig("c")), f.start(f.newConfig("d"))
	members := []*testMember{a, b, c, d}
	waitForMembers(t, "a b c d", members...)
	f.net.blockLink(a, b)
	for _, x := range members {
		x.sub.Drain()
	}
	// Wait for several probe rounds.
	time.Sleep(3 * time.Second)
	waitForMembers(t, "a b c d", members...)
	for _, x := range members {
		if departed := x.sub.Drain().Departed; len(departed) > 0 {
			t.Errorf("%s observed unexpected departures: %v", x.config.Name, departed)
		}
	}
}

// Starting and stopping 200 members leaks no goroutine.
func TestNoGoroutineLeak(t *testing.T) {
	framework.SkipIfShort(t, "waits for memberlist's timeouts")
	f := newFixture(t)
	hub := f.start(f.newConfig("hub"))
	var wg sync.WaitGroup
	for i := range 20 {
		wg.Go(func() {
			for n := range 10 {
				// Reuse names, because memberlist needs minutes to detect hundreds of distinct failures.
				cfg := f.newConfig(fmt.Sprintf("n%d", i))
				cfg.BindAddress = hub.config.BindAddress // share one IP
				a := f.startUnlisted(cfg)
				if n%5 == 0 {
					a.Close()
				} else {
					a.Leave(10 * time.Second) // a broadcast timeout is irrelevant here
				}
				if err := <-a.runErr; err != nil {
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
	f := newFixture(t)
	release := make(chan struct{})
	cfg := f.newConfig("slow")
	cfg.Logger = zap.New(blockingCore{release})
	slow := f.start(cfg, func(c *Cluster) { c.Handle("test", func(Request, func(error)) {}) })
	t.Cleanup(func() { close(release) }) // runs before Close, which waits for queued tasks
	a := f.start(f.newConfig("a"))
	waitForMembers(t, "a slow", a, slow)

	// Block the slow member's task queue, and fill it.
	slow.enqueueTask(func() { <-release })
	for len(slow.tasks) < cap(slow.tasks) {
		slow.enqueueTask(func() {})
	}

	// Requests to its handler, which never responds, time out.
	for range 3 {
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		if err := a.Call(ctx, "slow", "test", ""); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want DeadlineExceeded", err)
		}
		cancel()
	}

	// It still notices another member that joins and leaves repeatedly.
	for range 3 {
		b := f.start(f.newConfig("b"))
		waitForMembers(t, "a b slow", a, slow)
		if err := b.Leave(10 * time.Second); err != nil {
			t.Error(err)
		}
		waitForMembers(t, "a slow", a, slow)
	}

	// The subscriptions, which were not drained in the meantime, report each name once.
	if departed := a.sub.Drain().Departed; !slices.Equal(departed, []string{"b"}) {
		t.Errorf("got departed members %v, want only b", departed)
	}
	if got := slow.sub.Drain(); !slices.Equal(got.Departed, []string{"b"}) ||
		!slices.Equal(got.Joined, []string{"a", "b", "slow"}) {
		t.Errorf("got changes %+v, want a, b and slow joined, and b departed", got)
	}
	select {
	case <-slow.sub.C:
	default:
		t.Error("the subscription was not signaled")
	}
}

// blockingCore is a zap core whose writes block until release is closed.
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

// Close and Leave can be called in any order, repeatedly and concurrently. Afterwards, Run, Call and Ping fail, and the
// other methods do not panic.
func TestShutdown(t *testing.T) {
	f := newFixture(t)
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
			a, b := f.start(f.newConfig("a")), f.start(f.newConfig("b"))
			waitForMembers(t, "a b", a, b)
			test.stop(b.Cluster)
			if err := <-b.runErr; err != nil {
				t.Error(err)
			}
			waitForMembers(t, "a", a)
			if err := b.Run(t.Context()); !errors.Is(err, ErrNotRunning) {
				t.Errorf("second Run: got %v, want ErrNotRunning", err)
			}
			if err := b.Call(t.Context(), "a", "test", ""); !errors.Is(err, ErrNotRunning) {
				t.Errorf("Call after shutdown: got %v, want ErrNotRunning", err)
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
		c, err := New(f.newConfig("c"))
		if err != nil {
			t.Fatal(err)
		}
		if err := c.Call(t.Context(), "c", "test", ""); !errors.Is(err, ErrNotRunning) {
			t.Errorf("Call before Run: got %v, want ErrNotRunning", err)
		}
		c.Close()
		if err := c.Run(t.Context()); !errors.Is(err, ErrNotRunning) {
			t.Errorf("Run after Close: got %v, want ErrNotRunning", err)
		}
	})
}

// memberlist panics if metadata is updated after it has reaped the local member.
func TestMetadataChangeDuringSlowLeave(t *testing.T) {
	f := newFixture(t)
	cfg := f.newConfig("a")
	cfg.Transport = f.newTransport(cfg.BindAddress, func(m *memberlist.Config) {
		setFastTimings(m)
		// The broadcast never completes, and the member is reaped right after it leaves.
		m.RetransmitMult, m.GossipToTheDeadTime = 1000000, 0
	})
	a, b := f.start(cfg), f.start(f.newConfig("b"))
	waitForMembers(t, "a b", a, b)
	go a.Leave(2 * time.Second)
	waitForMembers(t, "b", b)
	a.SetForbiddenTargets(1) // must not panic
	a.Close()
}
