apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: cephclusters.ceph.rook.io}
spec:
  group: ceph.rook.io
  scope: Namespaced
  names: {plural: cephclusters, kind: CephCluster}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
---
apiVersion: ceph.rook.io/v1
kind: CephCluster
metadata: {name: store, namespace: rook-ceph}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: rook-ceph-exporter-worker-1
  namespace: rook-ceph
  labels: {app: rook-ceph-exporter, node_name: worker-1}
  ownerReferences: [{apiVersion: ceph.rook.io/v1, kind: CephCluster, name: store, uid: UID_OF_CephCluster, controller: true}]
spec: {selector: {matchLabels: {app: rook-ceph-exporter}}, template: {metadata: {labels: {app: rook-ceph-exporter}}, spec: {nodeSelector: {kubernetes.io/hostname: worker-1}, containers: [{name: ceph, image: ceph}]}}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: rook-ceph-exporter-worker-2
  namespace: rook-ceph
  labels: {app: rook-ceph-exporter, node_name: worker-2}
  ownerReferences: [{apiVersion: ceph.rook.io/v1, kind: CephCluster, name: store, uid: UID_OF_CephCluster, controller: true}]
spec: {selector: {matchLabels: {app: rook-ceph-exporter}}, template: {metadata: {labels: {app: rook-ceph-exporter}}, spec: {nodeSelector: {kubernetes.io/hostname: worker-2}, containers: [{name: ceph, image: ceph}]}}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: rook-ceph-exporter-worker-10
  namespace: rook-ceph
  labels: {app: rook-ceph-exporter, node_name: worker-10}
  ownerReferences: [{apiVersion: ceph.rook.io/v1, kind: CephCluster, name: store, uid: UID_OF_CephCluster, controller: true}]
spec: {selector: {matchLabels: {app: rook-ceph-exporter}}, template: {metadata: {labels: {app: rook-ceph-exporter}}, spec: {nodeSelector: {kubernetes.io/hostname: worker-10}, containers: [{name: ceph, image: ceph}]}}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: rook-ceph-crashcollector-worker-1
  namespace: rook-ceph
  labels: {app: rook-ceph-crashcollector, node_name: worker-1}
  ownerReferences: [{apiVersion: ceph.rook.io/v1, kind: CephCluster, name: store, uid: UID_OF_CephCluster, controller: true}]
spec: {selector: {matchLabels: {app: rook-ceph-crashcollector}}, template: {metadata: {labels: {app: rook-ceph-crashcollector}}, spec: {nodeSelector: {kubernetes.io/hostname: worker-1}, containers: [{name: ceph, image: ceph}]}}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: rook-ceph-crashcollector-worker-2
  namespace: rook-ceph
  labels: {app: rook-ceph-crashcollector, node_name: worker-2}
  ownerReferences: [{apiVersion: ceph.rook.io/v1, kind: CephCluster, name: store, uid: UID_OF_CephCluster, controller: true}]
spec: {selector: {matchLabels: {app: rook-ceph-crashcollector}}, template: {metadata: {labels: {app: rook-ceph-crashcollector}}, spec: {nodeSelector: {kubernetes.io/hostname: worker-2}, containers: [{name: ceph, image: ceph}]}}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: rook-ceph-crashcollector-worker-10
  namespace: rook-ceph
  labels: {app: rook-ceph-crashcollector, node_name: worker-10}
  ownerReferences: [{apiVersion: ceph.rook.io/v1, kind: CephCluster, name: store, uid: UID_OF_CephCluster, controller: true}]
spec: {selector: {matchLabels: {app: rook-ceph-crashcollector}}, template: {metadata: {labels: {app: rook-ceph-crashcollector}}, spec: {nodeSelector: {kubernetes.io/hostname: worker-10}, containers: [{name: ceph, image: ceph}]}}}
---
# Rook does not set node_name on an OSD. It is set here so that only the label selector protects the OSD.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: rook-ceph-osd-4
  namespace: rook-ceph
  labels: {app: rook-ceph-osd, node_name: worker-10}
  ownerReferences: [{apiVersion: ceph.rook.io/v1, kind: CephCluster, name: store, uid: UID_OF_CephCluster, controller: true}]
  annotations: {test.unstale.dev/kept: Unselected}
spec: {selector: {matchLabels: {app: rook-ceph-osd}}, template: {metadata: {labels: {app: rook-ceph-osd}}, spec: {nodeSelector: {kubernetes.io/hostname: worker-10}, containers: [{name: ceph, image: ceph}]}}}
---
# Ignoring the owner does not override a finalizer that another controller added.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: rook-ceph-exporter-held
  namespace: rook-ceph
  labels: {app: rook-ceph-exporter, node_name: worker-10}
  ownerReferences: [{apiVersion: ceph.rook.io/v1, kind: CephCluster, name: store, uid: UID_OF_CephCluster, controller: true}]
  annotations: {test.unstale.dev/kept: HasFinalizers}
  finalizers: [example.com/backup]
spec: {selector: {matchLabels: {app: rook-ceph-exporter}}, template: {metadata: {labels: {app: rook-ceph-exporter}}, spec: {nodeSelector: {kubernetes.io/hostname: worker-10}, containers: [{name: ceph, image: ceph}]}}}
