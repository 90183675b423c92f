package gossip

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/unstale/unstale/test/framework"
)

// TestGoldenOwners compares scores and owners with a golden file. All versions must elect the same owners, so the file
// must not change. Its values were verified with an independent XXH64 implementation.
func TestGoldenOwners(t *testing.T) {
	inputs := []struct{ member, key string }{
		{member: "node-1", key: "config.nri/topologyawarepolicies//default"},
		{member: "node-2", key: "config.nri/topologyawarepolicies//default"},
		{member: "node-1", key: ""},
		{member: "", key: ""},
		{member: "node-ö", key: "nfd.k8s-sigs.io/nodefeatures/node-feature-discovery/node-1"},
		{member: strings.Repeat("n", maxNameLength), key: strings.Repeat("k", 500)}, // exceeds the buffer in Score
	}
	var text strings.Builder
	for _, input := range inputs {
		fmt.Fprintf(&text, "score %.40q %.60q %016x\n", input.member, input.key, Score(input.member, input.key))
	}

	members := generateNames("node-", 10)
	for _, key := range generateNames("config.nri/balloonspolicies/kube-system/policy-", 20) {
		fmt.Fprintf(&text, "owner %s %s\n", key, Owner(members, key))
	}
	framework.AssertGolden(t, "testdata/owners.golden", text.String())
}

// generateNames returns n names that consist of prefix and a number, starting from 0.
func generateNames(prefix string, n int) []string {
	var all []string
	for i := range n {
		all = append(all, fmt.Sprintf("%s%d", prefix, i))
	}
	return all
}

// TestRankProperties verifies that the ranking is independent of the input order, is stable when a member leaves, and
// spreads keys evenly.
func TestRankProperties(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	members := generateNames("node-", 100)
	keys := generateNames("group/resource/", 3000)
	keysByOwner := make(map[string]int)
	for _, key := range keys {
		ranking := Rank(members, key, len(members))
		owner, runnersUp := ranking[0], ranking[1:]
		keysByOwner[owner]++

		// Shuffling the members changes neither the owner, nor a partial or full ranking.
		random.Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })
		if got := Owner(members, key); got != owner {
			t.Fatalf("%s: got owner %s after shuffling the members, want %s", key, got, owner)
		}
		for _, n := range []int{5, len(members)} {
			if !slices.Equal(Rank(members, key, n), ranking[:n]) {
				t.Fatalf("%s: the first %d ranks changed after shuffling the members", key, n)
			}
		}

		// When the owner leaves, each other member moves up by one rank.
		remaining := slices.DeleteFunc(slices.Clone(members), func(name string) bool { return name == owner })
		if !slices.Equal(Rank(remaining, key, len(members)), runnersUp) {
			t.Fatalf("%s: the order of the other members changed after removing the owner", key)
		}
	}

	// Every member owns roughly the average of 30 keys.
	const minKeys, maxKeys = 10, 60
	if len(keysByOwner) != len(members) {
		t.Errorf("%d members own keys, want all %d", len(keysByOwner), len(members))
	}
	for name, count := range keysByOwner {
		if count < minKeys || count > maxKeys {
			t.Errorf("%s owns %d of %d keys, want %d to %d", name, count, len(keys), minKeys, maxKeys)
		}
	}

	if len(Rank(nil, "key", len(members))) != 0 || Owner(nil, "key") != "" {
		t.Error("got a ranking or owner without members")
	}
}
