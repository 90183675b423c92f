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
		"claico":                     "calico",
		"nriplugins":                 "nri-plugins",
		"kubescape":                  "",
		"":                           "",
		strings.Repeat("calico", 99): "", // too long
	} {
		if got := suggestName(name, known); got != want {
			t.Errorf("suggestName(%q) = %q, want %q", name, got, want)
		}
	}
}
