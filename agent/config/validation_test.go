package config

import (
	"fmt"
	"testing"
)

// bpfMapConfig returns a kernel section with one BPF map target, which has the given additional fields.
func bpfMapConfig(fields string) string {
	return fmt.Sprintf("kernel: {bpfMaps: [{name: a, pinPath: /x, scope: Node, %s}]}", fields)
}

// entryTargetConfig returns an entries section with one target, which has the given fields and a valid resource.
func entryTargetConfig(fields string) string {
	return fmt.Sprintf("entries: [{resource: {version: v1, resource: things}, %s}]", fields)
}

func TestValidationAcceptsBoundaryValues(t *testing.T) {
	for name, body := range map[string]string{
		"minimum values":           "gracePeriod: 1s\nsweepInterval: 1s\nmaxStale: 1%\nmaxRemovals: 1\nactiveAgents: 1",
		"maximum values":           "gracePeriod: 1h\nsweepInterval: 24h\nmaxStale: 100%\nmaxRemovals: 4500\nactiveAgents: 10",
		"report disabled":          "report: {name: ''}",
		"gossip over IPv6":         "gossip: {port: 1, bindAddress: '::', advertiseAddress: '2001:db8::1', insecure: true}",
		"gossip peers":             "gossip: {port: 65535, bindAddress: 0.0.0.0, peers: ['[2001:db8::1]:1', 'Host.example.com:65535']}",
		"gossip service":           "gossip: {service: {namespace: a, name: b}, keyFile: keys}",
		"HTTP on free ports":       "http: {debugAddress: '127.0.0.1:0', metricsAddress: '127.0.0.1:0'}",
		"HTTP disabled":            "http: {debugAddress: '', metricsAddress: ''}",
		"HTTPS":                    "http: {debugAddress: ':9810', metricsAddress: ':9811', secureMetrics: true, certFile: a, keyFile: b}",
		"HTTP port range":          "http: {debugAddress: ':65535', metricsAddress: '[::1]:1', profiling: true}",
		"clearOnStop":              minimalEntryTarget + "  clearOnStop: true\n  trusted: true",
		"empty liveness source":    minimalEntryTarget + "  livenessSource: {}",
		"names and namespace":      minimalEntryTarget + "  names: [a.b]\n  namespace: a",
		"existence selector":       minimalEntryTarget + "  livenessSource: {pods: {labelSelector: app}}",
		"set-based selector":       minimalEntryTarget + "  livenessSource: {pods: {labelSelector: 'app in (a, b),!c'}}",
		"paths with shared prefix": entryTargetConfig("name: a, paths: [{path: status.a}, {path: status.ab, nodeField: node_name}]"),
		"keepIf with value":        "objects: [{name: a, resource: {version: v1, resource: things}, nodeName: {field: spec.nodeName}, keepIf: {annotation: example.com/a, value: b}}]",
		"nodes of another group":   "objects: [{name: a, resource: {group: example.com, version: v1, resource: nodes}, nodeName: {name: {}}, keepIf: {annotation: example.com/a}}]",

		"kernel minimum values":     "kernel: {gracePeriod: 1s, maxRemovals: 1}",
		"kernel maximum values":     "kernel: {gracePeriod: 1h, maxRemovals: 4096}",
		"Windows state directory":   `kernel: {stateDir: 'C:\unstale'}`,
		"runtime endpoint":          "kernel: {runtimeEndpoint: 'unix:///run/containerd/containerd.sock'}",
		"HNS disabled":              "kernel: {hns: {enabled: false, aclPrefix: ''}}",
		"family before the IP":      bpfMapConfig("ipFields: [{offset: 4, size: 16, family: {offset: 3, ipv4: 0, ipv6: 255}}, {offset: 0, size: 4}], expect: {keySize: 20, name: fifteen_letters}"),
		"family after the IP":       bpfMapConfig("ipFields: [{offset: 0, size: 16, family: {offset: 16, ipv4: 1, ipv6: 2}}], expect: {type: LRUHash, keySize: 17}"),
		"fields at the end":         bpfMapConfig("ipFields: [{size: 4}], expect: {keySize: 17, valueSize: 8}, ownerInterface: {offset: 4}, keepIf: [{in: Value, offset: 7, size: 1, mask: 0xff, equals: 0xff}, {in: Key, offset: 9, size: 8}]"),
		"prefix fills the key":      bpfMapConfig("ipFields: [{offset: 8, size: 16}], expect: {type: LPMTrie, keySize: 24}, prefixLength: {offset: 0, baseBits: 32}"),
		"prefix without a key size": bpfMapConfig("ipFields: [{offset: 4, size: 4}], expect: {type: LPMTrie}, prefixLength: {offset: 0, baseBits: 640}"),

		"shortest recovery delays":  "nodeRecovery: {taint: {after: 1s, confirm: Label, nodeSelector: {a: ''}}, prune: {after: 2s, interval: 1s}}",
		"loosest recovery guards":   "nodeRecovery: {prune: {minReadyEtcdMembers: 0, maxUnhealthy: 100%}}",
		"strictest recovery guards": "nodeRecovery: {taint: {after: 10m}, prune: {maxUnhealthy: 1%, interval: 24h}}",
		"match by annotation":       "nodeRecovery: {infrastructure: [{name: a, resource: {version: v1, resource: things}, match: {annotation: example.com/a}}]}",
	} {
		t.Run(name, func(t *testing.T) { mustParse(t, body) })
	}
}

