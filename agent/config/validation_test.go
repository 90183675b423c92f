package config

import (
	"fmt"
	"strings"
	"testing"
)

// bpfMapConfig returns a kernel section with one BPF map target, which has the given additional fields.
func bpfMapConfig(fields string) string {
	return fmt.Sprintf("kernel: {bpfMaps: [{name: a, pinPath: /x, writer: PerSandbox, scope: Node, %s}]}", fields)
}

// entryTargetConfig returns an entries section with one target, which has the given fields and a valid resource.
func entryTargetConfig(fields string) string {
	return fmt.Sprintf("entries: [{resource: {version: v1, resource: things}, %s}]", fields)
}

// TestValidationAcceptsBoundaryValues verifies that values at the limits of their ranges, and unusual but valid
// combinations of fields, are accepted.
func TestValidationAcceptsBoundaryValues(t *testing.T) {
	for name, body := range map[string]string{
		"minimum values":           "gracePeriod: 1s\nsweepInterval: 1s\nmaxStale: 1%\nmaxRemovals: 1",
		"maximum values":           "gracePeriod: 1h\nsweepInterval: 24h\nmaxStale: 100%\nmaxRemovals: 4500",
		"report disabled":          "report: {name: ''}",
		"gossip over IPv6":         "gossip: {port: 1, bindAddress: '::', advertiseAddress: '2001:db8::1', insecure: true}",
		"gossip peers":             "gossip: {port: 65535, bindAddress: 0.0.0.0, peers: ['[2001:db8::1]:1', 'Host.example.com:65535']}",
		"gossip service":           "gossip: {service: {namespace: a, name: b}, keyFile: keys}",
		"HTTP on free ports":       "http: {debugAddress: '127.0.0.1:0', metricsAddress: '127.0.0.1:0'}",
		"HTTP disabled":            "http: {debugAddress: '', metricsAddress: ''}",
		"HTTPS":                    "http: {debugAddress: ':7950', metricsAddress: ':7951', secureMetrics: true, certFile: a, keyFile: b}",
		"HTTP port range":          "http: {debugAddress: ':65535', metricsAddress: '[::1]:1'}",
		"clearOnStop":              minimalEntryTarget + "  clearOnStop: true\n  trusted: true",
		"names and namespace":      minimalEntryTarget + "  names: [a.b]\n  namespace: a",
		"paths with shared prefix": entryTargetConfig("name: a, paths: [{path: status.a}, {path: status.ab, nodeField: node_name}]"),

		"nodes of another group": `
objects:
- name: a
  resource: {group: example.com, version: v1, resource: nodes}
  nodeName: {name: {}}
  keepIfAnnotated: example.com/a`,

		"kernel minimum values":   "kernel: {gracePeriod: 1s}",
		"kernel maximum values":   "kernel: {gracePeriod: 1h}",
		"Windows state directory": `kernel: {stateDir: 'C:\unstale'}`,
		"runtime endpoint":        "kernel: {runtimeEndpoint: 'unix:///run/containerd/containerd.sock'}",
		"HNS disabled":            "kernel: {hns: {enabled: false, aclPrefix: ''}}",
		"IP at the end of the key, longest map name": bpfMapConfig(`
  ipFields: [{offset: 4, size: 16}, {offset: 0, size: 4}],
  expect: {type: LRUHash, keySize: 20, name: fifteen_letters}`),

		"shortest recovery delays":  "nodeRecovery: {confirm: Label, taint: {after: 1s, nodeSelector: {a: ''}}, prune: {after: 2s}}",
		"loosest recovery guards":   "nodeRecovery: {prune: {minReadyEtcdMembers: 0}, maxUnhealthy: 100%}",
		"strictest recovery guards": "nodeRecovery: {taint: {after: 10m}, maxUnhealthy: 1%}",
		"match by annotation": `
nodeRecovery:
  infrastructure:
  - {resource: {version: v1, resource: things}, match: {providerID: spec.id}}`,
	} {
		t.Run(name, func(t *testing.T) { mustParse(t, body) })
	}
}

