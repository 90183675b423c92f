summary: >-
  Node Feature Discovery NodeFeatures and NodeResourceTopologies of deleted nodes, and entries for those nodes in the
  status of NodeFeatureGroups.
impact: Without nfd-gc, large objects accumulate, and NodeFeatureGroups can list deleted nodes.
upstream: Cleans up. nfd-gc deletes the objects, and nfd-master drops the entries when it next evaluates the group.
---
# Written by nfd-worker, nfd-topology-updater and nfd-master. Unlike unstale, nfd-gc also deletes the objects of a live
# node when its Node is re-registered.
#
# Checked against kubernetes-sigs/node-feature-discovery@76e6cc8 (2026-07-30).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
entries:
- name: nfd-feature-groups
  resource: {group: nfd.k8s-sigs.io, version: v1alpha1, resource: nodefeaturegroups}
  paths:
  - path: status.nodes
    nodeField: name
  trusted: true
objects:
- name: nfd-features
  resource: {group: nfd.k8s-sigs.io, version: v1alpha1, resource: nodefeatures}
  nodeName: {label: nfd.node.kubernetes.io/node-name}
  trusted: true
- name: node-resource-topologies
  resource: {group: topology.node.k8s.io, version: v1alpha2, resource: noderesourcetopologies}
  nodeName: {name: {}}
  trusted: true
