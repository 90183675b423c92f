apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
enforce: ["*"]
gracePeriod: 1s
maxStale: 100%
entries:
- name: status
  resource: {group: c5531.example.com, version: v1, resource: widgets}
  paths: [{path: status.nodes}, {path: status.list, nodeField: node}]
  trusted: true
- name: metadata
  resource: {group: c5531.example.com, version: v1, resource: widgets}
  paths:
  - {path: metadata.finalizers, pattern: '^example\.com/node-(.+)$'}
  - {path: metadata.annotations, keys: [example.com/holder], nodeField: .}
  trusted: true
objects:
- name: maps
  resource: {version: v1, resource: configmaps}
  namespace: c5531
  labelSelector: example.com/node
  nodeName: {label: example.com/node}
  trusted: true
