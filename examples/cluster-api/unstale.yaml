apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
mode: Enforce
nodeRecovery:
  taint: {after: 2m} # also requires that the infrastructure object was deleted
  prune: {after: 10m, minReadyEtcdMembers: 0, label: node.cluster.x-k8s.io/removable}
  # If the Machines are in another cluster, see "Use a separate management cluster" in docs/concepts/node-recovery.md.
