// Package phrase words the lists and counts in messages.
package phrase

import (
	"fmt"
	"strings"
)

// List joins the first limit items with commas, and counts the rest, as in "a, b and 3 more".
func List(items []string, limit int) string {
	if len(items) <= limit {
		return strings.Join(items, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(items[:limit], ", "), len(items)-limit)
}

// Count returns a number followed by a noun, such as "1 entry", "2 entries" or "0 objects". The plural replaces a final
// "ry" with "ries", and otherwise appends "s".
func Count(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	if stem, ok := strings.CutSuffix(noun, "ry"); ok {
		return fmt.Sprintf("%d %sries", n, stem)
	}
	return fmt.Sprintf("%d %ss", n, noun)
}
