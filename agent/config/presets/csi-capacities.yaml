# CSIStorageCapacities of deleted nodes, for the node-local ScyllaDB, Azure and hostpath CSI drivers.
#
# Written by external-provisioner on each node (--node-deployment). Not cleaned up if the DaemonSet owns them, which is
# the default (kubernetes-csi/external-provisioner#1337).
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
