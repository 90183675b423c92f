# A DaemonSet is external-provisioner's default owner. The pods are those of --capacity-ownerref-level=0, which leaks nothing.
apiVersion: storage.k8s.io/v1
kind: CSIStorageCapacity
metadata: {name: scylla-1, namespace: kube-system, labels: {csi.storage.k8s.io/managed-by: external-provisioner-worker-1}, ownerReferences: [{apiVersion: v1, kind: Pod, name: csi-node-a, uid: pod-uid}]}
nodeTopology: {matchLabels: {local.csi.scylladb.com/node: worker-1}}
storageClassName: local
capacity: 20Gi
---
apiVersion: storage.k8s.io/v1
kind: CSIStorageCapacity
metadata: {name: scylla-2, namespace: kube-system, labels: {csi.storage.k8s.io/managed-by: external-provisioner-worker-2}, ownerReferences: [{apiVersion: v1, kind: Pod, name: csi-node-b, uid: pod-uid}]}
nodeTopology: {matchLabels: {local.csi.scylladb.com/node: worker-2}}
storageClassName: local
capacity: 20Gi
---
apiVersion: storage.k8s.io/v1
kind: CSIStorageCapacity
metadata: {name: scylla-10, namespace: kube-system, labels: {csi.storage.k8s.io/managed-by: external-provisioner-worker-10}, ownerReferences: [{apiVersion: apps/v1, kind: DaemonSet, name: csi-node, uid: daemonset-uid}]}
nodeTopology: {matchLabels: {local.csi.scylladb.com/node: worker-10}}
storageClassName: local
capacity: 20Gi
---
apiVersion: storage.k8s.io/v1
kind: CSIStorageCapacity
metadata: {name: scylla-by-hand, namespace: kube-system}
nodeTopology: {matchLabels: {local.csi.scylladb.com/node: template-of-nodes-to-come}}
storageClassName: local
capacity: 20Gi
---
apiVersion: storage.k8s.io/v1
kind: CSIStorageCapacity
metadata: {name: azure-1, namespace: kube-system, labels: {csi.storage.k8s.io/managed-by: external-provisioner-worker-1}, ownerReferences: [{apiVersion: v1, kind: Pod, name: csi-node-a, uid: pod-uid}]}
nodeTopology: {matchLabels: {topology.localdisk.csi.acstor.io/node: worker-1}}
storageClassName: local
capacity: 20Gi
---
apiVersion: storage.k8s.io/v1
kind: CSIStorageCapacity
metadata: {name: azure-2, namespace: kube-system, labels: {csi.storage.k8s.io/managed-by: external-provisioner-worker-2}, ownerReferences: [{apiVersion: v1, kind: Pod, name: csi-node-b, uid: pod-uid}]}
nodeTopology: {matchLabels: {topology.localdisk.csi.acstor.io/node: worker-2}}
storageClassName: local
capacity: 20Gi
---
apiVersion: storage.k8s.io/v1
kind: CSIStorageCapacity
metadata: {name: azure-10, namespace: kube-system, labels: {csi.storage.k8s.io/managed-by: external-provisioner-worker-10}, ownerReferences: [{apiVersion: apps/v1, kind: DaemonSet, name: csi-node, uid: daemonset-uid}]}
nodeTopology: {matchLabels: {topology.localdisk.csi.acstor.io/node: worker-10}}
storageClassName: local
capacity: 20Gi
---
apiVersion: storage.k8s.io/v1
kind: CSIStorageCapacity
metadata: {name: azure-by-hand, namespace: kube-system}
nodeTopology: {matchLabels: {topology.localdisk.csi.acstor.io/node: template-of-nodes-to-come}}
storageClassName: local
capacity: 20Gi
---
apiVersion: storage.k8s.io/v1
kind: CSIStorageCapacity
metadata: {name: hostpath-1, namespace: kube-system, labels: {csi.storage.k8s.io/managed-by: external-provisioner-worker-1}, ownerReferences: [{apiVersion: apps/v1, kind: DaemonSet, name: csi-hostpathplugin, uid: daemonset-uid}]}
nodeTopology: {matchLabels: {topology.hostpath.csi/node: worker-1}}
storageClassName: local
capacity: 20Gi
---
apiVersion: storage.k8s.io/v1
kind: CSIStorageCapacity
metadata: {name: hostpath-2, namespace: kube-system, labels: {csi.storage.k8s.io/managed-by: external-provisioner-worker-2}, ownerReferences: [{apiVersion: apps/v1, kind: DaemonSet, name: csi-hostpathplugin, uid: daemonset-uid}]}
nodeTopology: {matchLabels: {topology.hostpath.csi/node: worker-2}}
storageClassName: local
capacity: 20Gi
---
apiVersion: storage.k8s.io/v1
kind: CSIStorageCapacity
metadata: {name: hostpath-10, namespace: kube-system, labels: {csi.storage.k8s.io/managed-by: external-provisioner-worker-10}, ownerReferences: [{apiVersion: apps/v1, kind: DaemonSet, name: csi-hostpathplugin, uid: daemonset-uid}]}
nodeTopology: {matchLabels: {topology.hostpath.csi/node: worker-10}}
storageClassName: local
capacity: 20Gi
---
apiVersion: storage.k8s.io/v1
kind: CSIStorageCapacity
metadata: {name: hostpath-by-hand, namespace: kube-system}
nodeTopology: {matchLabels: {topology.hostpath.csi/node: template-of-nodes-to-come}}
storageClassName: local
capacity: 20Gi
