apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: nodereadinessrules.readiness.node.x-k8s.io, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: readiness.node.x-k8s.io
  scope: Cluster
  names: {plural: nodereadinessrules, singular: nodereadinessrule, kind: NodeReadinessRule, listKind: NodeReadinessRuleList}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}, status: {type: object, properties: {nodeEvaluations: {type: array, items: {type: object, required: [nodeName], properties: {nodeName: {type: string}, conditionResults: {type: array, items: {type: object, properties: {type: {type: string}}}}, taintStatus: {type: string}, lastEvaluationTime: {type: string, format: date-time}}}}, failedNodes: {type: array, items: {type: object, required: [nodeName], properties: {nodeName: {type: string}, reason: {type: string}, message: {type: string}, lastEvaluationTime: {type: string, format: date-time}}}}}}}}
---
apiVersion: readiness.node.x-k8s.io/v1alpha1
kind: NodeReadinessRule
metadata: {name: network, finalizers: [readiness.node.x-k8s.io/cleanup-taints]}
spec: {enforcementMode: continuous}
status:
  nodeEvaluations: [{nodeName: worker-1, taintStatus: Absent}, {nodeName: worker-2, taintStatus: Absent}, {nodeName: worker-10, taintStatus: Absent}]
  failedNodes: [{nodeName: worker-10, reason: Failed}]
