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

// TestDocumentedMakeTargetsExist verifies that the Makefile has a rule for every make command in the documentation.
func TestDocumentedMakeTargetsExist(t *testing.T) {
	makefile := framework.ReadFile(t, filepath.Join(repoRoot, "Makefile"))
	makeCommand := regexp.MustCompile(`(?:^|&& )make ([a-z][a-z0-9-]*)`)
	for path, markdown := range framework.ReadMarkdownFiles(t, repoRoot) {
		for _, command := range framework.FindCommands(markdown) {
			for _, match := range makeCommand.FindAllStringSubmatch(command, -1) {
				target := match[1]
				if !strings.Contains(makefile, "\n"+target+":") {
					t.Errorf("%s: make target %q does not exist", path, target)
				}
			}
		}
	}
}

// TestConfigurationExamplesAreValid validates the agent configurations in the documentation's YAML blocks. A block can
// hold a configuration file, or Helm values with a config value.
func TestConfigurationExamplesAreValid(t *testing.T) {
	validated := 0
	for path, markdown := range framework.ReadMarkdownFiles(t, repoRoot) {
		_, blocks := framework.SplitMarkdown(markdown)
		for _, block := range blocks {
			if block.Language != "yaml" {
				continue
			}
			data, err := extractConfiguration(block.Text)
			if err != nil {
				t.Errorf("%s: invalid YAML: %v\n%s", path, err, block.Text)
				continue
			}
			if data == nil {
				continue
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

// extractConfiguration returns the configuration file in a YAML example: either the example itself, or the config value
// of Helm values. It returns nil if the example has neither.
func extractConfiguration(text string) ([]byte, error) {
	var example map[string]any
	if err := yaml.UnmarshalStrict([]byte(text), &example); err != nil {
		return nil, err
	}
	if helmConfig, ok := example["config"].(map[string]any); ok {
		// The chart adds these two fields.
		example = map[string]any{"apiVersion": "unstale.dev/v1alpha1", "kind": "AgentConfiguration"}
		maps.Copy(example, helmConfig)
	}
	if example["kind"] != "AgentConfiguration" {
		return nil, nil
	}
	return yaml.Marshal(example)
}
