apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: ciliumnetworkpolicies.cilium.io, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: cilium.io
  scope: Namespaced
  names: {plural: ciliumnetworkpolicies, singular: ciliumnetworkpolicy, kind: CiliumNetworkPolicy, listKind: CiliumNetworkPolicyList}
  versions:
  - name: v2
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}, status: {type: object, properties: {nodes: {type: object, additionalProperties: {type: object, properties: {ok: {type: boolean}, error: {type: string}, lastUpdated: {type: string, format: date-time}, localPolicyRevision: {type: integer, format: int64}, enforcing: {type: boolean}}}}}}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: ciliumclusterwidenetworkpolicies.cilium.io, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: cilium.io
  scope: Cluster
  names: {plural: ciliumclusterwidenetworkpolicies, singular: ciliumclusterwidenetworkpolicy, kind: CiliumClusterwideNetworkPolicy, listKind: CiliumClusterwideNetworkPolicyList}
  versions:
  - name: v2
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}, status: {type: object, properties: {nodes: {type: object, additionalProperties: {type: object, properties: {ok: {type: boolean}, error: {type: string}, lastUpdated: {type: string, format: date-time}, localPolicyRevision: {type: integer, format: int64}, enforcing: {type: boolean}}}}}}}}
---
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: web, namespace: default}
spec: {endpointSelector: {}}
status:
  nodes:
    worker-1: {ok: true, enforcing: true, localPolicyRevision: 7, lastUpdated: "2026-07-01T12:00:00Z"}
    worker-2: {ok: true, enforcing: true, localPolicyRevision: 7, lastUpdated: "2026-07-01T12:00:00Z"}
    worker-10: {ok: true, enforcing: true, localPolicyRevision: 7, lastUpdated: "2026-07-01T12:00:00Z"}
---
apiVersion: cilium.io/v2
kind: CiliumClusterwideNetworkPolicy
metadata: {name: dns}
spec: {endpointSelector: {}}
status:
  nodes:
    worker-1: {ok: true, enforcing: true, localPolicyRevision: 7, lastUpdated: "2026-07-01T12:00:00Z"}
    worker-2: {ok: true, enforcing: true, localPolicyRevision: 7, lastUpdated: "2026-07-01T12:00:00Z"}
    worker-10: {ok: true, enforcing: true, localPolicyRevision: 7, lastUpdated: "2026-07-01T12:00:00Z"}
