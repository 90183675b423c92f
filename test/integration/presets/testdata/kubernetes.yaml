apiVersion: coordination.k8s.io/v1
kind: Lease
metadata: {name: worker-1, namespace: kube-node-lease, ownerReferences: [{apiVersion: v1, kind: Node, name: worker-1, uid: node-uid}]}
spec: {holderIdentity: worker-1, leaseDurationSeconds: 40}
---
apiVersion: storage.k8s.io/v1
kind: CSINode
metadata: {name: worker-1, ownerReferences: [{apiVersion: v1, kind: Node, name: worker-1, uid: node-uid}]}
spec: {drivers: []}
---
apiVersion: resource.k8s.io/v1
kind: ResourceSlice
metadata: {name: worker-1-gpu, ownerReferences: [{apiVersion: v1, kind: Node, name: worker-1, uid: node-uid}]}
spec: {driver: gpu.example.com, nodeName: worker-1, pool: {name: worker-1, generation: 1, resourceSliceCount: 1}}
---
apiVersion: coordination.k8s.io/v1
kind: Lease
metadata: {name: worker-2, namespace: kube-node-lease, ownerReferences: [{apiVersion: v1, kind: Node, name: worker-2, uid: node-uid}]}
spec: {holderIdentity: worker-2, leaseDurationSeconds: 40}
---
apiVersion: storage.k8s.io/v1
kind: CSINode
metadata: {name: worker-2, ownerReferences: [{apiVersion: v1, kind: Node, name: worker-2, uid: node-uid}]}
spec: {drivers: []}
---
apiVersion: resource.k8s.io/v1
kind: ResourceSlice
metadata: {name: worker-2-gpu, ownerReferences: [{apiVersion: v1, kind: Node, name: worker-2, uid: node-uid}]}
spec: {driver: gpu.example.com, nodeName: worker-2, pool: {name: worker-2, generation: 1, resourceSliceCount: 1}}
---
apiVersion: coordination.k8s.io/v1
kind: Lease
metadata: {name: worker-10, namespace: kube-node-lease}
spec: {holderIdentity: worker-10, leaseDurationSeconds: 40}
---
apiVersion: storage.k8s.io/v1
kind: CSINode
metadata: {name: worker-10, ownerReferences: [{apiVersion: v1, kind: Node, name: worker-10, uid: node-uid}]}
spec: {drivers: []}
---
apiVersion: resource.k8s.io/v1
kind: ResourceSlice
metadata: {name: worker-10-gpu, ownerReferences: [{apiVersion: v1, kind: Node, name: worker-10, uid: node-uid}]}
spec: {driver: gpu.example.com, nodeName: worker-10, pool: {name: worker-10, generation: 1, resourceSliceCount: 1}}
