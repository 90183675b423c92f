package config

import (
	"strings"
	"testing"
)

// TestParseRejectsDocument verifies the errors for files that are malformed, or that use YAML features which could hide
// a setting or exhaust memory.
func TestParseRejectsDocument(t *testing.T) {
	// Expanding the aliases would take 50 GB.
	aliasBomb := "presets: [&a " + strings.Repeat("x", 500_000) + strings.Repeat(", *a", 100_000) + "]"
	// header has two lines, so the text that follows it starts on line 3.
	for _, test := range []struct{ name, text, wantErr string }{
		{name: "empty file", text: "", wantErr: "must contain an object"},
		{name: "empty document", text: "# comment\n---\n", wantErr: "must contain an object"},
		{name: "list", text: "- paused: true", wantErr: "must contain an object"},
		{name: "syntax error", text: header + "entries: [", wantErr: "yaml: line 3"},
		{
			name:    "second document",
			text:    header + "---\npaused: true",
			wantErr: "line 3: the file must contain a single YAML document",
		},
		{name: "malformed second document", text: header + "---\n[", wantErr: "did not find expected node content"},
		{name: "fields after the end marker", text: header + "...\npaused: true", wantErr: "expected <document start>"},
		{
			name:    "fields after a JSON object",
			text:    `{"apiVersion": "unstale.dev/v1alpha1", "kind": "AgentConfiguration"}` + "\npaused: true",
			wantErr: "did not find expected <document start>",
		},
		{name: "duplicate key", text: header + "paused: true\npaused: false", wantErr: `line 4: key "paused" already set`},
		{name: "duplicate key after null", text: header + "paused:\npaused: true", wantErr: `key "paused" already set`},
		{name: "nested duplicate key", text: header + "entries: [{name: a, name: b}]", wantErr: `line 3: key "name" already set`},
		{name: "anchor", text: header + "paused: &stop true", wantErr: "line 3: YAML anchors and aliases are not supported"},
		{name: "alias without anchor", text: header + "paused: *stop", wantErr: "unknown anchor"},
		{name: "alias bomb", text: header + aliasBomb, wantErr: "YAML anchors and aliases are not supported"},
		{name: "tag", text: header + "gossip: {keyFile: !!str 17}", wantErr: "YAML tags are not supported"},
		{name: "merge key", text: header + "http: {<<: {secureMetrics: true}}", wantErr: "YAML merge keys are not supported"},
		{name: "list as key", text: header + "? [paused]\n: true", wantErr: "keys must be strings"},
		{
			name:    "number as key",
			text:    header + "nodeRecovery: {taint: {nodeSelector: {010: a}}}",
			wantErr: "keys must be strings",
		},
		{
			name:    "YAML 1.1 boolean as key",
			text:    header + "nodeRecovery: {taint: {nodeSelector: {on: a}}}",
			wantErr: "keys must be strings",
		},
		{name: "deep nesting", text: header + "presets: " + strings.Repeat("[", 100_000), wantErr: "exceeded max depth"},
	} {
		t.Run(test.name, func(t *testing.T) {
			_, err := Parse([]byte(test.text))
			if err == nil || !strings.Contains(err.Error(), test.wantErr) {
				t.Errorf("error = %v, want it to contain %q", err, test.wantErr)
			}
		})
	}
}

// TestParseAcceptsDocument verifies that document markers and JSON yield the same configuration as plain YAML, and that
// words such as "on" are accepted if they are quoted.
func TestParseAcceptsDocument(t *testing.T) {
	want := encode(t, mustParse(t, "gracePeriod: 90s\nnodeRecovery: {taint: {nodeSelector: {'on': 'yes'}}}"))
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
			cfg, err := Parse([]byte(text))
			if err != nil || encode(t, cfg) != want {
				t.Errorf("Parse() = %+v, %v, want a configuration with hash %s", cfg, err, want)
			}
		})
	}
}
