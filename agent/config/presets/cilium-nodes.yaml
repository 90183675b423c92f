# CiliumNodes of deleted nodes. Report-only, because their Node owns them.
#
# Written by the Cilium agent on each node. Cleaned up by the Kubernetes garbage collector, or by the Cilium operator if
# they have no owner.
#
# Checked against cilium/cilium v1.20.5 (2026-11-17).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
objects:
- name: cilium-nodes
  resource: {group: cilium.io, version: v2, resource: ciliumnodes}
  nodeName: {name: {}}
  trusted: true
  keepIfAnnotated: cilium.io/do-not-gc
  mode: Report