// TestValidationRejectsBoundaryValues checks values just outside the valid range, and other values and combinations of
// fields that are almost valid. Each must cause a single error at path. TestErrorMessages covers the other rules.
func TestValidationRejectsBoundaryValues(t *testing.T) {
	for _, test := range []struct{ path, body string }{
		{path: "gracePeriod", body: "gracePeriod: 999ms"},
		{path: "gracePeriod", body: "gracePeriod: 1h1s"},
		{path: "sweepInterval", body: "sweepInterval: 999ms"},
		{path: "sweepInterval", body: "sweepInterval: 24h1s"},
		{path: "maxStale", body: "maxStale: 101%"},
		{path: "maxRemovals", body: "maxRemovals: -1"},
		{path: "maxRemovals", body: "maxRemovals: 4501"},
		{path: "report.name", body: "report: {name: " + strings.Repeat("a", 64) + "}"}, // too long for the label of the history
		{path: "report.name", body: "report: {name: ''}\nnodeRecovery: {}"},            // nodeRecovery needs the report
		{path: "gossip.port", body: "gossip: {port: 65536}"},
		{path: "gossip.advertiseAddress", body: "gossip: {advertiseAddress: '::'}"}, // a wildcard address
		{path: "gossip.peers[0]", body: "gossip: {peers: ['a:65536']}"},
		{path: "http.debugAddress", body: "http: {debugAddress: '::1:80'}"},      // IPv6 without brackets
		{path: "http.metricsAddress", body: "http: {metricsAddress: localhost}"}, // no port
		{path: "http.keyFile", body: "http: {certFile: a}"},
		{path: "http.certFile", body: "http: {keyFile: a}"},
		{path: "http.secureMetrics", body: "http: {metricsAddress: '', secureMetrics: true}"},
		// These names are reserved for built-in targets.
		{path: "entries[0].name", body: entryTargetConfig("name: nodeRecovery, paths: [{path: status.a}]")},
		{path: "entries[0].name", body: entryTargetConfig("name: hns, paths: [{path: status.a}]")},
		// clearOnStop requires paths under status.
		{
			path: "entries[0].clearOnStop",
			body: entryTargetConfig("name: a, paths: [{path: metadata.labels, pattern: '^node-(.+)$'}], clearOnStop: true"),
		},
		{
			path: "entries[0].clearOnStop",
			body: entryTargetConfig("name: a, paths: [{path: metadata.finalizers, pattern: '^node-(.+)$'}], clearOnStop: true"),
		},
		// A path in the metadata needs a pattern that does not match every entry. Labels and annotations with a
		// nodeField need the keys field instead.
		{path: "entries[0].paths[0].pattern", body: entryTargetConfig("name: a, paths: [{path: metadata.finalizers}]")},
		{
			path: "entries[0].paths[0].pattern",
			body: entryTargetConfig("name: a, paths: [{path: metadata.labels, pattern: '^(.+)$'}]"),
		},
		{
			path: "entries[0].paths[0].keys",
			body: entryTargetConfig("name: a, paths: [{path: metadata.annotations, nodeField: ., pattern: '^([a-z0-9-]+)$'}]"),
		},
		{path: "entries[0].names[0]", body: minimalEntryTarget + "  names: ['']"},
		{path: "kernel.gracePeriod", body: "kernel: {gracePeriod: 999ms}"},
		{path: "kernel.hns.aclPrefix", body: "kernel: {hns: {aclPrefix: ''}}"},
		{path: "kernel.stateDir", body: "kernel: {stateDir: //}"},  // equivalent to /
		{path: "kernel.stateDir", body: "kernel: {stateDir: /..}"}, // equivalent to /
		// prune.after must be longer than taint.after.
		{path: "nodeRecovery.prune.after", body: "nodeRecovery: {taint: {after: 60s}, prune: {after: 60s}}"},
		{path: "nodeRecovery.maxUnhealthy", body: "nodeRecovery: {maxUnhealthy: 101%}"},
	} {
		t.Run(test.path, func(t *testing.T) { assertSingleError(t, test.body, test.path+": ") })
	}
}

// TestEmptyNamesAreRejected verifies that an empty list of names is an error, instead of selecting every resource.
func TestEmptyNamesAreRejected(t *testing.T) {
	const want = "entries[0].names: Invalid value: []: must not be empty; omit the field to select all resources"
	assertSingleError(t, minimalEntryTarget+"  names: []", want)
}
