apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: frrnodestates.frrk8s.metallb.io}
spec:
  group: frrk8s.metallb.io
  scope: Cluster
  names: {plural: frrnodestates, kind: FRRNodeState}
  versions:
  - name: v1beta1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
---
apiVersion: frrk8s.metallb.io/v1beta1
kind: FRRNodeState
metadata: {name: worker-1}
status: {lastReloadResult: success}
---
apiVersion: frrk8s.metallb.io/v1beta1
kind: FRRNodeState
metadata: {name: worker-2}
status: {lastReloadResult: success}
---
apiVersion: frrk8s.metallb.io/v1beta1
kind: FRRNodeState
metadata: {name: worker-10}
status: {lastReloadResult: success}
