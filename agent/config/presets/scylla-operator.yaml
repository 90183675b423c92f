summary: Conditions and node statuses of deleted nodes in ScyllaDB NodeConfigs.
impact: >-
  A NodeConfig grows by up to 19 conditions per node, and stays unavailable, progressing or degraded if a node was
  deleted in that state.
upstream: >-
  Leaks. Nothing removes the entries of a deleted node, and the operator includes them in the overall conditions.
---
# Written by the Scylla operator, and by its setup and tuning daemons on each node.
#
# Checked against scylladb/scylla-operator@adefed4 (2026-08-21).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
entries:
- name: scylla-node-configs
  resource: {group: scylla.scylladb.com, version: v1alpha1, resource: nodeconfigs}
  paths:
  - {path: status.nodeStatuses, nodeField: name}
  # The words around the name start with a capital letter, which a node name never has, so a type splits in only one way.
  - path: status.conditions
    nodeField: type
    pattern: '^(?:(?:Raid|Filesystem|Mount|LoopDevice|Job)Controller)?Node(?:Setup|Tune)?([a-z0-9][a-z0-9.-]*)(?:Available|Progressing|Degraded)$'
  trusted: true
