apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
presets: []
enforce: [nodeRecovery]
nodeRecovery:
  confirm: Label # for a Node without a NodeClaim, the label is the only proof, so its machine may still run
  prune: {after: 15m, minReadyEtcdMembers: 0}
  infrastructure: # protects the Nodes that Karpenter manages
  - resource: {group: karpenter.sh, version: v1, resource: nodeclaims}
    match: {providerID: status.providerID}
