package app

import (
	"strings"
	"testing"
)

func TestSuggestName(t *testing.T) {
	known := []string{"nfd", "calico", "nri-plugins", "kubernetes"}
	for name, want := range map[string]string{
		"NFD":                        "nfd",
		"clacio":                     "calico",
		"nriplugins":                 "nri-plugins",
		"kubescape":                  "",
		"":                           "",
		strings.Repeat("calico", 99): "",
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
		{"", "", 0},
		{"", "abc", 3},
		{"abc", "", 3},
		{"abc", "abc", 0},
		{"abc", "axc", 1},
		{"abc", "abxc", 1},
		{"abc", "ac", 1},
		{"abc", "acb", 1},
		{"kitten", "sitting", 3},
		{"abcd", "badc", 2},
	} {
		if got := editDistance(test.a, test.b); got != test.want {
			t.Errorf("editDistance(%q, %q) = %d, want %d", test.a, test.b, got, test.want)
		}
	}
}
