apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
report: {}
http: {metricsAddress: "", secureMetrics: true}
gossip: {service: {}}
entries:
- {}
- name: Under_scored
  resource: {group: Config, version: V1, resource: TopologyAwarePolicy}
  namespace: a.b
  names: [ok, Not OK, ok]
  paths:
  - {}
  - path: status
  - path: spec.nodes
  - path: status.nodes
  - path: status.nodes
  - path: status.nodes.inner
  - path: status.list.items
    nodeField: "."
    pattern: "(.+)"
  - {path: metadata.annotations, pattern: "^node-(.+)$"}
  - path: status.list
    nodeField: name
- name: conntrack
  resource: {version: v1, resource: pods/status}
  paths: [{path: status.names}]
- name: twice
  resource: {version: v1, resource: things}
  paths: [{path: status.nodes}]
- name: twice
  resource: {version: v1, resource: things}
  paths: [{path: status.nodes}]
