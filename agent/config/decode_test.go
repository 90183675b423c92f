package config

import (
	"strings"
	"testing"
)

// TestDecodeErrors checks that each decoding error names its field, and that validation does not report the same field
// again.
func TestDecodeErrors(t *testing.T) {
	editTarget := func(from, to string) string { return strings.Replace(minimalEntryTarget, from, to, 1) }
	for _, test := range []struct{ name, body, wantErr string }{
		{
			name:    "unknown field",
			body:    minimalEntryTarget + "  trustd: true",
			wantErr: "entries[0].trustd: Forbidden: unknown field",
		},
		{
			name:    "unknown field with null value",
			body:    "mod:",
			wantErr: "mod: Forbidden: unknown field",
		},
		{
			name:    "wrong case",
			body:    "Paused: true",
			wantErr: "Paused: Forbidden: unknown field",
		},
		{
			name:    "field of the Go type of a duration",
			body:    "gracePeriod: {Duration: 5}",
			wantErr: "gracePeriod: Invalid value",
		},
		{
			name:    "invalid duration",
			body:    minimalEntryTarget + "  gracePeriod: soon",
			wantErr: `entries[0].gracePeriod: Invalid value: "soon": must be a duration`,
		},
		{
			name:    "duration without unit",
			body:    "gracePeriod: 60",
			wantErr: "gracePeriod: Invalid value: 60: must be a duration",
		},
		{
			name:    "percentage without sign",
			body:    "maxStale: 40",
			wantErr: "maxStale: Invalid value: 40: must be a whole percentage",
		},
		{
			name:    "fraction for integer",
			body:    "maxRemovals: 1.5",
			wantErr: "maxRemovals: Invalid value: 1.5: must be an integer",
		},
		{
			name:    "list for string",
			body:    "report: {name: [a]}",
			wantErr: "report.name: Invalid value",
		},
		{
			name:    "number for string",
			body:    editTarget("version: v1", "version: 1"),
			wantErr: "entries[0].resource.version: Invalid value: 1: must be a string",
		},
		{
			name:    "YAML 1.1 boolean for string",
			body:    minimalEntryTarget + "  namespace: no",
			wantErr: "entries[0].namespace: Invalid value: false: must be a string",
		},
		{
			name:    "YAML 1.1 boolean in map",
			body:    "nodeRecovery: {taint: {nodeSelector: {a: yes}}}",
			wantErr: "nodeRecovery.taint.nodeSelector.a: Invalid value: true",
		},
		{
			name:    "string for boolean",
			body:    minimalEntryTarget + "  trusted: 'true'",
			wantErr: "entries[0].trusted: Invalid value",
		},
		{
			name:    "string for object",
			body:    editTarget("{version: v1, resource: things}", "things"),
			wantErr: "entries[0].resource: Invalid value",
		},
		{
			name:    "string for list",
			body:    minimalEntryTarget + "  names: a",
			wantErr: "entries[0].names: Invalid value",
		},
		{
			name:    "string for list item",
			body:    editTarget("{path: status.nodes}", "status.nodes"),
			wantErr: "entries[0].paths[0]: Invalid value",
		},
		{
			name:    "null list item",
			body:    minimalEntryTarget + "  names: [~]",
			wantErr: "entries[0].names[0]: Required value",
		},
		{
			name:    "malformed path",
			body:    editTarget("status.nodes", "status..nodes"),
			wantErr: `entries[0].paths[0].path: Invalid value: "status..nodes": a name is missing`,
		},
		{
			name:    "malformed pattern",
			body:    editTarget("status.nodes", "status.nodes, pattern: ("),
			wantErr: "entries[0].paths[0].pattern: Invalid value: error parsing regexp",
		},
		{
			name:    "boolean for nodeName.name",
			body:    "objects: [{nodeName: {name: false}}]",
			wantErr: "objects[0].nodeName.name: Invalid value: false: must be an object",
		},
		{
			name:    "field that only Go can set",
			body:    minimalEntryTarget + "  MaxStale: 100",
			wantErr: "entries[0].MaxStale: Forbidden: unknown field",
		},
		{
			name:    "unknown field in a type that decodes itself",
			body:    bpfMapConfig("ipFields: [{size: 4, rol: Source}]"),
			wantErr: "kernel.bpfMaps[0].ipFields[0].rol: Forbidden: unknown field",
		},
	} {
		t.Run(test.name, func(t *testing.T) { assertSingleError(t, test.body, test.wantErr) })
	}
}

// TestNullListItemsAreRejected verifies that no list treats null as an item with default values.
func TestNullListItemsAreRejected(t *testing.T) {
	for _, body := range []string{
		"presets: [~]",
		"gossip: {peers: [~]}",
		"entries: [~]",
		"objects: [~]",
		entryTargetConfig("name: a, paths: [~]"),
		entryTargetConfig("name: a, paths: [{path: metadata.labels, nodeField: ., keys: [~]}]"),
		"objects: [{name: a, resource: {version: v1, resource: things}, nodeName: {name: {}}, labelSelector: a=b, ignoreOwnerKinds: [~]}]",
		"kernel: {podIPAnnotations: [~]}",
		"kernel: {ipsets: [~]}",
		"kernel: {bpfMaps: [~]}",
		bpfMapConfig("ipFields: [~]"),
		bpfMapConfig("ipFields: [{size: 4}], otherLayouts: [~]"),
		"nodeRecovery: {infrastructure: [~]}",
	} {
		if _, err := Parse([]byte(header + body)); err == nil || !strings.Contains(err.Error(), "[0]") {
			t.Errorf("%s: got error %v, want one for the item", body, err)
		}
	}
}
