apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: topologyawarepolicies.config.nri, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: config.nri
  scope: Namespaced
  names: {plural: topologyawarepolicies, singular: topologyawarepolicy, kind: TopologyAwarePolicy, listKind: TopologyAwarePolicyList}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, required: [spec], properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}, status: {type: object, required: [nodes], properties: {nodes: {type: object, additionalProperties: {type: object, required: [status, generation, timestamp], properties: {status: {type: string}, generation: {type: integer, format: int64}, errors: {type: string}, timestamp: {type: string, format: date-time}}}}}}}}
---
apiVersion: config.nri/v1alpha1
kind: TopologyAwarePolicy
metadata: {name: default, namespace: kube-system}
spec: {}
status:
  nodes:
    worker-1: {status: Success, generation: 1, errors: "", timestamp: "2026-07-01T12:00:00Z"}
    worker-2: {status: Success, generation: 1, errors: "", timestamp: "2026-07-01T12:00:00Z"}
    worker-10: {status: Success, generation: 1, errors: "", timestamp: "2026-07-01T12:00:00Z"}
---
apiVersion: config.nri/v1alpha1
kind: TopologyAwarePolicy
metadata: {name: node.worker-1, namespace: kube-system}
spec: {}
---
apiVersion: config.nri/v1alpha1
kind: TopologyAwarePolicy
metadata: {name: node.worker-2, namespace: kube-system}
spec: {}
---
apiVersion: config.nri/v1alpha1
kind: TopologyAwarePolicy
metadata: {name: node.worker-10, namespace: kube-system}
spec: {}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: balloonspolicies.config.nri, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: config.nri
  scope: Namespaced
  names: {plural: balloonspolicies, singular: balloonspolicy, kind: BalloonsPolicy, listKind: BalloonsPolicyList}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, required: [spec], properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}, status: {type: object, required: [nodes], properties: {nodes: {type: object, additionalProperties: {type: object, required: [status, generation, timestamp], properties: {status: {type: string}, generation: {type: integer, format: int64}, errors: {type: string}, timestamp: {type: string, format: date-time}}}}}}}}
---
apiVersion: config.nri/v1alpha1
kind: BalloonsPolicy
metadata: {name: default, namespace: kube-system}
spec: {}
status:
  nodes:
    worker-1: {status: Success, generation: 1, errors: "", timestamp: "2026-07-01T12:00:00Z"}
    worker-2: {status: Success, generation: 1, errors: "", timestamp: "2026-07-01T12:00:00Z"}
    worker-10: {status: Success, generation: 1, errors: "", timestamp: "2026-07-01T12:00:00Z"}
---
apiVersion: config.nri/v1alpha1
kind: BalloonsPolicy
metadata: {name: node.worker-1, namespace: kube-system}
spec: {}
---
apiVersion: config.nri/v1alpha1
kind: BalloonsPolicy
metadata: {name: node.worker-2, namespace: kube-system}
spec: {}
---
apiVersion: config.nri/v1alpha1
kind: BalloonsPolicy
metadata: {name: node.worker-10, namespace: kube-system}
spec: {}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: templatepolicies.config.nri, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: config.nri
  scope: Namespaced
  names: {plural: templatepolicies, singular: templatepolicy, kind: TemplatePolicy, listKind: TemplatePolicyList}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, required: [spec], properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}, status: {type: object, required: [nodes], properties: {nodes: {type: object, additionalProperties: {type: object, required: [status, generation, timestamp], properties: {status: {type: string}, generation: {type: integer, format: int64}, errors: {type: string}, timestamp: {type: string, format: date-time}}}}}}}}
---
apiVersion: config.nri/v1alpha1
kind: TemplatePolicy
metadata: {name: default, namespace: kube-system}
spec: {}
status:
  nodes:
    worker-1: {status: Success, generation: 1, errors: "", timestamp: "2026-07-01T12:00:00Z"}
    worker-2: {status: Success, generation: 1, errors: "", timestamp: "2026-07-01T12:00:00Z"}
    worker-10: {status: Success, generation: 1, errors: "", timestamp: "2026-07-01T12:00:00Z"}
---
apiVersion: config.nri/v1alpha1
kind: TemplatePolicy
metadata: {name: node.worker-1, namespace: kube-system}
spec: {}
---
apiVersion: config.nri/v1alpha1
kind: TemplatePolicy
metadata: {name: node.worker-2, namespace: kube-system}
spec: {}
---
apiVersion: config.nri/v1alpha1
kind: TemplatePolicy
metadata: {name: node.worker-10, namespace: kube-system}
spec: {}
---
apiVersion: topology.node.k8s.io/v1alpha2
kind: NodeResourceTopology
metadata: {name: worker-1}
topologyPolicies: [SingleNUMANodePodLevel]
zones: [{name: node-0, type: Node}]
---
apiVersion: topology.node.k8s.io/v1alpha2
kind: NodeResourceTopology
metadata: {name: worker-2}
topologyPolicies: [SingleNUMANodePodLevel]
zones: [{name: node-0, type: Node}]
---
apiVersion: topology.node.k8s.io/v1alpha2
kind: NodeResourceTopology
metadata: {name: worker-10}
topologyPolicies: [SingleNUMANodePodLevel]
zones: [{name: node-0, type: Node}]
