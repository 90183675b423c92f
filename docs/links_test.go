package docs

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/test/framework"
)

var (
	link    = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	heading = regexp.MustCompile(`(?m)^#+ (.*)$`)
	// notInAnchor is what GitHub leaves out of a heading's anchor.
	notInAnchor = regexp.MustCompile("[^a-z0-9 _-]")
)

func anchors(text string) (all []string) {
	for _, h := range heading.FindAllStringSubmatch(text, -1) {
		all = append(all, strings.ReplaceAll(notInAnchor.ReplaceAllString(strings.ToLower(h[1]), ""), " ", "-"))
	}
	return all
}

// Each link of a document leads to a file, or to a heading that is there. Each document can be reached from the README.
func TestLinks(t *testing.T) {
	all := framework.ReadMarkdownFiles(t, "..")
	reached, todo := map[string]bool{}, []string{"README.md"}
	leadsTo := map[string][]string{}
	for from, text := range all {
		for _, l := range link.FindAllStringSubmatch(text, -1) {
			target, anchor, _ := strings.Cut(l[1], "#")
			if strings.Contains(target, "://") {
				continue
			}
			to := from
			if target != "" {
				to = filepath.Join(filepath.Dir(from), target)
			}
			if info, err := os.Stat(filepath.Join("..", to)); err != nil {
				t.Errorf("%s: %s leads nowhere", from, l[1])
				continue
			} else if info.IsDir() {
				to = filepath.Join(to, "README.md")
			}
			if anchor != "" && !slices.Contains(anchors(all[to]), anchor) {
				t.Errorf("%s: %s has no heading %s", from, to, anchor)
			}
			leadsTo[from] = append(leadsTo[from], to)
		}
	}
	for ; len(todo) > 0; todo = todo[1:] {
		if !reached[todo[0]] {
			reached[todo[0]] = true
			todo = append(todo, leadsTo[todo[0]]...)
		}
	}
	for document := range all {
		if !reached[document] && document != "CODE_OF_CONDUCT.md" { // GitHub shows that one
			t.Errorf("nothing leads from the README to %s", document)
		}
	}
}

// Each alert says where to read on, and that heading is there.
func TestAlertsHaveHelp(t *testing.T) {
	rules, err := os.ReadFile("../deploy/alerts/unstale.yaml")
	if err != nil {
		t.Fatal(err)
	}
	known := anchors(framework.ReadMarkdownFiles(t, "..")["docs/troubleshooting/alerts.md"])
	alerts := regexp.MustCompile(`(?m)^  - alert: (\w+)$`).FindAllStringSubmatch(string(rules), -1)
	for _, alert := range alerts {
		anchor := strings.ToLower(alert[1])
		if !strings.Contains(string(rules), "/docs/troubleshooting/alerts.md#"+anchor+"\n") || !slices.Contains(known, anchor) {
			t.Errorf("%s has no runbook_url, or docs/troubleshooting/alerts.md no heading for it", alert[1])
		}
	}
	if len(alerts) < 10 || len(alerts)+1 != len(known) {
		t.Errorf("%d alerts, %d headings", len(alerts), len(known)-1)
	}
}

// The targets of make that documents name are there.
func TestNamedTargetsExist(t *testing.T) {
	makefile, err := os.ReadFile("../Makefile")
	if err != nil {
		t.Fatal(err)
	}
	target := regexp.MustCompile("(?m)(?:`|^    |&& )make ([a-z][a-z0-9-]*)")
	for path, text := range framework.ReadMarkdownFiles(t, "..") {
		for _, named := range target.FindAllStringSubmatch(framework.IndentShellBlocks(text), -1) {
			if !strings.Contains(string(makefile), "\n"+named[1]+":") {
				t.Errorf("%s names make %s, which does not exist", path, named[1])
			}
		}
	}
}

// GitHub shows the forms for issues, which it does not where one is no YAML or has a field without a label.
func TestIssueForms(t *testing.T) {
	files, err := filepath.Glob("../.github/ISSUE_TEMPLATE/*.yml")
	if err != nil || len(files) == 0 {
		t.Fatalf("no forms: %v", err)
	}
	for _, file := range files {
		if filepath.Base(file) == "config.yml" {
			continue
		}
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		var form struct {
			Name, Description string
			Body              []struct {
				Type       string
				ID         string
				Attributes map[string]string
			}
		}
		if err := yaml.Unmarshal(text, &form); err != nil || form.Name == "" || form.Description == "" {
			t.Errorf("%s: %v, %+v", file, err, form)
		}
		for _, field := range form.Body {
			if field.Type != "markdown" && (field.ID == "" || field.Attributes["label"] == "") {
				t.Errorf("%s: %+v lacks an id or a label", file, field)
			}
		}
	}
}
