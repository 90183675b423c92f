apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: localmodelnodes.serving.kserve.io, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: serving.kserve.io
  scope: Cluster
  names: {plural: localmodelnodes, singular: localmodelnode, kind: LocalModelNode, listKind: LocalModelNodeList}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, properties: {localModels: {type: array, items: {type: object, properties: {modelName: {type: string}, sourceModelUri: {type: string}, nodeGroup: {type: string}}}}}}, status: {type: object, properties: {modelStatus: {type: object, additionalProperties: {type: string}}}}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: localmodelcaches.serving.kserve.io, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: serving.kserve.io
  scope: Cluster
  names: {plural: localmodelcaches, singular: localmodelcache, kind: LocalModelCache, listKind: LocalModelCacheList}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}, status: {type: object, properties: {copies: {type: object, properties: {available: {type: integer}, total: {type: integer}}}, nodeStatus: {type: object, additionalProperties: {type: string}}}}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: localmodelnamespacecaches.serving.kserve.io}
spec:
  group: serving.kserve.io
  scope: Namespaced
  names: {plural: localmodelnamespacecaches, kind: LocalModelNamespaceCache}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
---
apiVersion: serving.kserve.io/v1alpha1
kind: LocalModelNode
metadata: {name: worker-1}
spec: {localModels: [{modelName: llama, sourceModelUri: "hf://org/llama", nodeGroup: gpu}]}
status: {modelStatus: {llama: ModelDownloaded}}
---
apiVersion: serving.kserve.io/v1alpha1
kind: LocalModelNode
metadata: {name: worker-2}
spec: {localModels: [{modelName: llama, sourceModelUri: "hf://org/llama", nodeGroup: gpu}]}
status: {modelStatus: {llama: ModelDownloaded}}
---
apiVersion: serving.kserve.io/v1alpha1
kind: LocalModelNode
metadata: {name: worker-10}
spec: {localModels: [{modelName: llama, sourceModelUri: "hf://org/llama", nodeGroup: gpu}]}
status: {modelStatus: {llama: ModelDownloaded}}
---
apiVersion: serving.kserve.io/v1alpha1
kind: LocalModelCache
metadata: {name: llama, finalizers: [localmodel.kserve.io/finalizer]}
spec: {sourceModelUri: "hf://org/llama"}
status: {copies: {available: 3, total: 3}, nodeStatus: {worker-1: NodeDownloaded, worker-2: NodeDownloaded, worker-10: NodeDownloaded}}
---
apiVersion: serving.kserve.io/v1alpha1
kind: LocalModelNamespaceCache
metadata: {name: llama, namespace: default, finalizers: [localmodelnamespacecache.kserve.io/finalizer]}
spec: {sourceModelUri: "hf://org/llama"}
status: {copies: {available: 3, total: 3}, nodeStatus: {worker-1: NodeDownloaded, worker-2: NodeDownloaded, worker-10: NodeDownloaded}}
