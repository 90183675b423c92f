package gossip

import (
	"cmp"
	"slices"
	"strings"

	"github.com/cespare/xxhash/v2"
)

// Score returns the rendezvous hash of a member for a key: xxhash64("v1\0" + member + "\0" + key). The highest score
// wins, and ties go to the smaller name. All versions must compute the same value; see TestGoldenOwners.
func Score(member, key string) uint64 {
	var buffer [512]byte
	text := append(append(append(append(buffer[:0], "v1\x00"...), member...), 0), key...)
	return xxhash.Sum64(text)
}

// Owner returns the name of the highest-ranked eligible member for key, or "" if there is none. If eligible is nil, all
// members are eligible.
func Owner(members []*Member, key string, eligible func(*Member) bool) string {
	best, highest := "", uint64(0)
	for _, m := range members {
		if eligible != nil && !eligible(m) {
			continue
		}
		if score := Score(m.Name, key); best == "" || score > highest || score == highest && m.Name < best {
			best, highest = m.Name, score
		}
	}
	return best
}

// Rank returns the member names in descending order of Score for key.
func Rank(members []*Member, key string) []string {
	names := make([]string, len(members))
	scores := make(map[string]uint64, len(members))
	for i, m := range members {
		names[i], scores[m.Name] = m.Name, Score(m.Name, key)
	}
	slices.SortFunc(names, func(a, b string) int {
		return cmp.Or(cmp.Compare(scores[b], scores[a]), strings.Compare(a, b))
	})
	return names
}

// Able returns the eligible members that have one of the given roles.
func Able(members []*Member, roles ...Role) []*Member {
	return slices.DeleteFunc(slices.Clone(members), func(m *Member) bool {
		return !m.Able || !slices.Contains(roles, m.Role)
	})
}
