# NetApp TridentNodes of deleted nodes. Report-only, because volume access control depends on them.
#
# Written by Trident on each node. Cleaned up by the Trident controller. If it misses the Node deletion, use tridentctl
# (NetApp/trident#391).
#
# Checked against NetApp/trident@71dd716 (2026-07-31).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
objects:
- name: trident-nodes
  resource: {group: trident.netapp.io, version: v1, resource: tridentnodes}
  nodeName: {name: {}}
  trusted: true
  mode: Report
