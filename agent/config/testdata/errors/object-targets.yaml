apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
entries:
- name: things
  resource: {version: v1, resource: things}
  paths: [{path: status.nodes}]
objects:
- name: things
  resource: {version: v1, resource: nodes}
  namespace: A
  nodeName: {}
  labelSelector: "=="
- name: conntrack
  resource: {group: a.example.com, version: v1}
  nodeName: {label: "not a label", name: {}}
  keepIfAnnotated: not an annotation
  gracePeriod: 2h
- name: fields
  resource: {group: a.example.com, version: v1, resource: things}
  nodeName: {field: spec.nodeName, pattern: "node-.*"}
- name: metadata
  resource: {group: example.com, version: v1, resource: things}
  nodeName: {field: metadata.generation}
- name: owner
  resource: {group: example.com, version: v1, resource: things}
  nodeName: {field: metadata.ownerReferences.Node}
- name: owners
  resource: {group: a.example.com, version: v1, resource: things}
  nodeName: {name: {}}
  labelSelector: " "
  ignoreOwnerKinds: [{group: ceph.rook.io/v1, kind: cephclusters}, {group: apps}, {kind: Node}]
