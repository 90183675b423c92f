apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
mode: Enforce
nodeRecovery:
  taint: {after: 5m, confirm: Label}
  prune: {after: 10m, minReadyEtcdMembers: 0} # kubeadm does not set the etcd role label
