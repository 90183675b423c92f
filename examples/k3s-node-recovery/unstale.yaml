apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
presets: []
enforce: [nodeRecovery]
nodeRecovery:
  confirm: Label # the label is the only proof, so the machine may still run
  taint: {after: 5m}
  # No Node is deleted unless three servers with embedded etcd are Ready.
  # With a single server or an external datastore, set minReadyEtcdMembers to 0.
  prune: {after: 10m, minReadyEtcdMembers: 3}
