package config

import (
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/test/framework"
)

// TestStoredConfigurationsOpen loads what an earlier version's validate and init printed, and two files that it accepted.
func TestStoredConfigurationsOpen(t *testing.T) {
	load := func(name string) *Config {
		cfg, err := Load("testdata/ba2f1e32/" + name)
		if err != nil {
			t.Fatal(err)
		}
		return cfg
	}
	for _, name := range []string{"expanded.yaml", "init.yaml", "unstale.yaml"} {
		sample, err := yaml.YAMLToJSON([]byte(framework.ReadFile(t, "testdata/ba2f1e32/"+name)))
		if err != nil {
			t.Fatal(err)
		}
		framework.AssertNothingLost(t, sample, load(name))
	}
	load("all-fields.yaml") // it sets every field, so it fails to load if one has become unknown
}
