apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
report: {name: ""}
nodeRecovery:
  taint: {after: 90500ms, confirm: None, nodeSelector: {"not a label": "a", "": d, unstale.dev/removable: "not a value", b: true}}
  prune: {after: 60s, label: "", minReadyEtcdMembers: -1, maxUnhealthy: 0%, interval: 0s}
  infrastructure:
  - name: metal
    resource: {version: v1, resource: machines}
    match: {providerID: spec..id, annotation: "not an annotation"}
  - name: metal
    resource: {version: v1, resource: machines}
    match: {}
  - name: ""
    namespace: A
    match: {providerID: spec.providerID}
  - resource: {version: v1, resource: machines}
    match: {annotation: example.com/machine}