// TestValidationRejectsBoundaryValues checks values just outside the valid range. TestErrorMessages covers the other
// validation rules.
func TestValidationRejectsBoundaryValues(t *testing.T) {
	for _, test := range []struct{ path, body string }{
		{"gracePeriod", "gracePeriod: 999ms"},
		{"gracePeriod", "gracePeriod: 1h1s"},
		{"sweepInterval", "sweepInterval: 999ms"},
		{"sweepInterval", "sweepInterval: 24h1s"},
		{"maxStale", "maxStale: 101%"},
		{"maxRemovals", "maxRemovals: -1"},
		{"maxRemovals", "maxRemovals: 4501"},
		{"activeAgents", "activeAgents: 0"},
		{"activeAgents", "activeAgents: 11"},
		{"report.name", "report: {name: ''}\nnodeRecovery: {}"},
		{"gossip.port", "gossip: {port: 65536}"},
		{"gossip.advertiseAddress", "gossip: {advertiseAddress: '::'}"},
		{"gossip.peers[0]", "gossip: {peers: ['a:65536']}"},
		{"http.debugAddress", "http: {debugAddress: '::1:80'}"},
		{"http.metricsAddress", "http: {metricsAddress: localhost}"},
		{"http.keyFile", "http: {certFile: a}"},
		{"http.certFile", "http: {keyFile: a}"},
		{"http.secureMetrics", "http: {metricsAddress: '', secureMetrics: true}"},
		{"entries[0].name", entryTargetConfig("name: nodeRecovery, paths: [{path: status.a}]")},
		{"entries[0].name", entryTargetConfig("name: hns, paths: [{path: status.a}]")},
		{"entries[0].clearOnStop", entryTargetConfig("name: a, paths: [{path: metadata.labels, pattern: '^node-(.+)$'}], clearOnStop: true")},
		{"entries[0].clearOnStop", entryTargetConfig("name: a, paths: [{path: metadata.finalizers, pattern: '^node-(.+)$'}], clearOnStop: true")},
		{"entries[0].removeLastFinalizer", entryTargetConfig("name: a, paths: [{path: status.nodes}], removeLastFinalizer: true")},
		{"entries[0].paths[0].pattern", entryTargetConfig("name: a, paths: [{path: metadata.finalizers}]")},
		{"entries[0].paths[0].pattern", entryTargetConfig("name: a, paths: [{path: metadata.labels, pattern: '^(.+)$'}]")},
		{"entries[0].paths[0].keys", entryTargetConfig("name: a, paths: [{path: metadata.annotations, nodeField: ., pattern: '^([a-z0-9-]+)$'}]")},
		{"entries[0].names[0]", minimalEntryTarget + "  names: ['']"},
		{"entries[0].livenessSource.pods.labelSelector", minimalEntryTarget + "  livenessSource: {pods: {labelSelector: null}}"},
		{"entries[0].livenessSource.pods.labelSelector", minimalEntryTarget + "  livenessSource: {pods: {labelSelector: ' '}}"},
		{"kernel.gracePeriod", "kernel: {gracePeriod: 999ms}"},
		{"kernel.maxRemovals", "kernel: {maxRemovals: 4097}"},
		{"kernel.hns.aclPrefix", "kernel: {hns: {aclPrefix: ''}}"},
		{"kernel.stateDir", "kernel: {stateDir: //}"},
		{"kernel.stateDir", "kernel: {stateDir: /..}"},
		{"nodeRecovery.prune.after", "nodeRecovery: {taint: {after: 60s}, prune: {after: 60s}}"},
		{"nodeRecovery.prune.maxUnhealthy", "nodeRecovery: {prune: {maxUnhealthy: 101%}}"},
		{"nodeRecovery.prune.interval", "nodeRecovery: {prune: {interval: 24h1s}}"},
	} {
		t.Run(test.path, func(t *testing.T) { assertSingleError(t, test.body, test.path+": ") })
	}
}

// TestEmptyNamesAreRejected verifies that an empty list of names is an error, instead of selecting every resource.
func TestEmptyNamesAreRejected(t *testing.T) {
	const want = "entries[0].names: Invalid value: []: must not be empty; omit the field to select all resources"
	assertSingleError(t, minimalEntryTarget+"  names: []", want)
}
