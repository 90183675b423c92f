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
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
)

// manualRejoin is a context key that marks a rejoin as the test's own.
type manualRejoin struct{}

// startWithoutRejoins starts a member that finds peers only in its first join attempt, and in a manualRejoin.
func (f *fixture) startWithoutRejoins(name string) *testMember {
	var started atomic.Bool
	cfg := f.newConfig(name)
	cfg.Peers = func(ctx context.Context) ([]string, error) {
		if started.Swap(true) && ctx.Value(manualRejoin{}) == nil {
			return nil, nil
		}
		return f.listPeers(ctx)
	}
	return f.start(cfg)
}

// TestRejoinWithNewAddress verifies that the other members learn the new IP of a node that crashes and returns before its
// failure is detected.
func TestRejoinWithNewAddress(t *testing.T) {
	withFixture(t, func(t *testing.T, f *fixture) {
		// Push/pull and rejoin take minutes in a large cluster, so recovery must not depend on them.
		f.tune = func(m *memberlist.Config) { m.PushPullInterval = time.Hour }
		start := f.startWithoutRejoins
		a, b, c := start("a"), start("b"), start("c")
		waitForMembers(t, "a b c", a, b, c)

		oldAddress := c.Address()
		c.Close()
		c = start("c")
		newAddress := c.Address()
		if newAddress == oldAddress {
			t.Fatal("the restarted member reused its address")
		}

		for _, observer := range []*testMember{a, b} {
			eventually(t, func() (bool, string) {
				got, _ := observer.Member("c")
				return got.Address == newAddress, fmt.Sprintf("%s sees c at %s, want %s", observer.config.Name, got.Address, newAddress)
			})
		}
		waitForMembers(t, "a b c", a, b, c)
	})
}

// TestAllRestartAtOnce verifies that the cluster forms again after all members crash and restart at the same time. In
// memberlist#311, they stayed dead.
func TestAllRestartAtOnce(t *testing.T) {
	withFixture(t, func(t *testing.T, f *fixture) {
		members := f.startAll("n1", "n2", "n3", "n4", "n5")
		waitForMembers(t, "n1 n2 n3 n4 n5", members...)

		// Stop all members without a leave broadcast, and start them again.
		var wg sync.WaitGroup
		restarted := make([]*testMember, len(members))
		for i, member := range members {
			wg.Go(func() {
				member.Close()
				cfg := f.newConfig(member.config.Name)
				cfg.BindAddress = member.config.BindAddress
				restarted[i] = f.start(cfg)
			})
		}
		wg.Wait()
		waitForMembers(t, "n1 n2 n3 n4 n5", restarted...)

		// The names alone could be left over from before the crash. An incarnation identifies a process, so each member
		// must also list the new incarnation of every other member.
		for _, observer := range restarted {
			for _, member := range restarted {
				name := member.config.Name
				want := member.metadata().Incarnation
				eventually(t, func() (bool, string) {
					got, _ := observer.Member(name)
					return got.Incarnation == want, observer.config.Name + " still lists the previous incarnation of " + name
				})
			}
		}
	})
}

// TestPartition verifies that members rejoin after a partition, even if it lasted so long that memberlist has forgotten
// the other side (metallb#589, memberlist#222, mimir#16254).
func TestPartition(t *testing.T) {
	withFixture(t, func(t *testing.T, f *fixture) {
		members := f.startAll("n1", "n2", "n3", "n4", "n5", "n6")
		waitForMembers(t, "n1 n2 n3 n4 n5 n6", members...)

		majority, minority := members[:4], members[4:]
		f.net.Partition("n5", "n6")
		waitForMembers(t, "n1 n2 n3 n4", majority...)
		waitForMembers(t, "n5 n6", minority...)

		time.Sleep(2 * time.Minute) // memberlist forgets dead members after 30 seconds
		f.net.Heal()
		waitForMembers(t, "n1 n2 n3 n4 n5 n6", members...)
	})
}

// TestRejoinAfterPartition verifies that a single call to rejoin heals a partition whose sides still list each other as
// dead. Periodic rejoins and push/pulls are disabled, so nothing else can heal it.
func TestRejoinAfterPartition(t *testing.T) {
	withFixture(t, func(t *testing.T, f *fixture) {
		start := func(name string, probeInterval time.Duration) *testMember {
			f.tune = func(m *memberlist.Config) {
				m.PushPullInterval = time.Hour
				m.ProbeInterval = probeInterval
			}
			return f.startWithoutRejoins(name)
		}
		// Only the probe loop forgets dead members, so b and d keep listing them as dead.
		a, b := start("a", time.Second), start("b", time.Hour)
		c, d := start("c", time.Second), start("d", time.Hour)
		waitForMembers(t, "a b c d", a, b, c, d)

		// On each side, one member detects the failures and tells the other.
		f.net.Partition("c", "d")
		waitForMembers(t, "a b", a, b)
		waitForMembers(t, "c d", c, d)

		// Make the sides reconnect unevenly. Update b's metadata, so that b's state is newer than the record of b's death
		// on c and d. Those two then accept b at the first contact. They accept a only after a announces that it is alive.
		b.SetEligible(true)
		eventually(t, func() (bool, string) {
			got, _ := a.Member("b")
			return got.Eligible, "a has not received b's update"
		})

		// Let the remaining gossip die down, so that none of it crosses the healed network.
		time.Sleep(time.Minute)
		f.net.Heal()

		// One rejoin from b to d reconnects all four members, even if no gossip happens to cross between the sides.
		isLeft := func(ip netip.Addr) bool { return ip == a.Address().Addr() || ip == b.Address().Addr() }
		f.setDrop(func(network string, from, to netip.Addr) bool { return network == "udp" && isLeft(from) != isLeft(to) })
		f.setPeers([]string{d.Address().String()})
		b.rejoin(context.WithValue(t.Context(), manualRejoin{}, true))
		waitForMembers(t, "a b c d", a, b, c, d)
	})
}

