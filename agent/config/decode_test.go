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
		{"unknown field", minimalEntryTarget + "  trustd: true", "entries[0].trustd: Forbidden: unknown field"},
		{"unknown field with null value", "mod:", "mod: Forbidden: unknown field"},
		{"wrong case", "Mode: Report", "Mode: Forbidden: unknown field"},
		{"field of metav1.Duration", "gracePeriod: {Duration: 5}", "gracePeriod: Invalid value"},
		{"invalid duration", minimalEntryTarget + "  gracePeriod: soon", `entries[0].gracePeriod: Invalid value: "soon": must be a duration`},
		{"duration without unit", "gracePeriod: 60", "gracePeriod: Invalid value: 60: must be a duration"},
		{"percentage without sign", "maxStale: 40", "maxStale: Invalid value: 40: must be a whole percentage"},
		{"fraction for integer", "maxRemovals: 1.5", "maxRemovals: Invalid value: 1.5: must be an integer"},
		{"list for string", "mode: [Report]", "mode: Invalid value"},
		{"number for string", editTarget("version: v1", "version: 1"), "entries[0].resource.version: Invalid value: 1: must be a string"},
		{"YAML 1.1 boolean for string", minimalEntryTarget + "  namespace: no", "entries[0].namespace: Invalid value: false: must be a string"},
		{"YAML 1.1 boolean in map", "nodeRecovery: {taint: {nodeSelector: {a: yes}}}", "nodeRecovery.taint.nodeSelector[a]: Invalid value: true"},
		{"string for boolean", minimalEntryTarget + "  trusted: 'true'", "entries[0].trusted: Invalid value"},
		{"string for object", editTarget("{version: v1, resource: things}", "things"), "entries[0].resource: Invalid value"},
		{"string for list", minimalEntryTarget + "  names: a", "entries[0].names: Invalid value"},
		{"string for list item", editTarget("{path: status.nodes}", "status.nodes"), "entries[0].paths[0]: Invalid value"},
		{"null list item", minimalEntryTarget + "  names: [~]", "entries[0].names[0]: Invalid value: null"},
	} {
		t.Run(test.name, func(t *testing.T) { assertSingleError(t, test.body, test.wantErr) })
	}
}

func TestInvalidListItemsKeepTheirIndexes(t *testing.T) {
	const wantErr = "entries[2].paths: Required value"
	_, err := Parse([]byte(header + "entries: [wrong, ~, {name: a, resource: {version: v1, resource: things}}]"))
	if err == nil || !strings.Contains(err.Error(), wantErr) {
		t.Errorf("error = %v, want it to contain %q", err, wantErr)
	}
}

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
