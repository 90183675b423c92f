apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: numatopologies.nodeinfo.volcano.sh, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: nodeinfo.volcano.sh
  scope: Cluster
  names: {plural: numatopologies, singular: numatopology, kind: Numatopology, listKind: NumatopologyList}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources: {}
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, properties: {policies: {type: object, additionalProperties: {type: string}}, numares: {type: object, additionalProperties: {type: object, properties: {allocatable: {type: string}, capacity: {type: integer}}}}}}}}
---
apiVersion: nodeinfo.volcano.sh/v1alpha1
kind: Numatopology
metadata: {name: worker-1}
spec: {policies: {CPUManagerPolicy: static}, numares: {cpu: {allocatable: "0-31", capacity: 32}}}
---
apiVersion: nodeinfo.volcano.sh/v1alpha1
kind: Numatopology
metadata: {name: worker-2}
spec: {policies: {CPUManagerPolicy: static}, numares: {cpu: {allocatable: "0-31", capacity: 32}}}
---
apiVersion: nodeinfo.volcano.sh/v1alpha1
kind: Numatopology
metadata: {name: worker-10}
spec: {policies: {CPUManagerPolicy: static}, numares: {cpu: {allocatable: "0-31", capacity: 32}}}
