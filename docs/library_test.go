package docs

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/unstale/unstale/test/framework"
)

const libraryGuide = "tasks/use-as-a-library.md"

// TestLibraryGuideQuotesExamples verifies that the guide's code is part of the examples, which are compiled and tested.
func TestLibraryGuideQuotesExamples(t *testing.T) {
	normalize := func(code string) string { return strings.Join(strings.Fields(code), " ") }
	examples := normalize(framework.ReadFile(t, filepath.Join(repoRoot, "agent/controller/example_test.go")) +
		framework.ReadFile(t, filepath.Join(repoRoot, "status/sweep/example_clear_test.go")))
	_, blocks := framework.SplitMarkdown(framework.ReadFile(t, libraryGuide))
	for _, block := range blocks {
		if !strings.Contains(examples, normalize(block.Text)) {
			t.Errorf("no example contains:\n%s", block.Text)
		}
	}
}

// TestPackagesAreSupportedOrUnstable verifies that each importable package is either in the guide or marked as unstable.
func TestPackagesAreSupportedOrUnstable(t *testing.T) {
	const module = "github.com/unstale/unstale/"
	list := exec.Command("go", "list", "-find", "-f", `{{if and .GoFiles (ne .Name "main")}}{{.ImportPath}} {{.Doc}}{{end}}`, "./...")
	list.Dir = repoRoot
	out, err := list.Output()
	if err != nil || len(out) == 0 {
		t.Fatalf("go list: %v", err)
	}
	guide := framework.ReadFile(t, libraryGuide)
	for line := range strings.Lines(string(out)) {
		path, synopsis, _ := strings.Cut(strings.TrimPrefix(line, module), " ")
		if strings.HasPrefix(path, "test/") || strings.Contains(path, "internal/") {
			continue
		}
		if supported := strings.Contains(guide, "`"+path+"`"); supported == strings.Contains(synopsis, "(unstable)") {
			t.Errorf(`%s must either be listed in %s, or have a comment that starts with "Package NAME (unstable)"`, path, libraryGuide)
		}
	}
}
