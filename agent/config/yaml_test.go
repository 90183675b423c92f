package config

import (
	"strings"
	"testing"
)

func TestParseRejectsDocument(t *testing.T) {
	// Expanding the aliases would take 50 GB.
	aliasBomb := "presets: [&a " + strings.Repeat("x", 500_000) + strings.Repeat(", *a", 100_000) + "]"
	for _, test := range []struct{ name, text, wantErr string }{
		{"empty file", "", "must contain an object"},
		{"empty document", "# comment\n---\n", "must contain an object"},
		{"list", "- mode: Report", "must contain an object"},
		{"syntax error", header + "entries: [", "yaml: line 3"},
		{"second document", header + "---\nmode: Report", "line 3: the file must contain a single YAML document"},
		{"malformed second document", header + "---\n[", "yaml: line"},
		{"fields after the end marker", header + "...\nmode: Report", "yaml: line"},
		{"fields after a JSON object", `{"apiVersion": "unstale.dev/v1alpha1", "kind": "AgentConfiguration"}` + "\nmode: Report", "yaml: "},
		{"duplicate key", header + "mode: Report\nmode: Enforce", `line 4: key "mode" already set`},
		{"duplicate key after null", header + "mode:\nmode: Enforce", `key "mode" already set`},
		{"nested duplicate key", header + "entries: [{name: a, name: b}]", `line 3: key "name" already set`},
		{"anchor", header + "mode: &mode Report", "line 3: YAML anchors and aliases are not supported"},
		{"alias without anchor", header + "mode: *mode", "unknown anchor"},
		{"alias bomb", header + aliasBomb, "YAML anchors and aliases are not supported"},
		{"tag", header + "gossip: {keyFile: !!str 17}", "YAML tags are not supported"},
		{"merge key", header + "http: {<<: {profiling: true}}", "YAML merge keys are not supported"},
		{"list as key", header + "? [mode]\n: Report", "keys must be strings"},
		{"number as key", header + "nodeRecovery: {taint: {nodeSelector: {010: a}}}", "keys must be strings"},
		{"YAML 1.1 boolean as key", header + "nodeRecovery: {taint: {nodeSelector: {on: a}}}", "keys must be strings"},
		{"deep nesting", header + "presets: " + strings.Repeat("[", 100_000), "exceeded max depth"},
	} {
		t.Run(test.name, func(t *testing.T) {
			if _, err := Parse([]byte(test.text)); err == nil || !strings.Contains(err.Error(), test.wantErr) {
				t.Errorf("error = %v, want it to contain %q", err, test.wantErr)
			}
		})
	}
}

func TestParseAcceptsDocument(t *testing.T) {
	want := mustParse(t, "gracePeriod: 90s\nnodeRecovery: {taint: {nodeSelector: {'on': 'yes'}}}").Hash()
	for name, text := range map[string]string{
		"document markers": "# comment\n---\n" + header + `gracePeriod: 90s
nodeRecovery: {taint: {nodeSelector: {"on": "yes"}}}
...
`,
		"JSON with tabs": `{
	"apiVersion": "unstale.dev/v1alpha1",
	"kind": "AgentConfiguration",
	"gracePeriod": "90s",
	"nodeRecovery": {"taint": {"nodeSelector": {"on": "yes"}}}
}`,
	} {
		t.Run(name, func(t *testing.T) {
			if cfg, err := Parse([]byte(text)); err != nil || cfg.Hash() != want {
				t.Errorf("Parse() = %+v, %v, want a configuration with hash %s", cfg, err, want)
			}
		})
	}
}
