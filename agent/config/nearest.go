package config

import "strings"

// Nearest returns the known name that a misspelt one probably stands for; empty when none is close. A third of the
// letters may be wrong, which takes two swapped letters in the format's shortest names and does not turn one field into
// another.
func Nearest(name string, known []string) string {
	best, bestDistance := "", len(name)/3+1
	if len(name) > 60 {
		return ""
	}
	for _, candidate := range known {
		distance := editDistance(strings.ToLower(name), strings.ToLower(candidate))
		if distance < bestDistance {
			best, bestDistance = candidate, distance
		}
	}
	return best
}

// editDistance is how many letters must be inserted, deleted, replaced, or swapped with their neighbour to turn a into
// b (the "optimal string alignment" distance).
func editDistance(a, b string) int {
	// Row i, column j: the distance between a[:i] and b[:j]. Three rows are enough.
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
