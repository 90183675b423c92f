summary: >-
  OVN-Kubernetes status entries for deleted nodes. Conditions of network policies and QoS rules are removed; messages of
  egress firewalls and external routes are report-only.
impact: >-
  The status of every policy grows, in one report to 295 conditions for 81 nodes (ovn-kubernetes/ovn-kubernetes#6478).
upstream: >-
  Fixed. ovnkube-cluster-manager has removed the messages on every reconcile since November 2023, and since 21 August
  2026 also removes the conditions of network policies when it starts, in case it has missed the Node deletion
  (ovn-kubernetes/ovn-kubernetes#6479).
manualStep: >-
  Check that ovnkube-cluster-manager runs, and read its log for errors about $OBJECT. It removes the messages of deleted
  nodes by itself.
detectionGroups: [k8s.ovn.org] # other network plugins also install policy.networking.k8s.io
---
# Written by ovnkube-controller on each node. Entries are named after zones, which are not always nodes, so without
# agents, `unstale sweep` requires --node or --trusted.
#
# Checked against ovn-kubernetes/ovn-kubernetes@8871cd9 (2026-08-21).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
# The targets are not trusted, because a zone can have a name that is not a node name. The patterns capture
# nothing for "global", the default zone.
entries:
- name: ovn-admin-network-policies
  resource: {group: policy.networking.k8s.io, version: v1alpha1, resource: adminnetworkpolicies}
  paths:
  - {path: status.conditions, nodeField: type, pattern: "^Ready-In-Zone-(?:global|(.+))$"}
- name: ovn-baseline-admin-network-policies
  resource: {group: policy.networking.k8s.io, version: v1alpha1, resource: baselineadminnetworkpolicies}
  paths:
  - {path: status.conditions, nodeField: type, pattern: "^Ready-In-Zone-(?:global|(.+))$"}
- name: ovn-egress-qos
  resource: {group: k8s.ovn.org, version: v1, resource: egressqoses}
  paths:
  - {path: status.conditions, nodeField: type, pattern: "^Ready-In-Zone-(?:global|(.+))$"}
- name: ovn-network-qos
  resource: {group: k8s.ovn.org, version: v1alpha1, resource: networkqoses}
  paths:
  - {path: status.conditions, nodeField: type, pattern: "^Ready-In-Zone-(?:global|(.+))$"}
- name: ovn-egress-firewalls
  resource: {group: k8s.ovn.org, version: v1, resource: egressfirewalls}
  paths:
  - {path: status.messages, pattern: "^(?:global|([^:]+)): "}
  reportOnly: true
- name: ovn-external-routes
  resource: {group: k8s.ovn.org, version: v1, resource: adminpolicybasedexternalroutes}
  paths:
  - {path: status.messages, pattern: "^(?:global|([^:]+)): "}
  reportOnly: true
