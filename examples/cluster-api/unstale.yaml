apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
mode: Enforce
nodeRecovery:
  taint: {after: 2m} # also requires that the infrastructure object was deleted
  prune: {after: 10m, minReadyEtcdMembers: 0, label: node.cluster.x-k8s.io/removable}
  # Uncomment if the Machines are in a separate management cluster.
  # clusterAPI: {kubeconfig: /etc/unstale/management}
