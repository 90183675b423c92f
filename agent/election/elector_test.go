package election

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/memnet"
)

// TestLargeRoster verifies that the work which an elected agent repeats twice per second allocates nothing per member,
// and that it still notices a departure and a new roster.
func TestLargeRoster(t *testing.T) {
	roster := &Roster{Endpoints: sets.New[Endpoint](), Expected: sets.New[string]()}
	var members []*gossip.Member
	for i := range 5000 {
		ip := netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)})
		m := &gossip.Member{Name: fmt.Sprint("node-", i), Address: netip.AddrPortFrom(ip, defaultGossipPort)}
		members = append(members, m)
		roster.Endpoints.Insert(endpointOf(m))
		roster.Expected.Insert(m.Name)
	}
	e := &Elector{opts: Options{GracePeriod: func() time.Duration { return time.Minute }}, self: eligibility{verdict: passed}}
	e.roster.current.Store(roster)
	isCheckDue := func(members []*gossip.Member) bool {
		return e.checkInterval(e.roster.takeCensus(members).inMinority, false) == 0
	}

	allocations := testing.AllocsPerRun(5, func() {
		members := slices.Clone(members) // as Cluster.Members does
		isCheckDue(members)
		e.absences.describe(&State{}, e.roster.takeCensus(members), time.Time{}, true)
	})
	if allocations > 100 {
		t.Errorf("got %v allocations for unchanged members, want at most 100", allocations)
	}

	framework.Equal(t, isCheckDue(members[:2500]), false)
	framework.Equal(t, isCheckDue(members[:2499]), true)
	e.roster.current.Store(&Roster{Expected: sets.New(members[0].Name)})
	framework.Equal(t, isCheckDue(members[:2499]), false)
}

// TestUnverifiedMembersShareOneWarning verifies that a scale-down does not flood the log.
func TestUnverifiedMembersShareOneWarning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // memberlist's probes and streams outlive Shutdown until they time out
		var network memnet.Network
		var last *gossip.Cluster
		for i := 1; i <= 4; i++ {
			cluster, err := gossip.New(gossip.Config{
				Name: fmt.Sprint("node-", i), BindAddress: fmt.Sprint("10.0.0.", i), Port: defaultGossipPort,
				Label: "cluster", Role: gossip.RoleAgent, Insecure: true, Transport: network.Transport,
				Peers: func(context.Context) ([]string, error) { return []string{"10.0.0.1:7947"}, nil },
			})
			if err != nil {
				t.Fatal(err)
			}
			go cluster.Run(context.Background())
			t.Cleanup(cluster.Close)
			<-cluster.Ready()
			time.Sleep(time.Second)
			last = cluster
		}

		core, logs := observer.New(zap.WarnLevel)
		e := New(Options{Node: "node-4", Cluster: last, Logger: zap.New(core), Roster: func(context.Context) (Roster, error) {
			return Roster{Endpoints: sets.New(Endpoint{Node: "node-4", IP: "10.0.0.4"})}, nil
		}})
		framework.Equal(t, e.roster.load(t.Context(), &e.opts), nil)
		framework.Equal(t, logs.Len(), 1)
		framework.Equal(t, logs.FilterField(zap.Int("count", 3)).Len(), 1)
	})
}
