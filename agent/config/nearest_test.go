package config

import (
	"strings"
	"testing"
)

func TestNearestName(t *testing.T) {
	known := []string{"mode", "gracePeriod", "sweepInterval", "maxRemovals", "in"}
	for name, want := range map[string]string{
		"Mode":                            "mode",
		"sweepinterval":                   "sweepInterval",
		"sweep-interval":                  "sweepInterval",
		"maxRemoval":                      "maxRemovals",
		"maxDeletions":                    "",
		"node":                            "mode",
		"nice":                            "",
		"IN":                              "in",
		"on":                              "",
		"":                                "",
		strings.Repeat("gracePeriod", 99): "",
	} {
		if got := Nearest(name, known); got != want {
			t.Errorf("%q: got %q, want %q", name, got, want)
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
			t.Errorf("%q and %q: got %d, want %d", test.a, test.b, got, test.want)
		}
	}
}
