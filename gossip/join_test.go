package gossip

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/unstale/unstale/test/framework"
)

// A node rejoins with a new IP before its failure is detected.
func TestRejoinWithNewAddress(t *testing.T) {
	f := newFixture(t)
	start := func(name string) *testMember {
		cfg := f.newConfig(name)
		// Push/pull and rejoin take minutes in a large cluster, so recovery must not depend on them.
		cfg.Transport = f.newTransport(cfg.BindAddress, func(m *memberlist.Config) {
			setFastTimings(m)
			m.PushPullInterval = time.Hour
		})
		cfg.RejoinInterval = time.Hour
		return f.start(cfg)
	}
	a, b, c := start("a"), start("b"), start("c")
	waitForMembers(t, "a b c", a, b, c)
	old := c.Address()
	c.Close()
	c = start("c")
	if c.Address() == old {
		t.Fatal("the restarted member reused its address")
	}
	for _, other := range []*testMember{a, b} {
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
	f := newFixture(t)
	var members []*testMember
	for _, name := range []string{"n1", "n2", "n3", "n4", "n5"} {
		members = append(members, f.start(f.newConfig(name)))
	}
	waitForMembers(t, "n1 n2 n3 n4 n5", members...)

	// Stop all members without a leave broadcast, and start them again.
	var wg sync.WaitGroup
	restarted := make([]*testMember, len(members))
	for i, a := range members {
		wg.Go(func() {
			a.Close()
			restarted[i] = f.restart(a)
		})
	}
	wg.Wait()
	waitForMembers(t, "n1 n2 n3 n4 n5", restarted...)

	// Every member learns the new incarnation of every other member.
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
	f := newFixture(t)
	var members []*testMember
	for _, name := range []string{"n1", "n2", "n3", "n4", "n5", "n6"} {
		members = append(members, f.start(f.newConfig(name)))
	}
	waitForMembers(t, "n1 n2 n3 n4 n5 n6", members...)
	f.net.partition(members[:4], members[4:])
	waitForMembers(t, "n1 n2 n3 n4", members[:4]...)
	waitForMembers(t, "n5 n6", members[4:]...)
	// Wait until memberlist has reaped the dead members.
	time.Sleep(3 * time.Second)
	f.net.heal()
	waitForMembers(t, "n1 n2 n3 n4 n5 n6", members...)
}

// A single rejoin heals a partition whose sides still list each other as dead.
func TestRejoinAfterPartition(t *testing.T) {
	framework.SkipIfShort(t, "waits for memberlist's timeouts")
	const quiet = time.Second // until gossip about and to dead members stops
	f := newFixture(t)
	start := func(name string, probes bool) *testMember {
		cfg := f.newConfig(name)
		cfg.RejoinInterval = time.Hour
		cfg.Transport = f.newTransport(cfg.BindAddress, func(m *memberlist.Config) {
			setFastTimings(m)
			m.PushPullInterval = time.Hour
			m.GossipToTheDeadTime = quiet / 2
			// A suspicion timeout of 6s, because the test cannot recover from a false failure on a busy machine.
			m.SuspicionMult = 30
			if !probes { // dead members are reaped only by the probe loop
				m.ProbeInterval = time.Hour
			}
		})
		return f.start(cfg)
	}
	a, b, c, d := start("a", true), start("b", false), start("c", true), start("d", false)
	waitForMembers(t, "a b c d", a, b, c, d)
	f.net.partition([]*testMember{a, b}, []*testMember{c, d})
	waitForMembers(t, "a b", a, b)
	waitForMembers(t, "c d", c, d)
	// The update supersedes b's dead state on the other side, so b and d reconnect before a and c.
	b.SetEligible(true)
	eventually(t, func() (bool, string) {
		m, _ := a.Member("b")
		return m.Eligible, "a has not received b's update"
	})
	time.Sleep(quiet)
	f.net.heal()
	f.mu.Lock()
	f.peers = []string{d.Address().String()}
	f.mu.Unlock()
	b.rejoin(t.Context())
	waitForMembers(t, "a b c d", a, b, c, d)
}

// Clusters with different labels stay separate even if their peer lists overlap (alertmanager#2250).
func TestTwoClustersNeverMerge(t *testing.T) {
	f := newFixture(t)
	var left, right []*testMember
	for _, name := range []string{"n1", "n2", "n3"} {
		f.label = "cluster-1"
		left = append(left, f.start(f.newConfig(name)))
		f.label = "cluster-2"
		right = append(right, f.start(f.newConfig("other-"+name)))
	}
	waitForMembers(t, "n1 n2 n3", left...)
	waitForMembers(t, "other-n1 other-n2 other-n3", right...)
	lookups := f.peerLookups.Load()
	eventually(t, func() (bool, string) { return f.peerLookups.Load() > lookups+60, "too few peer lookups" })
	for _, a := range append(left, right...) {
		joined := a.sub.Drain().Joined
		for _, name := range joined {
			if strings.HasPrefix(name, "other-") != strings.HasPrefix(a.config.Name, "other-") {
				t.Errorf("%s joined %s of the other cluster", a.config.Name, name)
			}
		}
	}
}

func TestRejoinProbability(t *testing.T) {
	for members, want := range map[int]float64{0: 1, 1: 1, 3: 1, 6: 0.5, 3000: 0.001} {
		if got := (&Cluster{}).rejoinProbability(members); got != want {
			t.Errorf("%d members: got probability %v, want %v", members, got, want)
		}
	}
}

func TestResolveNewPeers(t *testing.T) {
	known := map[netip.AddrPort]bool{netip.MustParseAddrPort("10.0.0.1:7947"): true}
	noDNS := &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		return nil, errors.New("DNS is disabled in tests")
	}}
	for _, test := range []struct {
		name  string
		peers []string
		want  string
		err   string
	}{
		{"none", nil, "", ""},
		{"known and duplicate peers", []string{"10.0.0.1:7947", "10.0.0.2:7947", "10.0.0.2:7947"}, "10.0.0.2:7947", ""},
		{"known address, another port", []string{"10.0.0.1:7948"}, "10.0.0.1:7948", ""},
		{"IPv4-mapped known address", []string{"[::ffff:10.0.0.1]:7947"}, "", ""},
		{"IPv6", []string{"[fd00::1]:7947"}, "[fd00::1]:7947", ""},
		{"hostname", []string{"localhost:7947"}, "127.0.0.1:7947", ""},
		{"no port", []string{"10.0.0.2", "10.0.0.3:7947"}, "10.0.0.3:7947", `peer "10.0.0.2" is not host:port`},
		{"invalid port", []string{"host:x"}, "", `peer "host:x" is not host:port`},
		{"unresolvable name", []string{"unknown.invalid:7947", "10.0.0.3:7947"}, "10.0.0.3:7947",
			`look up peer "unknown.invalid:7947"`},
	} {
		t.Run(test.name, func(t *testing.T) {
			found, err := resolveNewPeers(t.Context(), noDNS, test.peers, known)
			var texts []string
			for _, a := range found {
				if a.Addr() != netip.IPv6Loopback() { // localhost may also resolve to ::1
					texts = append(texts, a.String())
				}
			}
			slices.Sort(texts)
			if got := strings.Join(texts, " "); got != test.want {
				t.Errorf("got %s, want %s", got, test.want)
			}
			if test.err == "" && err != nil {
				t.Errorf("got %v, want no error", err)
			}
			if test.err != "" && !strings.Contains(fmt.Sprint(err), test.err) {
				t.Errorf("got %v, want an error containing %q", err, test.err)
			}
		})
	}
}
