# SriovNetworkNodeStates of deleted nodes. Report-only, because the SR-IOV operator deletes them.
#
# Written by the SR-IOV operator. Cleaned up by the operator after the time in the keep-state-until annotation.
#
# Checked against k8snetworkplumbingwg/sriov-network-operator@249e200 (2026-08-06).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
objects:
- name: sriov-node-states
  resource: {group: sriovnetwork.openshift.io, version: v1, resource: sriovnetworknodestates}
  nodeName: {name: {}}
  trusted: true
  keepIfAnnotated: sriovnetwork.openshift.io/keep-state-until
  mode: Report
