# Entries for deleted nodes in the status of Skyhooks, for NVIDIA NodeWright (formerly Skyhook).
#
# Written by the NodeWright operator. Cleaned up by the operator in releases since July 2025 (NVIDIA/nodewright#59).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
entries:
- name: nodewright-skyhooks
  resource: {group: skyhook.nvidia.com, version: v1alpha1, resource: skyhooks}
  paths:
  - path: status.nodeState
  - path: status.nodeStatus
  - path: status.nodeBootIds
  - path: status.nodePriority
  trusted: true
