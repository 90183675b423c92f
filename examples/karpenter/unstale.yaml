apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
mode: Enforce
nodeRecovery:
  prune:
    after: 15m
    label: karpenter.sh/registered # Karpenter sets this label to "true" on all of its Nodes
    minReadyEtcdMembers: 0
    unhealthyConditions:
    - {type: Ready, status: "False", after: 30m}
    - {type: KernelReady, status: "False", after: 30m}
  infrastructure:
  - name: nodeclaims
    resource: {group: karpenter.sh, version: v1, resource: nodeclaims}
    match: {providerID: status.providerID}
    deletedWithNode: true
