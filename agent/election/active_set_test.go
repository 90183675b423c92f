package election

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/test/framework"
)

var widgets = schema.GroupVersionResource{Group: "example.com", Version: "v1", Resource: "widgets"}

// TestGoldenKeys pins the election keys. Agents of different versions must agree on them during a rollout.
func TestGoldenKeys(t *testing.T) {
	framework.Equal(t, activeSetKey, "unstale.dev/active")
	framework.Equal(t, PrunerKey, "/nodes")
	framework.Equal(t, ReportKey, "unstale.dev/sweepreports")
	framework.Equal(t, Key(widgets, types.NamespacedName{}), "example.com/widgets")
	framework.Equal(t, Key(widgets, types.NamespacedName{Name: "a"}), "example.com/widgets//a")
	framework.Equal(t, Key(widgets, types.NamespacedName{Namespace: "ns", Name: "a"}), "example.com/widgets/ns/a")
}

// TestElect verifies how rank, role, eligibility and age determine an active set of two agents, and the pruner. Members
// that started after the cutoff are recent, and are elected only if no older member qualifies.
func TestElect(t *testing.T) {
	const activeSetSize = 2
	// An incarnation is a start time in Unix nanoseconds.
	const atCutoff, afterCutoff = 100, 101
	cutoff := time.Unix(0, atCutoff)

	ranked := gossip.Rank([]string{"a", "b", "c"}, activeSetKey, 3)
	first, second, third := ranked[0], ranked[1], ranked[2]
	var (
		agent        = gossip.Metadata{Role: gossip.RoleAgent, Eligible: true, Incarnation: atCutoff}
		recent       = gossip.Metadata{Role: gossip.RoleAgent, Eligible: true, Incarnation: afterCutoff}
		pruner       = gossip.Metadata{Role: gossip.RolePruner, Eligible: true}
		recentPruner = gossip.Metadata{Role: gossip.RolePruner, Eligible: true, Incarnation: afterCutoff}
		ineligible   = gossip.Metadata{Role: gossip.RolePruner}
		unknownRole  = gossip.Metadata{Eligible: true}
	)
	for name, tc := range map[string]struct {
		members    []gossip.Metadata // of first, second and third
		wantActive []string
		wantPruner string
	}{
		"highest ranks": {
			members:    []gossip.Metadata{agent, agent, agent},
			wantActive: []string{first, second},
		},
		"ineligible": {
			members:    []gossip.Metadata{ineligible, agent, agent},
			wantActive: []string{second, third},
		},
		"none eligible": {
			members:    []gossip.Metadata{ineligible},
			wantActive: []string{},
		},
		"unknown role": {
			members:    []gossip.Metadata{unknownRole, agent, agent},
			wantActive: []string{second, third},
		},
		// One older member is enough to exclude the recent ones, even though the active set is then not full.
		"recently started": {
			members:    []gossip.Metadata{recent, recent, agent},
			wantActive: []string{third},
		},
		"all recently started": {
			members:    []gossip.Metadata{recent, recent, ineligible},
			wantActive: []string{first, second},
		},
		"inactive pruner": {
			members:    []gossip.Metadata{agent, agent, pruner},
			wantActive: []string{first, second},
			wantPruner: third,
		},
		// The recent member is excluded from the active set, but has no older competitor for the pruner role.
		"only a recent pruner": {
			members:    []gossip.Metadata{recentPruner, agent, agent},
			wantActive: []string{second, third},
			wantPruner: first,
		},
		"established pruner": {
			members:    []gossip.Metadata{recentPruner, pruner, recentPruner},
			wantActive: []string{second},
			wantPruner: second,
		},
	} {
		t.Run(name, func(t *testing.T) {
			// Pass the members in reverse, to show that the outcome follows their rank and not their order.
			var members []*gossip.Member
			for i, metadata := range slices.Backward(tc.members) {
				members = append(members, &gossip.Member{Name: ranked[i], StartTime: time.Unix(0, int64(metadata.Incarnation)), Metadata: metadata})
			}
			gotActive, gotPruner := elect(members, activeSetSize, cutoff)
			framework.Equal(t, gotActive, tc.wantActive)
			framework.Equal(t, gotPruner, tc.wantPruner)
		})
	}
}

// TestMinority verifies the majority check for the members a and b. They are a minority only if they make up fewer than
// half of the expected agents. A member counts only if it is expected and its IP matches its endpoint. Cases without
// endpoints do not compare IPs.
func TestMinority(t *testing.T) {
	members := []*gossip.Member{
		{Name: "a", Address: netip.MustParseAddrPort("10.0.0.1:7947")},
		{Name: "b", Address: netip.MustParseAddrPort("10.0.0.2:7947")},
	}
	for name, tc := range map[string]struct {
		expected     sets.Set[string]
		endpoints    sets.Set[Endpoint]
		wantMinority bool
	}{
		"none expected":        {wantMinority: false},
		"exactly half":         {expected: sets.New("a", "b", "c", "d"), wantMinority: false},
		"fewer than half":      {expected: sets.New("a", "b", "c", "d", "e"), wantMinority: true},
		"unexpected member":    {expected: sets.New("a", "c", "d"), wantMinority: true},
		"peer addresses":       {expected: sets.New("10.0.0.1:7947", "10.0.0.2:7947", "10.0.0.3:7947"), wantMinority: false},
		"peer on another port": {expected: sets.New("10.0.0.1:7947", "10.0.0.2:7948", "10.0.0.3:7947"), wantMinority: true},
		"verified": {
			expected:     sets.New("a", "b", "c"),
			endpoints:    sets.New(Endpoint{Node: "a", IP: "10.0.0.1"}, Endpoint{Node: "b", IP: "10.0.0.2"}),
			wantMinority: false,
		},
		"wrong IP": {
			expected:     sets.New("a", "b", "c"),
			endpoints:    sets.New(Endpoint{Node: "a", IP: "10.0.0.1"}, Endpoint{Node: "b", IP: "10.0.0.9"}),
			wantMinority: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			var cache rosterCache
			cache.current.Store(&Roster{Expected: tc.expected, Endpoints: tc.endpoints})
			framework.Equal(t, cache.takeCensus(members).inMinority, tc.wantMinority)
		})
	}
}
