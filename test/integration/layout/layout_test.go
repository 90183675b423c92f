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

// findFiles returns the paths of the repository's files whose base name matches one of the patterns.
func findFiles(t *testing.T, patterns ...string) []string {
	t.Helper()
	var found []string
	err := filepath.WalkDir("../../..", func(path string, entry fs.DirEntry, err error) error {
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

func TestNamedFilesExist(t *testing.T) {
	name := regexp.MustCompile(`[\w/.]+\.go\b`)
	for _, path := range findFiles(t, "doc.go", "ARCHITECTURE.md", "CONTRIBUTING.md") {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, named := range name.FindAllString(string(text), -1) {
			inPackage, inModule := filepath.Join(filepath.Dir(path), named), filepath.Join("../../..", named)
			if _, err := os.Stat(inPackage); err == nil {
				continue
			}
			if _, err := os.Stat(inModule); err != nil {
				t.Errorf("%s names %s, which does not exist", path, named)
			}
		}
	}
}

func TestNamedTestsExist(t *testing.T) {
	var all strings.Builder
	for _, path := range findFiles(t, "*_test.go") {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		all.Write(text)
	}
	name := regexp.MustCompile("`((?:Test|Fuzz)[A-Z]\\w*)`")
	for _, document := range []string{"ARCHITECTURE.md", "SECURITY.md", "examples/node-feature-discovery/README.md"} {
		text, err := os.ReadFile("../../../" + document)
		if err != nil {
			t.Fatal(err)
		}
		for _, found := range name.FindAllStringSubmatch(string(text), -1) {
			if !strings.Contains(all.String(), "\nfunc "+found[1]+"(") {
				t.Errorf("%s names %s, which does not exist", document, found[1])
			}
		}
	}
}
