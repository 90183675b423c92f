apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: nodes.longhorn.io, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: longhorn.io
  scope: Namespaced
  names: {plural: nodes, singular: node, kind: Node, listKind: NodeList}
  versions:
  - name: v1beta2
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, properties: {name: {type: string}, allowScheduling: {type: boolean}, disks: {type: object, additionalProperties: {type: object, properties: {path: {type: string}, allowScheduling: {type: boolean}}}}}}, status: {type: object, properties: {conditions: {type: array, items: {type: object, properties: {type: {type: string}, status: {type: string}, reason: {type: string}, message: {type: string}}}}}}}}
---
apiVersion: longhorn.io/v1beta2
kind: Node
metadata: {name: worker-1, namespace: longhorn-system, finalizers: [longhorn.io]}
spec: {name: worker-1, allowScheduling: true, disks: {default-disk: {path: /var/lib/longhorn/, allowScheduling: true}}}
status: {conditions: [{type: Ready, status: "True", reason: "", message: ""}]}
---
apiVersion: longhorn.io/v1beta2
kind: Node
metadata: {name: worker-2, namespace: longhorn-system, finalizers: [longhorn.io]}
spec: {name: worker-2, allowScheduling: true, disks: {default-disk: {path: /var/lib/longhorn/, allowScheduling: true}}}
status: {conditions: [{type: Ready, status: "True", reason: "", message: ""}]}
---
apiVersion: longhorn.io/v1beta2
kind: Node
metadata: {name: worker-10, namespace: longhorn-system, finalizers: [longhorn.io], annotations: {test.unstale.dev/kept: HasFinalizers}}
spec: {name: worker-10, allowScheduling: true, disks: {default-disk: {path: /var/lib/longhorn/, allowScheduling: true}}}
status: {conditions: [{type: Ready, status: "True", reason: "", message: ""}]}
