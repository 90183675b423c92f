package gossip

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/unstale/unstale/test/framework"
)

// All versions must elect the same owners, so these vectors must not change. They were verified with an independent
// XXH64 implementation.
func TestGoldenOwners(t *testing.T) {
	var text strings.Builder
	for _, v := range [][2]string{
		{"node-1", "config.nri/topologyawarepolicies//default"},
		{"node-2", "config.nri/topologyawarepolicies//default"},
		{"node-1", ""},
		{"", ""},
		{"node-ö", "nfd.k8s-sigs.io/nodefeatures/node-feature-discovery/node-1"},
		{strings.Repeat("n", 253), strings.Repeat("k", 500)},
	} {
		fmt.Fprintf(&text, "score %.40q %.60q %016x\n", v[0], v[1], Score(v[0], v[1]))
	}
	members := generateNames("node-", 10)
	for i := range 20 {
		key := fmt.Sprintf("config.nri/balloonspolicies/kube-system/policy-%d", i)
		fmt.Fprintf(&text, "owner %s %s\n", key, Owner(members, key))
	}
	framework.AssertGolden(t, "testdata/owners.golden", text.String())
}

func generateNames(prefix string, n int) []string {
	var all []string
	for i := range n {
		all = append(all, fmt.Sprintf("%s%d", prefix, i))
	}
	return all
}

// The ranking is independent of input order, stable when a member leaves, and spreads keys evenly.
func TestRankProperties(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	members := generateNames("node-", 100)
	owned := make(map[string]int)
	for _, key := range generateNames("group/resource/", 3000) {
		before := Rank(members, key, len(members))
		owned[before[0]]++
		r.Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })
		left := slices.DeleteFunc(slices.Clone(members), func(name string) bool { return name == before[0] })
		if got := Owner(members, key); got != before[0] {
			t.Fatalf("%s: got owner %s after shuffling the members, want %s", key, got, before[0])
		}
		for _, n := range []int{5, len(members)} {
			if !slices.Equal(Rank(members, key, n), before[:n]) {
				t.Fatalf("%s: the first %d ranks changed after shuffling the members", key, n)
			}
		}
		if !slices.Equal(Rank(left, key, len(members)), before[1:]) {
			t.Fatalf("%s: the order of the other members changed after removing the owner", key)
		}
	}
	if len(owned) != len(members) {
		t.Errorf("%d members own keys, want all %d", len(owned), len(members))
	}
	for name, n := range owned {
		if n < 10 || n > 60 {
			t.Errorf("%s owns %d of 3000 keys, want 10 to 60", name, n)
		}
	}
	if len(Rank(nil, "key", len(members))) != 0 || Owner(nil, "key") != "" {
		t.Error("got a ranking or owner without members")
	}
}
