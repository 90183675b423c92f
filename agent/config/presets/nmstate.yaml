# NMState NodeNetworkStates of deleted nodes. Report-only, because their Node owns them.
#
# Written by the NMState handler on each node. Cleaned up by the Kubernetes garbage collector.
#
# Checked against nmstate/kubernetes-nmstate@c975275 (2026-07-20).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
objects:
- name: node-network-states
  resource: {group: nmstate.io, version: v1beta1, resource: nodenetworkstates}
  nodeName: {name: {}}
  trusted: true
  mode: Report
