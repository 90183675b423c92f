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
	text := append(buffer[:0], "v1\x00"...)
	text = append(text, member...)
	text = append(text, 0)
	text = append(text, key...)
	return xxhash.Sum64(text)
}

// Owner returns the highest-ranked name for key, or "" if there are no names.
func Owner(names []string, key string) string {
	if len(names) == 0 {
		return ""
	}
	return Rank(names, key, 1)[0]
}

// Rank returns the n highest-ranked names for key, in descending order of Score.
func Rank(names []string, key string, n int) []string {
	type scored struct {
		name  string
		score uint64
	}
	var top []scored
	for _, name := range names {
		item := scored{name, Score(name, key)}
		i, _ := slices.BinarySearchFunc(top, item, func(a, b scored) int {
			return cmp.Or(cmp.Compare(b.score, a.score), strings.Compare(a.name, b.name))
		})
		if i < n {
			top = slices.Insert(top[:min(len(top), n-1)], i, item)
		}
	}
	ranked := make([]string, len(top))
	for i, item := range top {
		ranked[i] = item.name
	}
	return ranked
}
