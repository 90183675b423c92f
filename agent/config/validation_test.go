package config

import "testing"

// TestValidAtTheEdges: what lies just inside the bounds is taken. What lies outside is in testdata/errors.
func TestValidAtTheEdges(t *testing.T) {
	const target = "entries:\n- name: a\n  resource: {version: v1, resource: things}\n  paths: [{path: status.nodes}]\n"
	const bpf = "kernel: {bpfMaps: [{name: a, pinPath: /x, scope: Node, "
	for _, text := range []string{
		"gracePeriod: 1s\nsweepInterval: 1s\nmaxRemovals: 1\nactiveAgents: 1",
		"gracePeriod: 1h\nsweepInterval: 24h\nmaxRemovals: 4500\nactiveAgents: 10",
		"entries: [{name: a, resource: {version: v1, resource: things}, paths: [{path: status.nodes}], livenessSource: " +
			"{pods: {labelSelector: 'app in (a, b),!c'}}}]",
		"gossip: {port: 1, bindAddress: '::', advertiseAddress: '2001:db8::1', insecure: true}",
		"gossip: {port: 65535, bindAddress: 0.0.0.0, peers: ['[2001:db8::1]:1', 'Host.example.com:65535']}",
		"gossip: {service: {namespace: a, name: b}, keyFile: keys}",
		"http: {debugAddress: '127.0.0.1:0', metricsAddress: '127.0.0.1:0'}",
		"http: {debugAddress: '', metricsAddress: ''}",
		"http: {debugAddress: ':9810', metricsAddress: ':9811', secureMetrics: true, certFile: a, keyFile: b}",
		"http: {debugAddress: ':65535', metricsAddress: '[::1]:1', profiling: true}",
		target + "  clearOnStop: true\n  trusted: true",
		target + "  livenessSource: {}\n  names: [a.b]\n  namespace: a",
		target + "  livenessSource: {pods: {labelSelector: app}}",
		"entries: [{name: a, resource: {version: v1, resource: things}, paths: [{path: status.a}, {path: status.ab, " +
			"nodeField: node_name}]}]",
		"objects: [{name: a, resource: {version: v1, resource: things}, nodeName: {field: spec.nodeName}, keepIf: " +
			"{annotation: example.com/a, value: b}}]",
		"objects: [{name: a, resource: {group: example.com, version: v1, resource: nodes}, nodeName: {name: {}}, " +
			"keepIf: {annotation: example.com/a}}]",
		"kernel: {gracePeriod: 1s, maxRemovals: 1, stateDir: 'C:\\unstale'}",
		"kernel: {gracePeriod: 1h, maxRemovals: 4096, runtimeEndpoint: 'unix:///run/containerd/containerd.sock', hns: " +
			"{enabled: false, aclPrefix: ''}}",
		bpf + "ipFields: [{offset: 4, size: 16, family: {offset: 3, ipv4: 0, ipv6: 255}}, {offset: 0, size: 4}], " +
			"expect: {keySize: 20, name: fifteen_letters}}]}",
		bpf + "ipFields: [{offset: 0, size: 16, family: {offset: 16, ipv4: 1, ipv6: 2}}], expect: {type: LRUHash, " +
			"keySize: 17, valueSize: 8}, ownerInterface: {offset: 4}, keepIf: [{in: Value, offset: 7, size: 1, " +
			"mask: 0xff, equals: 0xff}, {in: Key, offset: 9, size: 8}]}]}",
		bpf + "ipFields: [{offset: 8, size: 16}], expect: {type: LPMTrie, keySize: 24}, prefixLength: {offset: 0, " +
			"baseBits: 32}}]}",
		bpf + "ipFields: [{offset: 4, size: 4}], expect: {type: LPMTrie}, prefixLength: {offset: 0, baseBits: 640}}]}",
		"nodeRecovery: {taint: {after: 1s, confirm: Label, nodeSelector: {a: ''}}, prune: {after: 2s, " +
			"minReadyEtcdMembers: 0, maxUnhealthy: 100%, interval: 1s}}",
		"nodeRecovery: {taint: {after: 10m}, prune: {maxUnhealthy: 1%, interval: 24h}, infrastructure: [{name: a, " +
			"resource: {version: v1, resource: things}, match: {annotation: example.com/a}}]}",
		"report: {name: ''}",
	} {
		mustParse(t, text)
	}
}

// TestOutsideTheEdges is the other side of TestValidAtTheEdges, where only the bound differs.
func TestOutsideTheEdges(t *testing.T) {
	for text, path := range map[string]string{
		"gracePeriod: 999ms":                                       "gracePeriod",
		"gracePeriod: 1h1s":                                        "gracePeriod",
		"sweepInterval: 999ms":                                     "sweepInterval",
		"sweepInterval: 24h1s":                                     "sweepInterval",
		"maxRemovals: 4501":                                        "maxRemovals",
		"activeAgents: 0":                                          "activeAgents",
		"activeAgents: 11":                                         "activeAgents",
		"maxRemovals: -1":                                          "maxRemovals",
		"gossip: {port: 65536}":                                    "gossip.port",
		"gossip: {advertiseAddress: '::'}":                         "gossip.advertiseAddress",
		"gossip: {peers: ['a:65536']}":                             "gossip.peers[0]",
		"http: {debugAddress: '::1:80'}":                           "http.debugAddress",
		"http: {metricsAddress: localhost}":                        "http.metricsAddress",
		"http: {certFile: a}":                                      "http.certFile",
		"http: {keyFile: a}":                                       "http.certFile",
		"http: {metricsAddress: '', secureMetrics: true}":          "http.secureMetrics",
		"kernel: {gracePeriod: 999ms}":                             "kernel.gracePeriod",
		"kernel: {maxRemovals: 4097}":                              "kernel.maxRemovals",
		"kernel: {hns: {aclPrefix: ''}}":                           "kernel.hns.aclPrefix",
		"kernel: {stateDir: //}":                                   "kernel.stateDir",
		"kernel: {stateDir: /..}":                                  "kernel.stateDir",
		"nodeRecovery: {taint: {after: 60s}, prune: {after: 60s}}": "nodeRecovery.prune.after",
		"nodeRecovery: {prune: {maxUnhealthy: 101%}}":              "nodeRecovery.prune.maxUnhealthy",
		"nodeRecovery: {prune: {interval: 24h1s}}":                 "nodeRecovery.prune.interval",
		"report: {name: ''}\nnodeRecovery: {}":                     "report.name",
		"entries: [{name: nodeRecovery, resource: {version: v1, resource: a}, paths: [{path: status.a}]}]": "entries[0].name",
		"entries: [{name: hns, resource: {version: v1, resource: a}, paths: [{path: status.a}]}]":          "entries[0].name",
	} {
		_, err := Parse([]byte(header + text))
		errs, _ := err.(Errors)
		if len(errs) != 1 || errs[0].Path != path {
			t.Errorf("%s: got %v, want one error at %s", text, err, path)
		}
	}
}
