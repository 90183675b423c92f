apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
mode: Enforce
nodeRecovery:
  taint: {after: 5m, confirm: Label}
  # No Node is deleted unless three servers with embedded etcd are Ready.
  # With a single server or an external datastore, set minReadyEtcdMembers to 0.
  prune: {after: 10m, minReadyEtcdMembers: 3}
