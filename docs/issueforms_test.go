package docs

import (
	"path/filepath"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/test/framework"
)

// TestIssueFormsAreValid checks the fields that GitHub requires in an issue form. GitHub hides forms that are invalid.
func TestIssueFormsAreValid(t *testing.T) {
	files, err := filepath.Glob(filepath.Join(repoRoot, ".github/ISSUE_TEMPLATE/*.yml"))
	if err != nil || len(files) == 0 {
		t.Fatalf("found no issue forms: %v", err)
	}
	for _, file := range files {
		if filepath.Base(file) == "config.yml" { // configures the template chooser
			continue
		}
		var form struct {
			Name, Description string
			Body              []struct {
				Type       string
				ID         string
				Attributes map[string]string
			}
		}
		if err := yaml.Unmarshal([]byte(framework.ReadFile(t, file)), &form); err != nil {
			t.Errorf("%s: invalid YAML: %v", file, err)
			continue
		}
		if form.Name == "" || form.Description == "" {
			t.Errorf("%s: name and description are required", file)
		}
		for i, field := range form.Body {
			if field.Type != "markdown" && (field.ID == "" || field.Attributes["label"] == "") {
				t.Errorf("%s: body[%d]: id and attributes.label are required", file, i)
			}
		}
	}
}
