summary: FRR-K8s FRRNodeStates of deleted nodes.
impact: Deleted nodes still appear to have an FRR configuration and status.
upstream: Fixed. The status cleaner, which was added in July 2025, deletes them.
---
# Written by the FRR-K8s daemon on each node. BGPSessionStates are owned by the daemon's pod and deleted with it.
#
# Checked against metallb/frr-k8s@43dd6d6 (2026-06-24).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
objects:
- name: frr-node-states
  resource: {group: frrk8s.metallb.io, version: v1beta1, resource: frrnodestates}
  nodeName: {name: {}}
  trusted: true
