apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
grcae: 5m
Mode: Report
swepInterval: 1s
metadata: {name: unstale}
maxRemovals: 5
"strange\nname": 1
"": 2
maxRemovals: 7
maxRemovals: 8
entries:
- nmae: balloons
  resource: {group: config.nri, version: v1alpha1, resources: balloonspolicies}
  pats: [{path: status.nodes}]
  livenessSource: {nodes: {}}
  grcae: 5m
- name: templates
  resource: {group: config.nri, version: v1alpha1, resource: templatepolicies}
  paths: [{path: status.nodes, path: status.other}]
  livenessSource: {node: {name: x}}
