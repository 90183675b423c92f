apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: persistentpodstates.apps.kruise.io, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: apps.kruise.io
  scope: Namespaced
  names: {plural: persistentpodstates, singular: persistentpodstate, kind: PersistentPodState, listKind: PersistentPodStateList}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}, status: {type: object, required: [observedGeneration], properties: {observedGeneration: {type: integer}, podStates: {type: object, additionalProperties: {type: object, properties: {nodeName: {type: string}, nodeTopologyLabels: {type: object, additionalProperties: {type: string}}, annotations: {type: object, additionalProperties: {type: string}}}}}}}}}
---
apiVersion: apps.kruise.io/v1alpha1
kind: PersistentPodState
metadata: {name: config, namespace: default}
spec: {targetRef: {apiVersion: apps/v1, kind: StatefulSet, name: config}, requiredPersistentTopology: {nodeTopologyKeys: [kubernetes.io/hostname]}}
status:
  observedGeneration: 1
  podStates:
    config-0: {nodeName: worker-1, nodeTopologyLabels: {kubernetes.io/hostname: worker-1}}
    config-1: {nodeName: worker-2, nodeTopologyLabels: {kubernetes.io/hostname: worker-2}}
    config-2: {nodeName: worker-10, nodeTopologyLabels: {kubernetes.io/hostname: worker-10}}
