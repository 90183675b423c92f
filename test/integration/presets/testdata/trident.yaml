apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: tridentnodes.trident.netapp.io, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: trident.netapp.io
  scope: Namespaced
  names: {plural: tridentnodes, singular: tridentnode, kind: TridentNode, listKind: TridentNodeList}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {}
    schema:
      openAPIV3Schema: {type: object, properties: {name: {type: string}, ips: {type: array, items: {type: string}}, deleted: {type: boolean}}}
---
apiVersion: trident.netapp.io/v1
kind: TridentNode
metadata: {name: worker-1, namespace: trident, finalizers: [trident.netapp.io]}
name: worker-1
ips: [10.0.0.9]
---
apiVersion: trident.netapp.io/v1
kind: TridentNode
metadata: {name: worker-2, namespace: trident, finalizers: [trident.netapp.io]}
name: worker-2
ips: [10.0.0.9]
---
apiVersion: trident.netapp.io/v1
kind: TridentNode
metadata: {name: worker-10, namespace: trident, finalizers: [trident.netapp.io], annotations: {test.unstale.dev/kept: HasFinalizers}}
name: worker-10
ips: [10.0.0.9]
