apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: nodenetworkstates.nmstate.io, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: nmstate.io
  scope: Cluster
  names: {plural: nodenetworkstates, singular: nodenetworkstate, kind: NodeNetworkState, listKind: NodeNetworkStateList}
  versions:
  - name: v1beta1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, properties: {status: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
---
apiVersion: nmstate.io/v1beta1
kind: NodeNetworkState
metadata: {name: worker-1, ownerReferences: [{apiVersion: v1, kind: Node, name: worker-1, uid: node-uid}]}
status: {currentState: {interfaces: []}}
---
apiVersion: nmstate.io/v1beta1
kind: NodeNetworkState
metadata: {name: worker-2, ownerReferences: [{apiVersion: v1, kind: Node, name: worker-2, uid: node-uid}]}
status: {currentState: {interfaces: []}}
---
apiVersion: nmstate.io/v1beta1
kind: NodeNetworkState
metadata: {name: worker-10, ownerReferences: [{apiVersion: v1, kind: Node, name: worker-10, uid: node-uid}]}
status: {currentState: {interfaces: []}}
