# Entries for deleted nodes in the status of Cilium network policies. Only older Cilium releases write them.
#
# Impact: Every policy grows with each node that the cluster ever had.
#
# Upstream: Fixed. The current CRDs no longer define status.nodes, so the API server drops it after an upgrade.
#
# Written by the Cilium agent on each node. Use this preset only while the older CRDs are installed.
#
# Checked against the CRDs of cilium/cilium v1.20.5 (2026-11-17), which do not define status.nodes.
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
# The preset cannot be detected, because current releases serve the same group.
# +detectionGroup=
entries:
- name: cilium-network-policies
  resource: {group: cilium.io, version: v2, resource: ciliumnetworkpolicies}
  paths:
  - path: status.nodes
  trusted: true
- name: cilium-clusterwide-network-policies
  resource: {group: cilium.io, version: v2, resource: ciliumclusterwidenetworkpolicies}
  paths:
  - path: status.nodes
  trusted: true
