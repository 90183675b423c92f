package docs

import (
	"maps"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/test/framework"
)

func TestCodeBlocksHaveLanguage(t *testing.T) {
	for path, markdown := range framework.ReadMarkdownFiles(t, repoRoot) {
		_, blocks := framework.SplitMarkdown(markdown)
		for _, block := range blocks {
			if block.Language == "" {
				t.Errorf("%s: code block has no language:\n%s", path, block.Text)
			}
		}
	}
}

func TestDocumentedMakeTargetsExist(t *testing.T) {
	makefile := framework.ReadFile(t, filepath.Join(repoRoot, "Makefile"))
	makeCommand := regexp.MustCompile(`(?:^|&& )make ([a-z][a-z0-9-]*)`)
	for path, markdown := range framework.ReadMarkdownFiles(t, repoRoot) {
		for _, command := range framework.FindCommands(markdown) {
			for _, match := range makeCommand.FindAllStringSubmatch(command, -1) {
				if !strings.Contains(makefile, "\n"+match[1]+":") {
					t.Errorf("%s: make target %q does not exist", path, match[1])
				}
			}
		}
	}
}

// TestConfigurationExamplesAreValid validates each YAML block that is a configuration file, or Helm values that contain one.
func TestConfigurationExamplesAreValid(t *testing.T) {
	validated := 0
	for path, markdown := range framework.ReadMarkdownFiles(t, repoRoot) {
		_, blocks := framework.SplitMarkdown(markdown)
		for _, block := range blocks {
			if block.Language != "yaml" {
				continue
			}
			var example map[string]any
			if err := yaml.UnmarshalStrict([]byte(block.Text), &example); err != nil {
				t.Errorf("%s: invalid YAML: %v\n%s", path, err, block.Text)
				continue
			}
			if helmConfig, ok := example["config"].(map[string]any); ok {
				example = map[string]any{"apiVersion": "unstale.dev/v1alpha1", "kind": "AgentConfiguration"}
				maps.Copy(example, helmConfig)
			}
			if example["kind"] != "AgentConfiguration" {
				continue
			}
			data, err := yaml.Marshal(example)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := config.Parse(data); err != nil {
				t.Errorf("%s: invalid configuration: %v\n%s", path, err, block.Text)
			}
			validated++
		}
	}
	if validated == 0 {
		t.Error("found no configuration examples")
	}
}

// TestHelmValuesAreDocumented verifies that the reference lists each value in values.yaml, or a value that contains it.
func TestHelmValuesAreDocumented(t *testing.T) {
	reference := framework.ReadFile(t, "reference/helm-values.md")
	var values map[string]any
	if err := yaml.Unmarshal([]byte(framework.ReadFile(t, filepath.Join(repoRoot, "deploy/chart/unstale/values.yaml"))), &values); err != nil {
		t.Fatal(err)
	}
	var checkValues func(prefix string, values map[string]any)
	checkValues = func(prefix string, values map[string]any) {
		for key, value := range values {
			if strings.Contains(reference, "`"+prefix+key+"`") {
				continue
			}
			if nested, _ := value.(map[string]any); len(nested) > 0 {
				checkValues(prefix+key+".", nested)
			} else {
				t.Errorf("Helm value %s%s is missing from docs/reference/helm-values.md", prefix, key)
			}
		}
	}
	checkValues("", values)
}
