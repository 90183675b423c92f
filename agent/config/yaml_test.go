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
		// YAML forbids these, but stored configurations may have them.
		"comments without a space": header + `gracePeriod: "90s"# comment
nodeRecovery: {taint: {nodeSelector: {"on": "yes"}}}# comment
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

// TestErrorsNameTheRemedy has the ordinary slips in a file.
func TestErrorsNameTheRemedy(t *testing.T) {
	for body, want := range map[string]string{
		"enforce: [*]":                       `as in ["*"]`,
		"enforce:\n- *":                      `as in ["*"]`,
		"enforce: [*nfd]":                    "quote a value that starts with *",
		"report:\n\tname: x":                 "spaces instead of tabs",
		"report:\n  name: x\n\tother: y":     "spaces instead of tabs",
		"paused: true\n  gracePeriod: 1m":    "check the indentation",
		"report:\n    name: x\n  other: y":   "check the indentation",
		"paused:true\ngracePeriod: 1m":       "a space after each key",
		"presets: - nfd":                     "a line of its own",
		"presets:\n  - nfd\n  name: x":       "start each with a dash",
		"presets: [nfd\npaused: true":        "close each bracket",
		"report: {name: 'x}":                 "close the quote",
		`entries: [{pattern: "\d+"}]`:        "single quotes",
		`gossip: {keyFile: "C:\Users\x"}`:    "single quotes",
		"objects:\n- labelSelector: !shared": "quote a value that starts with an exclamation mark",
		"# caf\xe9\n":                        "save the file as UTF-8",
		"paused: \x1b[0mtrue":                "color codes",
		"gracePeriod: 2 days":                "such as 90s, 5m or 2d",
		"gossip: {peers: [a]}":               `such as "192.0.2.1:7947"`,
		"gossip: {port: 8000, peers: [a]}":   `such as "192.0.2.1:8000"`,
		"http: {metricsAddress: a}":          `such as "192.0.2.1:7951"`,
	} {
		if _, err := Parse([]byte(header + body)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", body, err, want)
		}
	}
}

func TestDurationsInDays(t *testing.T) {
	inDays := mustParse(t, "sweepInterval: 1d\nkernel: {gracePeriod: 0d1m}\nnodeRecovery: {taint: {after: 1d12h}, prune: {after: 1w}}\n"+
		minimalEntryTarget+"  gracePeriod: 0d1h")
	inHours := mustParse(t, "sweepInterval: 24h\nkernel: {gracePeriod: 1m}\nnodeRecovery: {taint: {after: 36h}, prune: {after: 168h}}\n"+
		minimalEntryTarget+"  gracePeriod: 1h")
	if encode(t, inDays) != encode(t, inHours) {
		t.Errorf("got %+v, want %+v", inDays, inHours)
	}
}
