apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: ciliumnodes.cilium.io, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: cilium.io
  scope: Cluster
  names: {plural: ciliumnodes, singular: ciliumnode, kind: CiliumNode, listKind: CiliumNodeList}
  versions:
  - name: v2
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, required: [spec], properties: {spec: {type: object, properties: {instance-id: {type: string}, ipam: {type: object, x-kubernetes-preserve-unknown-fields: true}}}, status: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
---
apiVersion: cilium.io/v2
kind: CiliumNode
metadata: {name: worker-1, ownerReferences: [{apiVersion: v1, kind: Node, name: worker-1, uid: node-uid}]}
spec: {ipam: {podCIDRs: [10.1.0.0/24]}}
---
apiVersion: cilium.io/v2
kind: CiliumNode
metadata: {name: worker-2, ownerReferences: [{apiVersion: v1, kind: Node, name: worker-2, uid: node-uid}]}
spec: {ipam: {podCIDRs: [10.1.0.0/24]}}
---
apiVersion: cilium.io/v2
kind: CiliumNode
metadata: {name: worker-10, ownerReferences: [{apiVersion: v1, kind: Node, name: worker-10, uid: node-uid}]}
spec: {ipam: {podCIDRs: [10.1.0.0/24]}}
