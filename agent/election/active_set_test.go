package election

import (
	"net/netip"
	"slices"
	"strconv"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework"
)

var widgets = schema.GroupVersionResource{Group: "example.com", Version: "v1", Resource: "widgets"}

// Agents of different versions must agree on these values during a rollout.
func TestGoldenKeys(t *testing.T) {
	for _, tc := range []struct{ got, want string }{
		{activeSetKey, "unstale.dev/active"},
		{PrunerKey, "/nodes"},
		{ReportKey, "unstale.dev/sweepreports"},
		{Key(widgets, types.NamespacedName{}), "example.com/widgets"},
		{Key(widgets, types.NamespacedName{Name: "a"}), "example.com/widgets//a"},
		{Key(widgets, types.NamespacedName{Namespace: "ns", Name: "a"}), "example.com/widgets/ns/a"},
	} {
		framework.Equal(t, tc.got, tc.want)
	}
	framework.Equal(t, targetBit("widgets"), 1)
}

func TestElect(t *testing.T) {
	cutoff := time.Unix(0, 100)
	names := gossip.Rank([]string{"a", "b", "c"}, activeSetKey, 3)
	var (
		agent        = gossip.Metadata{Role: gossip.RoleAgent, Eligible: true, Incarnation: 100}
		recent       = gossip.Metadata{Role: gossip.RoleAgent, Eligible: true, Incarnation: 101}
		pruner       = gossip.Metadata{Role: gossip.RolePruner, Eligible: true}
		recentPruner = gossip.Metadata{Role: gossip.RolePruner, Eligible: true, Incarnation: 101}
		ineligible   = gossip.Metadata{Role: gossip.RolePruner}
	)
	for name, tc := range map[string]struct {
		members []gossip.Metadata // in rank order
		active  []string
		pruner  string
	}{
		"highest ranks":        {[]gossip.Metadata{agent, agent, agent}, names[:2], ""},
		"ineligible":           {[]gossip.Metadata{ineligible, agent, agent}, names[1:], ""},
		"none eligible":        {[]gossip.Metadata{ineligible}, names[:0], ""},
		"unknown role":         {[]gossip.Metadata{{Eligible: true}, agent, agent}, names[1:], ""},
		"recently started":     {[]gossip.Metadata{recent, recent, agent}, names[2:], ""},
		"all recently started": {[]gossip.Metadata{recent, recent, ineligible}, names[:2], ""},
		"inactive pruner":      {[]gossip.Metadata{agent, agent, pruner}, names[:2], names[2]},
		"only a recent pruner": {[]gossip.Metadata{recentPruner, agent, agent}, names[1:], names[0]},
		"established pruner":   {[]gossip.Metadata{recentPruner, pruner, recentPruner}, names[1:2], names[1]},
	} {
		t.Run(name, func(t *testing.T) {
			var members []*gossip.Member
			for i, m := range slices.Backward(tc.members) {
				members = append(members, &gossip.Member{Name: names[i], Metadata: m})
			}
			active, pruner := elect(members, 2, cutoff)
			framework.Equal(t, active, tc.active)
			framework.Equal(t, pruner, tc.pruner)
		})
	}
}

func TestOwner(t *testing.T) {
	target, bit, active := &status.Target{Name: "widgets", Resource: widgets}, targetBit("widgets"), []string{"a", "b", "c"}
	for name, tc := range map[string]struct {
		state State
		want  []string
	}{
		"no active agents":         {State{}, []string{""}},
		"all permitted":            {State{Active: active, forbidden: []uint32{0, 0, 0}}, active},
		"one forbidden":            {State{Active: active, forbidden: []uint32{bit, 0, 0}}, active[1:]},
		"another target forbidden": {State{Active: active, forbidden: []uint32{^bit, 0, 0}}, active},
		"all forbidden":            {State{Active: active, forbidden: []uint32{bit, bit, bit}}, gossip.Rank(active, "example.com/widgets", 1)},
	} {
		t.Run(name, func(t *testing.T) {
			owners := sets.New[string]()
			for i := range 50 {
				owners.Insert(tc.state.Owner(target, types.NamespacedName{Name: strconv.Itoa(i)}))
			}
			framework.Equal(t, sets.List(owners), tc.want)
		})
	}
}

func TestMinority(t *testing.T) {
	members := []*gossip.Member{
		{Name: "a", Address: netip.MustParseAddrPort("10.0.0.1:7947")},
		{Name: "b", Address: netip.MustParseAddrPort("10.0.0.2:7947")},
	}
	for name, tc := range map[string]struct {
		roster Roster
		want   bool
	}{
		"none expected":     {Roster{}, false},
		"exactly half":      {Roster{Expected: sets.New("a", "b", "c", "d")}, false},
		"fewer than half":   {Roster{Expected: sets.New("a", "b", "c", "d", "e")}, true},
		"unexpected member": {Roster{Expected: sets.New("a", "c", "d")}, true},
		"verified":          {Roster{Expected: sets.New("a", "b", "c"), Endpoints: sets.New(Endpoint{"a", "10.0.0.1"}, Endpoint{"b", "10.0.0.2"})}, false},
		"wrong IP":          {Roster{Expected: sets.New("a", "b", "c"), Endpoints: sets.New(Endpoint{"a", "10.0.0.1"}, Endpoint{"b", "10.0.0.9"})}, true},
	} {
		if _, got := tc.roster.missingAgents(members); got != tc.want {
			t.Errorf("%s: got minority %t, want %t", name, got, tc.want)
		}
	}
}
