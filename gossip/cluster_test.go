package gossip

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// TestMembershipChanges verifies that metadata changes, departures and joins reach all members, and that a subscriber is
// told about joins and departures.
func TestMembershipChanges(t *testing.T) {
	withFixture(t, func(t *testing.T, f *fixture) {
		members := f.startAll("n1", "n2", "n3", "n4", "n5", "n6", "n7")
		n1, n2, n3, n4 := members[0], members[1], members[2], members[3]
		waitForMembers(t, "n1 n2 n3 n4 n5 n6 n7", members...)
		if got := n1.sub.Drain(); len(got.Joined) != len(members) {
			t.Errorf("got joined members %v, want all %d", got.Joined, len(members))
		}

		// n2 changes its metadata.
		config := ConfigState{Hash: [6]byte{1}, Generation: 2, Rejected: true, Paused: true}
		n2.SetEligible(true)
		n2.SetConfig(config)
		for _, observer := range members {
			eventually(t, func() (bool, string) {
				got, ok := observer.Member("n2")
				updated := got.Eligible && got.Config == config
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

		// n3 leaves.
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

		// n4 crashes.
		f.net.Kill("n4")
		n4.Close()
		members = withoutMember(members, n4)
		waitForMembers(t, "n1 n2 n5 n6 n7", members...)
		if got := n1.sub.Drain(); !slices.Contains(got.Departed, "n4") {
			t.Errorf("got departed members %v, want n4 among them", got.Departed)
		}

		// n4 returns.
		members = append(members, f.start(f.newConfig("n4")))
		waitForMembers(t, "n1 n2 n4 n5 n6 n7", members...)
		if got := n1.sub.Drain(); !slices.Contains(got.Joined, "n4") {
			t.Errorf("got joined members %v, want n4 among them", got.Joined)
		}

		// n8 joins, and leaves when its context is canceled.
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
	withFixture(t, func(t *testing.T, f *fixture) {
		f.tune = disableProbes
		members := f.startAll("a", "b", "c", "d")
		waitForMembers(t, "a b c d", members...)

		remaining, leaving := members[:3], members[3]
		if err := leaving.Leave(10 * time.Second); err != nil {
			t.Error(err)
		}
		waitForMembers(t, "a b c", remaining...)
	})
}

// TestOneWayLoss verifies that no member is declared dead when a link drops traffic in one direction, because memberlist
// also probes indirectly through the other members.
func TestOneWayLoss(t *testing.T) {
	withFixture(t, func(t *testing.T, f *fixture) {
		members := f.startAll("a", "b", "c", "d")
		a, b := members[0].Address().Addr(), members[1].Address().Addr()
		waitForMembers(t, "a b c d", members...)

		f.setDrop(func(network string, from, to netip.Addr) bool {
			if network == "tcp" && from == b {
				from, to = to, from // a connection needs both directions
			}
			return from == a && to == b
		})
		for _, member := range members {
			member.sub.Drain() // discard the changes from startup
		}

		time.Sleep(time.Minute)
		waitForMembers(t, "a b c d", members...)
		for _, member := range members {
			if departed := member.sub.Drain().Departed; len(departed) > 0 {
				t.Errorf("%s observed unexpected departures: %v", member.config.Name, departed)
			}
		}
	})
}

// TestSlowConsumersDoNotBlockGossip verifies that a member keeps tracking the membership while its subscriber, handler
// and logger are all stalled (metallb#716, antrea#4469).
func TestSlowConsumersDoNotBlockGossip(t *testing.T) {
	withFixture(t, func(t *testing.T, f *fixture) {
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
			if err := a.Call(t.Context(), "slow", "test", ""); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("got %v, want DeadlineExceeded", err)
			}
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
	})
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
			withFixture(t, func(t *testing.T, f *fixture) {
				a, b := f.start(f.newConfig("a")), f.start(f.newConfig("b"))
				waitForMembers(t, "a b", a, b)

				test.stop(b.Cluster)
				if err := <-b.runErr; err != nil {
					t.Error(err)
				}
				waitForMembers(t, "a", a)
				checkStopped(t, b.Cluster, "a")
			})
		})
	}

	t.Run("before Run", func(t *testing.T) {
		c := newCluster(t, newSocketFixture(t).newConfig("c"))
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
	withFixture(t, func(t *testing.T, f *fixture) {
		f.tune = func(m *memberlist.Config) {
			m.RetransmitMult = 1_000_000 // the leave broadcast never completes
			m.GossipToTheDeadTime = 0    // the member is dropped right after it leaves
		}
		a := f.start(f.newConfig("a"))
		f.tune = nil
		b := f.start(f.newConfig("b"))
		waitForMembers(t, "a b", a, b)

		go a.Leave(time.Minute)
		waitForMembers(t, "b", b)
		time.Sleep(10 * time.Second) // a round of probes drops the member
		a.SetConfig(ConfigState{Hash: [6]byte{1}, Generation: 2})
		a.Close()
	})
}
