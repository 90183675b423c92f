summary: >-
  Leases and CSINodes of deleted nodes. Leases are deleted; CSINodes are report-only, because their Node owns them.
impact: None is known beyond unused objects.
upstream: >-
  Fixed. The garbage collector deletes all but a Lease without an owner, which a current kubelet does not create.
manualStep: >-
  Kubernetes deletes the CSINode of a deleted Node. If it stays, check that kube-controller-manager runs, and delete the
  CSINode $OBJECT.
---
# Written by the kubelet on each node. Other components also use kube-node-lease, so unstale deletes a
# Lease only if it has expired and its holder equals its name.
#
# Warning: Prefer the CLI for this preset. The chart never selects it by itself, because enforcing it lets the token of every
# agent or Job delete any node's Lease. Root on one node could then make all other Nodes Unknown, and their pods unready.
#
# Checked against kubernetes/kubernetes@v1.37.2.
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
objects:
- name: node-leases
  resource: {group: coordination.k8s.io, version: v1, resource: leases}
  namespace: kube-node-lease
  labelSelector: "!k0s.k0sproject.io/lease-type" # excludes the Leases of k0s controllers, which are not always Nodes
  nodeName: {name: {}}
  trusted: true
- name: csi-nodes
  resource: {group: storage.k8s.io, version: v1, resource: csinodes}
  nodeName: {name: {}}
  trusted: true
  reportOnly: true
