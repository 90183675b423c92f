apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
mode: Enforce
nodeRecovery:
  prune: {after: 15m, minReadyEtcdMembers: 0}
  infrastructure: # protects the Nodes that Karpenter manages
  - resource: {group: karpenter.sh, version: v1, resource: nodeclaims}
    match: {providerID: status.providerID}