// TestTwoClustersNeverMerge verifies that clusters with different labels stay separate, even if they share one peer list
// (alertmanager#2250).
func TestTwoClustersNeverMerge(t *testing.T) {
	withFixture(t, func(t *testing.T, f *fixture) {
		var left, right []*testMember
		for _, name := range []string{"n1", "n2", "n3"} {
			f.label = "cluster-1"
			left = append(left, f.start(f.newConfig(name)))
			f.label = "cluster-2"
			right = append(right, f.start(f.newConfig("other-"+name)))
		}
		waitForMembers(t, "n1 n2 n3", left...)
		waitForMembers(t, "other-n1 other-n2 other-n3", right...)

		time.Sleep(5 * rejoinInterval) // each rejoin tries the other cluster

		// The subscriptions list every member that ever joined, however briefly.
		inRightCluster := func(name string) bool { return strings.HasPrefix(name, "other-") }
		for _, member := range slices.Concat(left, right) {
			for _, joined := range member.sub.Drain().Joined {
				if inRightCluster(joined) != inRightCluster(member.config.Name) {
					t.Errorf("%s joined %s of the other cluster", member.config.Name, joined)
				}
			}
		}
	})
}

// TestRejoinProbability verifies that the probability is 3 divided by the number of members, and at most 1.
func TestRejoinProbability(t *testing.T) {
	tests := []struct {
		members int
		want    float64
	}{
		{members: 0, want: 1},
		{members: 1, want: 1},
		{members: 3, want: 1},
		{members: 6, want: 0.5},
		{members: 3000, want: 0.001},
	}
	for _, test := range tests {
		if got := rejoinProbability(test.members); got != test.want {
			t.Errorf("%d members: got probability %v, want %v", test.members, got, test.want)
		}
	}
}

// TestResolveNewPeers verifies that known and duplicate addresses are skipped, and that an invalid peer is reported without
// hiding the valid ones.
func TestResolveNewPeers(t *testing.T) {
	// Every test case has one existing member, at this address.
	known := map[netip.AddrPort]bool{netip.MustParseAddrPort("10.0.0.1:7947"): true}
	// This resolver finds only names in the hosts file, such as localhost.
	noDNS := &net.Resolver{
		PreferGo: true,
		Dial: func(context.Context, string, string) (net.Conn, error) {
			return nil, errors.New("DNS is disabled in tests")
		},
	}
	tests := []struct {
		name    string
		peers   []string
		want    []string
		wantErr string // substring; empty for no error
	}{
		{name: "none"},
		{
			name:  "known and duplicate peers",
			peers: []string{"10.0.0.1:7947", "10.0.0.2:7947", "10.0.0.2:7947"},
			want:  []string{"10.0.0.2:7947"},
		},
		{name: "known address, another port", peers: []string{"10.0.0.1:7948"}, want: []string{"10.0.0.1:7948"}},
		{name: "IPv4-mapped known address", peers: []string{"[::ffff:10.0.0.1]:7947"}},
		{name: "IPv6", peers: []string{"[fd00::1]:7947"}, want: []string{"[fd00::1]:7947"}},
		{name: "hostname", peers: []string{"localhost:7947"}, want: []string{"127.0.0.1:7947"}},
		{
			name:    "no port",
			peers:   []string{"10.0.0.2", "10.0.0.3:7947"},
			want:    []string{"10.0.0.3:7947"},
			wantErr: `peer "10.0.0.2" is not host:port`,
		},
		{name: "invalid port", peers: []string{"host:x"}, wantErr: `peer "host:x" is not host:port`},
		{
			name:    "unresolvable name",
			peers:   []string{"unknown.invalid:7947", "10.0.0.3:7947"},
			want:    []string{"10.0.0.3:7947"},
			wantErr: `look up peer "unknown.invalid:7947"`,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			found, err := resolveNewPeers(t.Context(), noDNS, test.peers, known)
			checkError(t, err, test.wantErr)

			var got []string
			for _, address := range found {
				if address.Addr() != netip.IPv6Loopback() { // localhost may also resolve to ::1
					got = append(got, address.String())
				}
			}
			if !slices.Equal(got, test.want) {
				t.Errorf("got %v, want %v", got, test.want)
			}
		})
	}
}
