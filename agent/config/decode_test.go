package config

import (
	"math"
	"strings"
	"testing"

	"github.com/unstale/unstale/test/framework"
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
			body:    "Mode: Report",
			wantErr: "Mode: Forbidden: unknown field",
		},
		{
			name:    "field of metav1.Duration",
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
			body:    "mode: [Report]",
			wantErr: "mode: Invalid value",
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
			wantErr: "nodeRecovery.taint.nodeSelector[a]: Invalid value: true",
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
			wantErr: "entries[0].names[0]: Invalid value: null",
		},
	} {
		t.Run(test.name, func(t *testing.T) { assertSingleError(t, test.body, test.wantErr) })
	}
}

// TestInvalidListItemsKeepTheirIndexes verifies that an error about the third item of a list has the index 2, even
// though the first two items cannot be decoded.
func TestInvalidListItemsKeepTheirIndexes(t *testing.T) {
	const wantErr = "entries[2].paths: Required value"
	_, err := Parse([]byte(header + "entries: [wrong, ~, {name: a, resource: {version: v1, resource: things}}]"))
	if err == nil || !strings.Contains(err.Error(), wantErr) {
		t.Errorf("error = %v, want it to contain %q", err, wantErr)
	}
}

// TestDecode64BitIntegers verifies that the largest uint64 is decoded exactly, in hexadecimal and in decimal, and that
// an omitted mask stays nil.
func TestDecode64BitIntegers(t *testing.T) {
	cfg := mustParse(t, `
kernel:
  bpfMaps:
  - name: a
    pinPath: /x
    ipFields: [{size: 4}]
    scope: Node
    keepIf:
    - {in: Key, size: 8, mask: 0xffffffffffffffff, equals: 18446744073709551615}
    - {in: Key, size: 8}
`)
	framework.Equal(t, cfg.Kernel.BPFMaps[0].KeepIf, []KeepBits{
		{In: "Key", Size: 8, Mask: new(uint64(math.MaxUint64)), Equals: math.MaxUint64},
		{In: "Key", Size: 8},
	})
}
