// Package layout verifies that the files and tests named in the documentation exist.
package layout

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

const repoRoot = "../../.."

// findFiles returns the paths of the repository's files whose base name matches one of the patterns. It fails the test
// if fewer than ten files match. Otherwise, a wrong repoRoot could let a test pass without checking anything.
func findFiles(t *testing.T, patterns ...string) []string {
	t.Helper()
	var found []string
	err := filepath.WalkDir(repoRoot, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if name := entry.Name(); entry.IsDir() && (name == ".git" || name == "bin") {
			return filepath.SkipDir
		}
		for _, pattern := range patterns {
			if ok, _ := filepath.Match(pattern, entry.Name()); ok {
				found = append(found, path)
			}
		}
		return nil
	})
	if err != nil || len(found) < 10 {
		t.Fatalf("found %d files, want at least 10 (error %v)", len(found), err)
	}
	return found
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// TestNamedFilesExist verifies that doc.go files and contributor documents mention only Go files that exist. A path may
// be relative to the document or to the repository root.
func TestNamedFilesExist(t *testing.T) {
	goFile := regexp.MustCompile(`[\w/.]+\.go\b`)
	for _, document := range findFiles(t, "doc.go", "ARCHITECTURE.md", "CONTRIBUTING.md") {
		for _, name := range goFile.FindAllString(readFile(t, document), -1) {
			inPackage := filepath.Join(filepath.Dir(document), name)
			inModule := filepath.Join(repoRoot, name)
			if !exists(inPackage) && !exists(inModule) {
				t.Errorf("%s names %s, which does not exist", document, name)
			}
		}
	}
}

// TestNamedTestsExist verifies that the documents cite only tests and fuzz targets that exist. A citation is a name in
// backticks. It does the same for the patterns in scripts and workflows, because go test ignores a name that matches nothing.
func TestNamedTestsExist(t *testing.T) {
	var sources strings.Builder
	for _, path := range findFiles(t, "*_test.go") {
		sources.WriteString(readFile(t, path))
	}

	citedTest := regexp.MustCompile("`((?:Test|Fuzz)[A-Z]\\w*)`")
	for _, document := range []string{"ARCHITECTURE.md", "SECURITY.md"} {
		text := readFile(t, filepath.Join(repoRoot, document))
		for _, match := range citedTest.FindAllStringSubmatch(text, -1) {
			name := match[1]
			if !strings.Contains(sources.String(), "\nfunc "+name+"(") {
				t.Errorf("%s names %s, which does not exist", document, name)
			}
		}
	}

	selectedTest := regexp.MustCompile(`(?:['"^|(=]|(?:run|skip) )((?:Test|Fuzz)[A-Z]\w*(?:\.\*)?)`)
	for _, script := range findFiles(t, "Makefile", "run", "*.sh", "*.yaml") {
		if strings.HasSuffix(script, ".yaml") && filepath.Base(filepath.Dir(script)) != "workflows" {
			continue
		}
		for _, match := range selectedTest.FindAllStringSubmatch(readFile(t, script), -1) {
			if !regexp.MustCompile(`\nfunc ` + match[1] + `\(`).MatchString(sources.String()) {
				t.Errorf("%s selects %s, which matches no test", script, match[1])
			}
		}
	}
}

// TestActionsArePinned verifies that the workflows name each action by its commit, because its owner can move a tag.
func TestActionsArePinned(t *testing.T) {
	pinned := regexp.MustCompile(`^(\./.*|\S+@[0-9a-f]{40} # v[\d.]+)$`)
	found := 0
	for _, file := range findFiles(t, "*.yaml") {
		if filepath.Base(filepath.Dir(file)) != "workflows" {
			continue
		}
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, match := range regexp.MustCompile(`uses: (.*)`).FindAllSubmatch(text, -1) {
			found++
			if !pinned.Match(match[1]) {
				t.Errorf("%s uses %s, want ACTION@COMMIT # VERSION", file, match[1])
			}
		}
	}
	if found == 0 {
		t.Error("found no action")
	}
}
