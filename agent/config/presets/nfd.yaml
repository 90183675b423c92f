# Node Feature Discovery NodeFeatures and NodeResourceTopologies of deleted nodes, and entries for those nodes in the
# status of NodeFeatureGroups.
#
# Written by nfd-worker, nfd-topology-updater and nfd-master. The objects are cleaned up by nfd-gc, which also deletes
# those of a live node when its Node is re-registered. The NodeFeatureGroup entries remain until nfd-master evaluates
# the group again.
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
