package dataplane

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/unstale/unstale/test/framework"
)

// TestReasonsAreDocumented verifies that docs/reasons.md lists exactly the reasons for kernel tables.
func TestReasonsAreDocumented(t *testing.T) {
	text, err := os.ReadFile("../docs/reasons.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(text), "## Entries of kernel tables")
	var documented []string
	for _, row := range regexp.MustCompile("(?m)^\\| (?:Keep|Wait|Remove) \\| `(\\w+)` \\|").FindAllStringSubmatch(
		section, -1) {
		documented = append(documented, row[1])
	}
	want := append(framework.StringConstants(t, "../status/verdict/kernel.go", "Reason"), "PodNotFound", "GracePeriodActive", "BatchFull", "Modified", "Unconfirmed")
	slices.Sort(documented)
	documented = slices.Compact(documented) // a reason may appear in several rows
	slices.Sort(want)
	if len(want) < 15 || !slices.Equal(documented, want) {
		t.Errorf("got documented reasons %v, want %v", documented, want)
	}
}
