apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
report: {name: ""}
nodeRecovery:
  confirm: None
  label: ""
  maxUnhealthy: 0%
  taint: {after: 90500ms, nodeSelector: {"not a label": "a", "": d, unstale.dev/removable: "not a value"}}
  prune: {after: 60s, minReadyEtcdMembers: -1}
  infrastructure:
  - resource: {version: v1, resource: machines}
    match: {}
  - namespace: A
    match: {providerID: spec.providerID}
