apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
maxRemovals: many
gracePeriod: 60
sweepInterval: soon
enforce: true
presets: nfd
report: unstale
gossip:
  port: 99999999999999999999999999
  insecure: "yes"
  keyFile: {path: /keys}
  peers: [1, ~, [a]]
http:
  debugAddress: 7950
  secureMetrics: 1
entries:
- not a target
- name: 17
  resource: [config.nri, v1alpha1, balloonspolicies]
  paths: status.nodes
- name: "a
    multi-line name"
  resource: {group: config.nri, version: 1.5, resource: balloonspolicies}
  paths: {path: status.nodes}
- ~
