summary: >-
  CSIStorageCapacities of deleted nodes, for the node-local ScyllaDB, Azure and hostpath CSI drivers. Needed only if the
  driver does not run with --capacity-ownerref-level=0.
impact: The objects accumulate, and the scheduler has to cache and search all of them.
upstream: >-
  Leaks in some cases. The garbage collector deletes them if a pod owns them, as in the manifests of all three drivers,
  but not if the DaemonSet does, which is external-provisioner's default (kubernetes-csi/external-provisioner#1337).
---
# Written by external-provisioner on each node (--node-deployment).
#
# Checked against scylladb/local-csi-driver@a341561 (2026-08-21), Azure/local-csi-driver@cda8915 (2026-08-21),
# kubernetes-csi/csi-driver-host-path@1f2b2e6 (2026-07-27) and kubernetes-csi/external-provisioner@0688604 (2026-08-17).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
# The label selector excludes the capacities of a central provisioner, and those created manually for future nodes.
objects:
- name: csi-capacities-scylla
  resource: {group: storage.k8s.io, version: v1, resource: csistoragecapacities}
  labelSelector: csi.storage.k8s.io/managed-by,csi.storage.k8s.io/managed-by!=external-provisioner
  nodeName: {field: "nodeTopology.matchLabels[local.csi.scylladb.com/node]"}
  trusted: true
- name: csi-capacities-azure
  resource: {group: storage.k8s.io, version: v1, resource: csistoragecapacities}
  labelSelector: csi.storage.k8s.io/managed-by,csi.storage.k8s.io/managed-by!=external-provisioner
  nodeName: {field: "nodeTopology.matchLabels[topology.localdisk.csi.acstor.io/node]"}
  trusted: true
- name: csi-capacities-hostpath
  resource: {group: storage.k8s.io, version: v1, resource: csistoragecapacities}
  labelSelector: csi.storage.k8s.io/managed-by,csi.storage.k8s.io/managed-by!=external-provisioner
  nodeName: {field: "nodeTopology.matchLabels[topology.hostpath.csi/node]"}
  trusted: true
