package app

import (
	"strings"
	"testing"
)

// TestSuggestName verifies that a misspelled name yields the closest known name, and that a name unlike any of them
// yields no suggestion.
func TestSuggestName(t *testing.T) {
	known := []string{"nfd", "calico", "nri-plugins", "kubernetes"}
	for name, want := range map[string]string{
		"NFD":                        "nfd",
		"clacio":                     "calico",
		"nriplugins":                 "nri-plugins",
		"kubescape":                  "",
		"":                           "",
		strings.Repeat("calico", 99): "", // longer than maxSuggestionInput
	} {
		if got := suggestName(name, known); got != want {
			t.Errorf("suggestName(%q) = %q, want %q", name, got, want)
		}
	}
}

func TestEditDistance(t *testing.T) {
	for _, test := range []struct {
		a, b string
		want int
	}{
		{a: "", b: "", want: 0},
		{a: "", b: "abc", want: 3},
		{a: "abc", b: "", want: 3},
		{a: "abc", b: "abc", want: 0},
		{a: "abc", b: "axc", want: 1},
		{a: "abc", b: "abxc", want: 1},
		{a: "abc", b: "ac", want: 1},
		{a: "abc", b: "acb", want: 1}, // swapping adjacent characters is one edit
		{a: "kitten", b: "sitting", want: 3},
		{a: "abcd", b: "badc", want: 2},
	} {
		if got := editDistance(test.a, test.b); got != test.want {
			t.Errorf("editDistance(%q, %q) = %d, want %d", test.a, test.b, got, test.want)
		}
	}
}
