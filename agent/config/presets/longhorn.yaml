summary: Longhorn Node objects of deleted nodes. Report-only, because their replicas may be the last copy of a volume.
impact: Longhorn keeps listing the node and its replicas until someone removes them.
upstream: >-
  Leaks in some cases. Longhorn cleans up only after you set allowScheduling to false and remove the node's replicas and
  engines (longhorn/longhorn#13494).
manualStep: >-
  Make sure that every volume has a healthy replica on another node. In Longhorn, set allowScheduling to false for
  $NODE, remove its replicas and engines, and then delete the Longhorn node.
---
# Written by longhorn-manager on each node.
#
# Checked against longhorn/longhorn-manager@5ddaa36 (2026-08-21).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
objects:
- name: longhorn-nodes
  resource: {group: longhorn.io, version: v1beta2, resource: nodes}
  nodeName: {name: {}}
  trusted: true
  reportOnly: true
