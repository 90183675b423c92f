apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
nodeRecovery:
  taint: {after: 0s}
  prune: {after: -1s}
