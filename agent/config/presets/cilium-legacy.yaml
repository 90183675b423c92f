# Entries for deleted nodes in the status of Cilium network policies. Only older Cilium releases write them, but they
# remain after an upgrade.
#
# Written by the Cilium agent on each node, in older releases. Not cleaned up by the releases that no longer write them.
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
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
