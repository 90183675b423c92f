apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: sriovnetworknodestates.sriovnetwork.openshift.io, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: sriovnetwork.openshift.io
  scope: Namespaced
  names: {plural: sriovnetworknodestates, singular: sriovnetworknodestate, kind: SriovNetworkNodeState, listKind: SriovNetworkNodeStateList}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}, status: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: sriovoperatorconfigs.sriovnetwork.openshift.io}
spec:
  group: sriovnetwork.openshift.io
  scope: Namespaced
  names: {plural: sriovoperatorconfigs, kind: SriovOperatorConfig}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
---
apiVersion: sriovnetwork.openshift.io/v1
kind: SriovOperatorConfig
metadata: {name: default, namespace: sriov-network-operator}
---
apiVersion: sriovnetwork.openshift.io/v1
kind: SriovNetworkNodeState
metadata: {name: worker-1, namespace: sriov-network-operator, ownerReferences: [{apiVersion: sriovnetwork.openshift.io/v1, kind: SriovOperatorConfig, name: default, uid: UID_OF_SriovOperatorConfig}]}
spec: {interfaces: []}
status: {syncStatus: Succeeded}
---
apiVersion: sriovnetwork.openshift.io/v1
kind: SriovNetworkNodeState
metadata: {name: worker-2, namespace: sriov-network-operator, ownerReferences: [{apiVersion: sriovnetwork.openshift.io/v1, kind: SriovOperatorConfig, name: default, uid: UID_OF_SriovOperatorConfig}]}
spec: {interfaces: []}
status: {syncStatus: Succeeded}
---
apiVersion: sriovnetwork.openshift.io/v1
kind: SriovNetworkNodeState
metadata: {name: worker-10, namespace: sriov-network-operator, ownerReferences: [{apiVersion: sriovnetwork.openshift.io/v1, kind: SriovOperatorConfig, name: default, uid: UID_OF_SriovOperatorConfig}], annotations: {test.unstale.dev/kept: ReportOnly}}
spec: {interfaces: []}
status: {syncStatus: Succeeded}
