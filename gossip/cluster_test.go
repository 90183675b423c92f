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

// TestMembershipChanges verifies that metadata changes, departures and joins reach all members, and that a subscriber is
// told about joins and departures. The subtests run in order on one cluster.
func TestMembershipChanges(t *testing.T) {
	f := newFixture(t)
	members := f.startAll("n1", "n2", "n3", "n4", "n5", "n6", "n7")
	n1, n2, n3, n4 := members[0], members[1], members[2], members[3]
	waitForMembers(t, "n1 n2 n3 n4 n5 n6 n7", members...)
	if got := n1.sub.Drain(); len(got.Joined) != len(members) {
		t.Errorf("got joined members %v, want all %d", got.Joined, len(members))
	}

	t.Run("metadata", func(t *testing.T) {
		const generation, rejected = 2, true
		n2.SetEligible(true)
		n2.SetConfig([6]byte{1}, generation, rejected)
		for _, observer := range members {
			eventually(t, func() (bool, string) {
				got, ok := observer.Member("n2")
				updated := got.Eligible && got.ConfigRejected && got.ConfigGeneration == generation
				return ok && updated, fmt.Sprintf("%s sees %+v", observer.config.Name, got)
			})
		}

		// The fields that n2 set at startup are unchanged.
		got, _ := n1.Member("n2")
		if got.Role != RoleAgent || got.Version != "v1.2.3" {
			t.Errorf("got member %+v, want an agent with version v1.2.3", got)
		}
		if want := n2.metadata().Incarnation; got.Incarnation != want {
			t.Errorf("got incarnation %d, want %d", got.Incarnation, want)
		}
		if want := n2.Address(); got.Address != want {
			t.Errorf("got address %s, want %s", got.Address, want)
		}
	})

	t.Run("graceful leave", func(t *testing.T) {
		if err := n3.Leave(10 * time.Second); err != nil {
			t.Error(err)
		}
		if err := <-n3.runErr; err != nil {
			t.Error(err)
		}
		members = withoutMember(members, n3)
		waitForMembers(t, "n1 n2 n4 n5 n6 n7", members...)
		if got := n1.sub.Drain(); !slices.Contains(got.Departed, "n3") {
			t.Errorf("got departed members %v, want n3 among them", got.Departed)
		}
	})

	t.Run("crash", func(t *testing.T) {
		n4.Close()
		members = withoutMember(members, n4)
		waitForMembers(t, "n1 n2 n5 n6 n7", members...)
		if got := n1.sub.Drain(); !slices.Contains(got.Departed, "n4") {
			t.Errorf("got departed members %v, want n4 among them", got.Departed)
		}
	})

	t.Run("rejoin", func(t *testing.T) {
		members = append(members, f.start(f.newConfig("n4")))
		waitForMembers(t, "n1 n2 n4 n5 n6 n7", members...)
		if got := n1.sub.Drain(); !slices.Contains(got.Joined, "n4") {
			t.Errorf("got joined members %v, want n4 among them", got.Joined)
		}
	})

	t.Run("context canceled", func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		n8 := newCluster(t, f.newConfig("n8"))
		runErr := make(chan error, 1)
		go func() { runErr <- n8.Run(ctx) }()
		waitForMembers(t, "n1 n2 n4 n5 n6 n7 n8", members...)

		cancel()
		if err := <-runErr; err != nil {
			t.Error(err)
		}
		waitForMembers(t, "n1 n2 n4 n5 n6 n7", members...)
	})
}

// withoutMember removes one member from members, in place, and returns the shortened slice.
func withoutMember(members []*testMember, removed *testMember) []*testMember {
	return slices.DeleteFunc(members, func(m *testMember) bool { return m == removed })
}

// TestLeaveIsBroadcast verifies that Leave notifies the other members. Probing is disabled, so they have no other way to
// notice the departure.
func TestLeaveIsBroadcast(t *testing.T) {
	f := newFixture(t)
	f.tune = func(m *memberlist.Config) {
		setFastTimings(m)
		m.ProbeInterval = time.Hour
	}
	members := f.startAll("a", "b", "c", "d")
	waitForMembers(t, "a b c d", members...)

	remaining, leaving := members[:3], members[3]
	if err := leaving.Leave(10 * time.Second); err != nil {
		t.Error(err)
	}
	waitForMembers(t, "a b c", remaining...)
}

