apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: clusterbpfapplicationstates.bpfman.io}
spec:
  group: bpfman.io
  scope: Cluster
  names: {plural: clusterbpfapplicationstates, kind: ClusterBpfApplicationState}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
---
apiVersion: bpfman.io/v1alpha1
kind: ClusterBpfApplicationState
metadata:
  name: counter-3fa1
  labels: {kubernetes.io/hostname: worker-1}
  finalizers: [bpfman.io.clbpfapplicationcontroller/finalizer]
  ownerReferences: [{apiVersion: bpfman.io/v1alpha1, kind: ClusterBpfApplication, name: counter, uid: application-uid, controller: true}]
status: {node: worker-1}
---
apiVersion: bpfman.io/v1alpha1
kind: ClusterBpfApplicationState
metadata:
  name: counter-77c0
  labels: {kubernetes.io/hostname: worker-2}
  finalizers: [bpfman.io.clbpfapplicationcontroller/finalizer]
  ownerReferences: [{apiVersion: bpfman.io/v1alpha1, kind: ClusterBpfApplication, name: counter, uid: application-uid, controller: true}]
status: {node: worker-2}
---
apiVersion: bpfman.io/v1alpha1
kind: ClusterBpfApplicationState
metadata:
  name: counter-d41e
  labels: {kubernetes.io/hostname: worker-10}
  finalizers: [bpfman.io.clbpfapplicationcontroller/finalizer]
  ownerReferences: [{apiVersion: bpfman.io/v1alpha1, kind: ClusterBpfApplication, name: counter, uid: application-uid, controller: true}]
  annotations: {test.unstale.dev/kept: HasFinalizers}
status: {node: worker-10}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: bpfapplicationstates.bpfman.io}
spec:
  group: bpfman.io
  scope: Namespaced
  names: {plural: bpfapplicationstates, kind: BpfApplicationState}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
---
apiVersion: bpfman.io/v1alpha1
kind: BpfApplicationState
metadata:
  name: counter-3fa1
  namespace: default
  labels: {kubernetes.io/hostname: worker-1}
  finalizers: [bpfman.io.nsbpfapplicationcontroller/finalizer]
  ownerReferences: [{apiVersion: bpfman.io/v1alpha1, kind: BpfApplication, name: counter, uid: application-uid, controller: true}]
status: {node: worker-1}
---
apiVersion: bpfman.io/v1alpha1
kind: BpfApplicationState
metadata:
  name: counter-77c0
  namespace: default
  labels: {kubernetes.io/hostname: worker-2}
  finalizers: [bpfman.io.nsbpfapplicationcontroller/finalizer]
  ownerReferences: [{apiVersion: bpfman.io/v1alpha1, kind: BpfApplication, name: counter, uid: application-uid, controller: true}]
status: {node: worker-2}
---
apiVersion: bpfman.io/v1alpha1
kind: BpfApplicationState
metadata:
  name: counter-d41e
  namespace: default
  labels: {kubernetes.io/hostname: worker-10}
  finalizers: [bpfman.io.nsbpfapplicationcontroller/finalizer]
  ownerReferences: [{apiVersion: bpfman.io/v1alpha1, kind: BpfApplication, name: counter, uid: application-uid, controller: true}]
  annotations: {test.unstale.dev/kept: HasFinalizers}
status: {node: worker-10}
