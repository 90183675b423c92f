apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
enforce: [nodeRecovery]
nodeRecovery:
  confirm: Label # the label is the only proof, so the machine may still run
  taint: {after: 5m}
  prune: {after: 10m, minReadyEtcdMembers: 0} # kubeadm does not set the etcd role label
