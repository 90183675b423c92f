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
	var twoRowsAgo []int
	previousRow := make([]int, len(b)+1)
	for j := range previousRow {
		previousRow[j] = j
	}

	for i := 1; i <= len(a); i++ {
		row := make([]int, len(b)+1)
		row[0] = i
		for j := 1; j <= len(b); j++ {
			deletion := previousRow[j] + 1
			insertion := row[j-1] + 1
			substitution := previousRow[j-1]
			if a[i-1] != b[j-1] {
				substitution++
			}
			row[j] = min(deletion, insertion, substitution)

			lastTwoSwapped := i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1]
			if lastTwoSwapped {
				row[j] = min(row[j], twoRowsAgo[j-2]+1)
			}
		}
		twoRowsAgo, previousRow = previousRow, row
	}
	return previousRow[len(b)]
}
