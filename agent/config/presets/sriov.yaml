summary: SriovNetworkNodeStates of deleted nodes. Report-only, because the SR-IOV operator deletes them.
impact: None is known beyond unused objects.
upstream: Cleans up. The operator deletes an object after the time in its keep-state-until annotation.
manualStep: Wait for the SR-IOV operator to delete $OBJECT. If it stays, check that the operator runs.
---
# Written by the SR-IOV operator.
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
  reportOnly: true
