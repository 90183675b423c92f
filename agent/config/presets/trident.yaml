summary: NetApp TridentNodes of deleted nodes. Report-only, because volume access control depends on them.
impact: Trident keeps a deleted node among those that volume access control is based on.
upstream: >-
  Leaks in some cases. The controller cleans up unless it misses the Node deletion (NetApp/trident#391), but keeps a
  node on purpose while volumes are published to it.
manualStep: >-
  If the machine is gone, run `tridentctl delete node $NODE`. Trident keeps the node on purpose while `tridentctl get
  publication --node $NODE` lists volumes. In that case, free those volumes from their pods and VolumeAttachments.
  Trident removes the node when the last one is detached.
---
# Written by Trident on each node.
#
# Checked against NetApp/trident@71dd716 (2026-07-31).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
objects:
- name: trident-nodes
  resource: {group: trident.netapp.io, version: v1, resource: tridentnodes}
  nodeName: {name: {}}
  trusted: true
  reportOnly: true
