package docs

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/unstale/unstale/test/framework"
)

var (
	// pagePattern matches a link to a page, either as a path from the repository's root or as a URL of its main branch.
	pagePattern = regexp.MustCompile(`(?:unstale/blob/main/|[\s"(])(docs/[\w/-]+\.md|(?:SECURITY|CONTRIBUTING)\.md)(?:#([\w-]+))?`)
	// urlConstantPattern matches a Go constant that holds the URL of a page, and anchoredURLPattern a use that adds an anchor.
	urlConstantPattern = regexp.MustCompile(`(\w+URL) += "https://github.com/unstale/unstale/blob/main/([\w/-]+\.md)"`)
	anchoredURLPattern = regexp.MustCompile(`(\w+URL) ?\+ ?"#([\w-]+)"`)
)

// TestLinksInSources verifies the links to the documentation in the program, the chart, the examples and the issue forms.
func TestLinksInSources(t *testing.T) {
	documents, sources := framework.ReadMarkdownFiles(t, repoRoot), readSources(t)
	checked := 0
	check := func(source, page, anchor string) {
		checked++
		markdown, exists := documents[page]
		if !exists || (anchor != "" && !headingAnchors(markdown).Has(anchor)) {
			t.Errorf("%s: broken link to page %q and anchor %q", source, page, anchor)
		}
	}

	pageByConstant := map[string]string{}
	for source, text := range sources {
		for _, match := range pagePattern.FindAllStringSubmatch(text, -1) {
			check(source, match[1], match[2])
		}
		for _, match := range urlConstantPattern.FindAllStringSubmatch(text, -1) {
			pageByConstant[match[1]] = match[2]
		}
	}
	for source, text := range sources {
		for _, match := range anchoredURLPattern.FindAllStringSubmatch(text, -1) {
			check(source, pageByConstant[match[1]], match[2])
		}
	}

	// Guard against patterns that no longer match anything.
	if checked < 40 {
		t.Errorf("found %d links, want at least 40", checked)
	}
}

// readSources returns the files that can link to the documentation, by their path from the repository's root.
func readSources(t *testing.T) map[string]string {
	t.Helper()
	sources := map[string]string{}
	err := fs.WalkDir(os.DirFS(repoRoot), ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && slices.Contains([]string{".git", "bin", "testdata"}, entry.Name()):
			return fs.SkipDir
		case slices.Contains([]string{".go", ".yaml", ".yml", ".json", ".txt", ".tpl", ".html"}, path.Ext(name)) && !strings.HasSuffix(name, "_test.go"):
			sources[name] = framework.ReadFile(t, path.Join(repoRoot, name))
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return sources
}
