apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
gracePeriod: [1m]
sweepInterval: {}
nodeRecovery:
  taint: {nodeSelector: [a]}
  maxUnhealthy: [40%]
kernel:
  ipsets: [{name: a, namePattern: x, types: ["hash:ip"], scope: Node, excludeMaxElem: many}]