// TestOneWayLoss verifies that no member is declared dead when a link drops traffic in one direction, because memberlist
// also probes indirectly through the other members.
func TestOneWayLoss(t *testing.T) {
	f := newFixture(t)
	members := f.startAll("a", "b", "c", "d")
	a, b := members[0], members[1]
	waitForMembers(t, "a b c d", members...)

	f.net.blockLink(a, b)
	for _, member := range members {
		member.sub.Drain() // discard the changes from startup
	}

	// Nothing must happen for several probe rounds, so there is no condition to wait for.
	time.Sleep(3 * time.Second)
	waitForMembers(t, "a b c d", members...)
	for _, member := range members {
		if departed := member.sub.Drain().Departed; len(departed) > 0 {
			t.Errorf("%s observed unexpected departures: %v", member.config.Name, departed)
		}
	}
}

// TestNoGoroutineLeak verifies that no goroutine is left after 200 members have joined a hub and then left or crashed.
func TestNoGoroutineLeak(t *testing.T) {
	framework.SkipIfShort(t, "waits for memberlist's timeouts")
	f := newFixture(t)
	hub := f.start(f.newConfig("hub"))

	// Reuse names, because memberlist needs minutes to detect hundreds of distinct failures.
	const names, runsPerName, crashEvery = 20, 10, 5
	var wg sync.WaitGroup
	for i := range names {
		wg.Go(func() {
			for run := range runsPerName {
				cfg := f.newConfig(fmt.Sprintf("n%d", i))
				cfg.BindAddress = hub.config.BindAddress // share one IP
				member := f.startUnlisted(cfg)
				if run%crashEvery == 0 {
					member.Close()
				} else {
					member.Leave(10 * time.Second) // a broadcast timeout is irrelevant here
				}
				if err := <-member.runErr; err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	waitForMembers(t, "hub", hub)

	hub.Close()
	eventually(t, func() (bool, string) {
		leaked := listGossipGoroutines()
		return len(leaked) == 0, strings.Join(leaked, "\n\n")
	})
}

// listGossipGoroutines returns the stack traces of the goroutines that involve memberlist, the transport package, or a
// method of this package.
func listGossipGoroutines() []string {
	buffer := make([]byte, 4<<20)
	const allGoroutines = true
	size := runtime.Stack(buffer, allGoroutines)

	var stacks []string
	for stack := range strings.SplitSeq(string(buffer[:size]), "\n\n") {
		if containsAny(stack, "hashicorp/memberlist.", "gossip.(*", "gossip/transport.") {
			stacks = append(stacks, stack)
		}
	}
	return stacks
}

// TestSlowConsumersDoNotBlockGossip verifies that a member keeps tracking the membership while its subscriber, handler
// and logger are all stalled (metallb#716, antrea#4469).
func TestSlowConsumersDoNotBlockGossip(t *testing.T) {
	f := newFixture(t)
	release := make(chan struct{})
	cfg := f.newConfig("slow")
	cfg.Logger = zap.New(blockingCore{release: release})
	neverRespond := func(Request, func(error)) {}
	slow := f.start(cfg, func(c *Cluster) { c.Handle("test", neverRespond) })
	t.Cleanup(func() { close(release) }) // runs before Close, which waits for queued tasks
	a := f.start(f.newConfig("a"))
	waitForMembers(t, "a slow", a, slow)

	// Block the slow member's task queue, and fill it.
	slow.enqueueTask(func() { <-release })
	for len(slow.tasks) < cap(slow.tasks) {
		slow.enqueueTask(func() {})
	}

	// Requests to the slow member time out, because the handler never responds.
	for range 3 {
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		if err := a.Call(ctx, "slow", "test", ""); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want DeadlineExceeded", err)
		}
		cancel()
	}

	// The slow member still notices b, which joins and leaves repeatedly.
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
	got := slow.sub.Drain()
	if !slices.Equal(got.Departed, []string{"b"}) || !slices.Equal(got.Joined, []string{"a", "b", "slow"}) {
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

// Check passes every entry to Write, which blocks. The exception is the startup message: Run logs that message
// synchronously, so the member would never start.
func (c blockingCore) Check(entry zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if entry.LoggerName == "" && strings.HasPrefix(entry.Message, "gossip is running") {
		return checked
	}
	return checked.AddCore(entry, c)
}

// TestShutdown verifies that Close and Leave can be called in any order, repeatedly and concurrently, and that the member
// is unusable afterward. It also covers a member that is closed before it runs.
func TestShutdown(t *testing.T) {
	f := newFixture(t)
	tests := []struct {
		name string
		stop func(*Cluster)
	}{
		{name: "Close", stop: (*Cluster).Close},
		{
			name: "repeated Leave and Close",
			stop: func(c *Cluster) {
				c.Leave(time.Second)
				c.Close()
				c.Leave(time.Second)
				c.Close()
			},
		},
		{
			name: "Close, then Leave",
			stop: func(c *Cluster) {
				c.Close()
				c.Leave(time.Second)
			},
		},
		{
			name: "concurrent calls",
			stop: func(c *Cluster) {
				var wg sync.WaitGroup
				for range 4 {
					wg.Go(c.Close)
					wg.Go(func() { c.Leave(time.Second) })
				}
				wg.Wait()
			},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			a, b := f.start(f.newConfig("a")), f.start(f.newConfig("b"))
			waitForMembers(t, "a b", a, b)

			test.stop(b.Cluster)
			if err := <-b.runErr; err != nil {
				t.Error(err)
			}
			waitForMembers(t, "a", a)
			checkStopped(t, b.Cluster, "a")
			a.Close() // the next subtest reuses the name
		})
	}

	t.Run("before Run", func(t *testing.T) {
		c := newCluster(t, f.newConfig("c"))
		if err := c.Call(t.Context(), "c", "test", ""); !errors.Is(err, ErrNotRunning) {
			t.Errorf("Call before Run: got %v, want ErrNotRunning", err)
		}
		c.Close()
		if err := c.Run(t.Context()); !errors.Is(err, ErrNotRunning) {
			t.Errorf("Run after Close: got %v, want ErrNotRunning", err)
		}
	})
}

// checkStopped verifies that a stopped member cannot run again or reach a live peer, and that its other methods do not
// panic.
func checkStopped(t *testing.T, c *Cluster, livePeer string) {
	t.Helper()
	if err := c.Run(t.Context()); !errors.Is(err, ErrNotRunning) {
		t.Errorf("second Run: got %v, want ErrNotRunning", err)
	}
	if err := c.Call(t.Context(), livePeer, "test", ""); !errors.Is(err, ErrNotRunning) {
		t.Errorf("Call after shutdown: got %v, want ErrNotRunning", err)
	}
	if c.Ping(t.Context(), livePeer) {
		t.Error("Ping succeeded after shutdown")
	}

	// These must not panic.
	c.SetEligible(true)
	c.Members()
	c.Stats()
}

// TestMetadataChangeDuringSlowLeave verifies that changing metadata during a long Leave does not panic. During a long
// Leave, memberlist drops the local member from the member list. From then on, memberlist panics on any update.
func TestMetadataChangeDuringSlowLeave(t *testing.T) {
	f := newFixture(t)
	cfg := f.newConfig("a")
	cfg.Transport = f.newTransport(cfg.BindAddress, func(m *memberlist.Config) {
		setFastTimings(m)
		m.RetransmitMult = 1_000_000 // the leave broadcast never completes
		m.GossipToTheDeadTime = 0    // the member is dropped right after it leaves
	})
	a, b := f.start(cfg), f.start(f.newConfig("b"))
	waitForMembers(t, "a b", a, b)

	// Once b has seen the departure, a is still inside Leave. Any change of its metadata then must not panic.
	go a.Leave(2 * time.Second)
	waitForMembers(t, "b", b)
	a.SetForbiddenTargets(1)
	a.Close()
}
