package app

import "strings"

// maxSuggestionInput limits the length, in bytes, of a name for which edit distances are computed.
const maxSuggestionInput = 60

// suggestName returns the known name that is closest to name, ignoring case. It returns "" if even the closest one
// differs in more than a third of the characters.
func suggestName(name string, known []string) string {
	if len(name) > maxSuggestionInput {
		return ""
	}
	best := ""
	bestDistance := len(name)/3 + 1 // the smallest distance that is too large for a suggestion
	for _, candidate := range known {
		distance := editDistance(strings.ToLower(name), strings.ToLower(candidate))
		if distance < bestDistance {
			best, bestDistance = candidate, distance
		}
	}
	return best
}

// editDistance returns the optimal string alignment distance: the number of insertions, deletions, substitutions and
// swaps of adjacent characters that turn a into b.
func editDistance(a, b string) int {
	// Column j of row i holds the distance between a[:i] and b[:j]. Each row depends only on the previous two.
	var beforeLast []int
	last := make([]int, len(b)+1)
	for j := range last {
		last[j] = j
	}
	for i := 1; i <= len(a); i++ {
		row := make([]int, len(b)+1)
		row[0] = i
		for j := 1; j <= len(b); j++ {
			replace := last[j-1]
			if a[i-1] != b[j-1] {
				replace++
			}
			row[j] = min(last[j]+1, row[j-1]+1, replace)
			if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
				row[j] = min(row[j], beforeLast[j-2]+1)
			}
		}
		beforeLast, last = last, row
	}
	return last[len(b)]
}
