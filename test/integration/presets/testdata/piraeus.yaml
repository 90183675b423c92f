apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: linstorsatellites.piraeus.io, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: piraeus.io
  scope: Cluster
  names: {plural: linstorsatellites, singular: linstorsatellite, kind: LinstorSatellite, listKind: LinstorSatelliteList}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}, status: {type: object, properties: {conditions: {type: array, items: {type: object, required: [type, status, reason, message, lastTransitionTime], properties: {type: {type: string}, status: {type: string}, reason: {type: string}, message: {type: string}, lastTransitionTime: {type: string, format: date-time}}}, x-kubernetes-list-type: map, x-kubernetes-list-map-keys: [type]}}}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: linstorclusters.piraeus.io}
spec:
  group: piraeus.io
  scope: Cluster
  names: {plural: linstorclusters, kind: LinstorCluster}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
---
apiVersion: piraeus.io/v1
kind: LinstorCluster
metadata: {name: linstorcluster}
---
apiVersion: piraeus.io/v1
kind: LinstorSatellite
metadata: {name: worker-1, finalizers: [piraeus.io/satellite-protection], ownerReferences: [{apiVersion: piraeus.io/v1, kind: LinstorCluster, name: linstorcluster, uid: UID_OF_LinstorCluster}]}
spec: {}
---
apiVersion: piraeus.io/v1
kind: LinstorSatellite
metadata: {name: worker-2, finalizers: [piraeus.io/satellite-protection], ownerReferences: [{apiVersion: piraeus.io/v1, kind: LinstorCluster, name: linstorcluster, uid: UID_OF_LinstorCluster}]}
spec: {}
---
apiVersion: piraeus.io/v1
kind: LinstorSatellite
metadata: {name: worker-10, finalizers: [piraeus.io/satellite-protection], ownerReferences: [{apiVersion: piraeus.io/v1, kind: LinstorCluster, name: linstorcluster, uid: UID_OF_LinstorCluster}], annotations: {test.unstale.dev/kept: HasFinalizers}}
spec: {}
