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
	var buffer [512]byte // keeps typical inputs on the stack; append allocates for longer ones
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

// Rank returns the n highest-ranked names for key, in descending order of Score. It returns all names if there are fewer
// than n. The result does not depend on the order of names.
func Rank(names []string, key string, n int) []string {
	// Keep only the best n names seen so far, in order. n is usually far smaller than the number of names.
	var top []scoredName
	for _, name := range names {
		scored := scoredName{name: name, score: Score(name, key)}
		position, _ := slices.BinarySearchFunc(top, scored, compareRank)
		if position >= n {
			continue
		}
		if len(top) == n {
			top = top[:n-1] // drop the lowest-ranked name to make room
		}
		top = slices.Insert(top, position, scored)
	}

	ranked := make([]string, len(top))
	for i, scored := range top {
		ranked[i] = scored.name
	}
	return ranked
}

type scoredName struct {
	name  string
	score uint64
}

func compareRank(a, b scoredName) int {
	return cmp.Or(cmp.Compare(b.score, a.score), strings.Compare(a.name, b.name))
}
