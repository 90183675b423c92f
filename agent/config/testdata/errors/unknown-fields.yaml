apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
gracePerod: 5m
swepInterval: 1s
metadata: {name: unstale}
maxRemovals: 5
"strange\nname": 1
"": 2
entries:
- nmae: balloons
  resource: {group: config.nri, version: v1alpha1, resources: balloonspolicies}
  pats: [{path: status.nodes}]
  gracePerod: 5m
- name: templates
  resource: {group: config.nri, version: v1alpha1, resource: templatepolicies}
  paths: [{path: status.nodes}]
