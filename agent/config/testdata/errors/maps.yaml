apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
gracePeriod: [1m]
sweepInterval: {}
nodeRecovery:
  taint: {nodeSelector: [a]}
  prune: {maxUnhealthy: [40%]}
kernel:
  ipsets: [{name: a, match: x, types: ["hash:ip"], scope: node, excludeMaxElem: many}]
