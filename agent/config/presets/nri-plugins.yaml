summary: >-
  Entries for deleted nodes in the status of NRI plugin policies (topology-aware, balloons and template), and the
  NodeResourceTopologies of those nodes.
impact: A policy's status grows with each lost node, and keeps showing its last result.
upstream: >-
  Leaks in some cases. An agent removes its entry only on a graceful shutdown (containers/nri-plugins#718), and the
  topologies stay unless nfd-gc is installed.
manualStep: If no node will be named $NODE again, delete the policy $OBJECT, and remove it from your manifests.
---
# Written by the plugin's agent on each node. Per-node policies (node.NAME) are created by users, so unstale only
# reports them.
#
# Checked against containers/nri-plugins@0705acc (2026-08-21).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
entries:
- name: nri-topology-aware
  resource: {group: config.nri, version: v1alpha1, resource: topologyawarepolicies}
  paths:
  - path: status.nodes
  trusted: true
- name: nri-balloons
  resource: {group: config.nri, version: v1alpha1, resource: balloonspolicies}
  paths:
  - path: status.nodes
  trusted: true
- name: nri-template
  resource: {group: config.nri, version: v1alpha1, resource: templatepolicies}
  paths:
  - path: status.nodes
  trusted: true
objects:
- name: node-resource-topologies
  resource: {group: topology.node.k8s.io, version: v1alpha2, resource: noderesourcetopologies}
  nodeName: {name: {}}
  trusted: true
- name: nri-topology-aware-of-node
  resource: {group: config.nri, version: v1alpha1, resource: topologyawarepolicies}
  nodeName: {name: {}, pattern: '^node\.(.+)$'}
  trusted: true
  reportOnly: true
- name: nri-balloons-of-node
  resource: {group: config.nri, version: v1alpha1, resource: balloonspolicies}
  nodeName: {name: {}, pattern: '^node\.(.+)$'}
  trusted: true
  reportOnly: true
- name: nri-template-of-node
  resource: {group: config.nri, version: v1alpha1, resource: templatepolicies}
  nodeName: {name: {}, pattern: '^node\.(.+)$'}
  trusted: true
  reportOnly: true
