# The object of worker-10 is from a version that set no owner.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: configurationstates.metallb.io, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: metallb.io
  scope: Namespaced
  names: {plural: configurationstates, singular: configurationstate, kind: ConfigurationState, listKind: ConfigurationStateList}
  versions:
  - name: v1beta1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object}, status: {type: object, properties: {result: {type: string}, errorSummary: {type: string}, conditions: {type: array, items: {type: object, required: [type, status, reason, message, lastTransitionTime], properties: {type: {type: string}, status: {type: string}, reason: {type: string}, message: {type: string}, lastTransitionTime: {type: string, format: date-time}}}, x-kubernetes-list-type: map, x-kubernetes-list-map-keys: [type]}}}}}
---
apiVersion: metallb.io/v1beta1
kind: ConfigurationState
metadata: {name: speaker-worker-1, namespace: metallb-system, labels: {metallb.io/node-name: worker-1, metallb.io/component-type: speaker}, ownerReferences: [{apiVersion: v1, kind: Pod, name: speaker-a, uid: pod-uid}]}
status: {result: Valid}
---
apiVersion: metallb.io/v1beta1
kind: ConfigurationState
metadata: {name: speaker-worker-2, namespace: metallb-system, labels: {metallb.io/node-name: worker-2, metallb.io/component-type: speaker}, ownerReferences: [{apiVersion: v1, kind: Pod, name: speaker-b, uid: pod-uid}]}
status: {result: Valid}
---
apiVersion: metallb.io/v1beta1
kind: ConfigurationState
metadata: {name: speaker-worker-10, namespace: metallb-system, labels: {metallb.io/node-name: worker-10, metallb.io/component-type: speaker}}
status: {result: Valid}
---
apiVersion: metallb.io/v1beta1
kind: ConfigurationState
metadata: {name: of-no-node, namespace: metallb-system, labels: {metallb.io/component-type: controller}}
status: {result: Valid}
