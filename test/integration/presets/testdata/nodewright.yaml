apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: skyhooks.skyhook.nvidia.com, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: skyhook.nvidia.com
  scope: Cluster
  names: {plural: skyhooks, singular: skyhook, kind: Skyhook, listKind: SkyhookList}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}, status: {type: object, properties: {status: {type: string}, nodeState: {type: object, additionalProperties: {type: object, additionalProperties: {type: object, properties: {name: {type: string}, state: {type: string}}}}}, nodeStatus: {type: object, additionalProperties: {type: string}}, nodeBootIds: {type: object, additionalProperties: {type: string}}, nodePriority: {type: object, additionalProperties: {type: string, format: date-time}}}}}}
---
apiVersion: skyhook.nvidia.com/v1alpha1
kind: Skyhook
metadata: {name: tuning}
spec: {}
status:
  status: in_progress
  nodeState: {worker-1: {tuning: {name: tuning, state: complete}}, worker-2: {tuning: {name: tuning, state: complete}}, worker-10: {tuning: {name: tuning, state: complete}}}
  nodeStatus: {worker-1: complete, worker-2: complete, worker-10: complete}
  nodeBootIds: {worker-1: 9c1f, worker-2: 9c1f, worker-10: 9c1f}
  nodePriority: {worker-10: "2026-07-01T12:00:00Z", worker-2: "2026-07-01T12:05:00Z"}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: nodewrights.nodewright.nvidia.com, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: nodewright.nvidia.com
  scope: Cluster
  names: {plural: nodewrights, singular: nodewright, kind: NodeWright, listKind: NodeWrightList}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}, status: {type: object, properties: {status: {type: string}, nodeState: {type: object, additionalProperties: {type: object, additionalProperties: {type: object, properties: {name: {type: string}, state: {type: string}}}}}, nodeStatus: {type: object, additionalProperties: {type: string}}, nodeBootIds: {type: object, additionalProperties: {type: string}}, nodePriority: {type: object, additionalProperties: {type: string, format: date-time}}}}}}
---
apiVersion: nodewright.nvidia.com/v1alpha1
kind: NodeWright
metadata: {name: tuning}
spec: {}
status:
  status: in_progress
  nodeState: {worker-1: {tuning: {name: tuning, state: complete}}, worker-2: {tuning: {name: tuning, state: complete}}, worker-10: {tuning: {name: tuning, state: complete}}}
  nodeStatus: {worker-1: complete, worker-2: complete, worker-10: complete}
  nodeBootIds: {worker-1: 9c1f, worker-2: 9c1f, worker-10: 9c1f}
  nodePriority: {worker-10: "2026-07-01T12:00:00Z", worker-2: "2026-07-01T12:05:00Z"}
