// Package docs tests the links and examples in the repository's Markdown files.
package docs

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/test/framework"
)

// repoRoot is the path from this package to the root of the repository.
const repoRoot = ".."

var (
	linkPattern    = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	headingPattern = regexp.MustCompile(`(?m)^#+ (.*)$`)
	// anchorPunctuation matches the characters that GitHub drops when it converts a heading to an anchor.
	anchorPunctuation = regexp.MustCompile("[^a-z0-9 _-]")
)

// headingAnchors returns the anchors that GitHub generates for the headings of a Markdown document.
func headingAnchors(markdown string) sets.Set[string] {
	prose, _ := framework.SplitMarkdown(markdown)
	anchors := sets.New[string]()
	for _, match := range headingPattern.FindAllStringSubmatch(prose, -1) {
		anchor := anchorPunctuation.ReplaceAllString(strings.ToLower(match[1]), "")
		anchors.Insert(strings.ReplaceAll(anchor, " ", "-"))
	}
	return anchors
}

// TestLinks verifies that every relative link resolves to a file and heading, and that every document is reachable from
// README.md.
func TestLinks(t *testing.T) {
	documents := framework.ReadMarkdownFiles(t, repoRoot)
	linksFrom := map[string][]string{}
	for source := range documents {
		linksFrom[source] = checkLinks(t, documents, source)
	}

	reachable := sets.New("CODE_OF_CONDUCT.md") // GitHub links to this file itself
	queue := []string{"README.md"}
	for len(queue) > 0 {
		path := queue[0]
		queue = queue[1:]
		if !reachable.Has(path) {
			reachable.Insert(path)
			queue = append(queue, linksFrom[path]...)
		}
	}
	unreachable := sets.KeySet(documents).Difference(reachable)
	for _, path := range sets.List(unreachable) {
		t.Errorf("%s is not reachable from README.md", path)
	}
}

// checkLinks reports the broken relative links in one document, and returns the files that the document links to.
// source is the document's path. The documents map holds the content of each Markdown file by path. A link to a
// directory counts as a link to the directory's README.md.
func checkLinks(t *testing.T, documents map[string]string, source string) (targets []string) {
	t.Helper()
	for _, match := range linkPattern.FindAllStringSubmatch(documents[source], -1) {
		link := match[1]
		path, anchor, _ := strings.Cut(link, "#")
		if strings.Contains(path, "://") {
			continue
		}

		target := source // a link without a path refers to the same document
		if path != "" {
			target = filepath.Join(filepath.Dir(source), path)
		}
		info, err := os.Stat(filepath.Join(repoRoot, target))
		if err != nil {
			t.Errorf("%s: broken link %s: %v", source, link, err)
			continue
		}
		if info.IsDir() {
			target = filepath.Join(target, "README.md")
		}

		if anchor != "" && !headingAnchors(documents[target]).Has(anchor) {
			t.Errorf("%s: broken link %s: %s has no such heading", source, link, target)
		}
		targets = append(targets, target)
	}
	return targets
}

// TestAlertsHaveRunbooks verifies that every alert links to its runbook, and that every runbook belongs to an alert.
func TestAlertsHaveRunbooks(t *testing.T) {
	const page = "docs/troubleshooting/alerts.md"
	rules := framework.ReadFile(t, filepath.Join(repoRoot, "deploy/chart/unstale/files/alerts.yaml"))
	want := sets.New("alert-runbooks") // the title of the page
	alertPattern := regexp.MustCompile(`(?m)^ *- alert: (\w+)$`)
	for _, match := range alertPattern.FindAllStringSubmatch(rules, -1) {
		anchor := strings.ToLower(match[1])
		want.Insert(anchor)
		if !strings.Contains(rules, "/"+page+"#"+anchor+"\n") {
			t.Errorf("alert %s has no runbook_url that ends in %s#%s", match[1], page, anchor)
		}
	}

	got := headingAnchors(framework.ReadFile(t, filepath.Join(repoRoot, page)))
	if !got.Equal(want) {
		t.Errorf("%s: missing headings %v, unexpected headings %v", page, sets.List(want.Difference(got)),
			sets.List(got.Difference(want)))
	}
}
