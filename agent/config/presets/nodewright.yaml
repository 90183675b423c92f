summary: >-
  Entries for deleted nodes in the status of NVIDIA NodeWrights, and of the Skyhooks that they replace. Entries in
  nodePriority are report-only, because removing one can change the rollout order of live nodes.
impact: The status grows with each node that the cluster ever had.
upstream: Fixed. The operator removes the entries in releases since July 2025 (NVIDIA/nodewright#59).
manualStep: >-
  Upgrade the operator, which removes these entries in releases since July 2025. Do not edit nodePriority during a
  rollout, because that can change the order of live nodes.
---
# Written by the NodeWright operator.
#
# Checked against NVIDIA/nodewright@71ca22b (2026-05-01) for Skyhooks, and for NodeWrights, the API types at
# NVIDIA/nodewright@8c59135 and the code that writes their status at NVIDIA/nodewright@5f33c2a.
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
# A node's rollout order is its position in nodePriority plus nodeOrderOffset. The operator increments the offset for
# each key that it removes.
entries:
- name: nodewright-skyhooks
  resource: {group: skyhook.nvidia.com, version: v1alpha1, resource: skyhooks}
  paths:
  - path: status.nodeState
  - path: status.nodeStatus
  - path: status.nodeBootIds
  trusted: true
- name: nodewright-skyhooks-priority
  resource: {group: skyhook.nvidia.com, version: v1alpha1, resource: skyhooks}
  paths:
  - path: status.nodePriority
  trusted: true
  reportOnly: true
- name: nodewright-nodewrights
  resource: {group: nodewright.nvidia.com, version: v1alpha1, resource: nodewrights}
  paths:
  - path: status.nodeState
  - path: status.nodeStatus
  - path: status.nodeBootIds
  trusted: true
- name: nodewright-nodewrights-priority
  resource: {group: nodewright.nvidia.com, version: v1alpha1, resource: nodewrights}
  paths:
  - path: status.nodePriority
  trusted: true
  reportOnly: true
