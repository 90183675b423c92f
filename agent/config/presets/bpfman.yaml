summary: >-
  bpfman application states of deleted nodes. Report-only, because their finalizer stands for eBPF programs that may
  still be loaded.
impact: The application cannot be deleted, and stays pending or failed if a node was deleted in that state.
upstream: Leaks. Only the node's own agent removes the finalizer, and the operator waits for it.
manualStep: >-
  If the machine is gone, remove the finalizer of the state $OBJECT, and delete that state. Only the agent on $NODE
  would have removed the finalizer.
---
# Written by the bpfman agent on each node.
#
# Checked against bpfman/bpfman-operator@fc45fa6 (2026-06-23).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
objects:
- name: bpfman-cluster-application-states
  resource: {group: bpfman.io, version: v1alpha1, resource: clusterbpfapplicationstates}
  nodeName: {label: kubernetes.io/hostname}
  trusted: true
  reportOnly: true
- name: bpfman-application-states
  resource: {group: bpfman.io, version: v1alpha1, resource: bpfapplicationstates}
  nodeName: {label: kubernetes.io/hostname}
  trusted: true
  reportOnly: true
