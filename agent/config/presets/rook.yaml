summary: >-
  Rook exporter and crash collector Deployments of deleted nodes. OSDs are never selected. Agents require the
  CephCluster in rook-ceph.
impact: The pods of these Deployments stay Pending.
upstream: >-
  Leaks. The operator deletes exporters only once after it starts, and never deletes crash collectors (rook/rook#14265).
anyNamespace: true
---
# Written by the Rook operator for each node that runs Ceph pods.
#
# Checked against rook/rook@d0c3b9c (2026-08-21).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
# The labels identify these objects, so the CLI finds them in any namespace.
objects:
- name: rook-node-daemons
  resource: {group: apps, version: v1, resource: deployments}
  namespace: rook-ceph
  labelSelector: app in (rook-ceph-exporter,rook-ceph-crashcollector)
  nodeName: {label: node_name}
  ignoreOwnerKinds:
  - {group: ceph.rook.io, kind: CephCluster}
  trusted: true
