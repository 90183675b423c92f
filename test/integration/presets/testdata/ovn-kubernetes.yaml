apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: adminnetworkpolicies.policy.networking.k8s.io, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: policy.networking.k8s.io
  scope: Cluster
  names: {plural: adminnetworkpolicies, singular: adminnetworkpolicy, kind: AdminNetworkPolicy, listKind: AdminNetworkPolicyList}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, required: [spec], properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}, status: {type: object, required: [conditions], properties: {conditions: {type: array, items: {type: object, required: [type, status, reason, message, lastTransitionTime], properties: {type: {type: string}, status: {type: string}, reason: {type: string}, message: {type: string}, lastTransitionTime: {type: string, format: date-time}}}, x-kubernetes-list-type: map, x-kubernetes-list-map-keys: [type]}}}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: baselineadminnetworkpolicies.policy.networking.k8s.io, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: policy.networking.k8s.io
  scope: Cluster
  names: {plural: baselineadminnetworkpolicies, singular: baselineadminnetworkpolicy, kind: BaselineAdminNetworkPolicy, listKind: BaselineAdminNetworkPolicyList}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, required: [spec], properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}, status: {type: object, required: [conditions], properties: {conditions: {type: array, items: {type: object, required: [type, status, reason, message, lastTransitionTime], properties: {type: {type: string}, status: {type: string}, reason: {type: string}, message: {type: string}, lastTransitionTime: {type: string, format: date-time}}}, x-kubernetes-list-type: map, x-kubernetes-list-map-keys: [type]}}}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: egressqoses.k8s.ovn.org, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: k8s.ovn.org
  scope: Namespaced
  names: {plural: egressqoses, singular: egressqos, kind: EgressQoS, listKind: EgressQoSList}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}, status: {type: object, properties: {status: {type: string}, conditions: {type: array, items: {type: object, required: [type, status, reason, message, lastTransitionTime], properties: {type: {type: string}, status: {type: string}, reason: {type: string}, message: {type: string}, lastTransitionTime: {type: string, format: date-time}}}, x-kubernetes-list-type: map, x-kubernetes-list-map-keys: [type]}}}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: networkqoses.k8s.ovn.org, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: k8s.ovn.org
  scope: Namespaced
  names: {plural: networkqoses, singular: networkqos, kind: NetworkQoS, listKind: NetworkQoSList}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}, status: {type: object, properties: {status: {type: string}, conditions: {type: array, items: {type: object, required: [type, status, reason, message, lastTransitionTime], properties: {type: {type: string}, status: {type: string}, reason: {type: string}, message: {type: string}, lastTransitionTime: {type: string, format: date-time}}}, x-kubernetes-list-type: map, x-kubernetes-list-map-keys: [type]}}}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: egressfirewalls.k8s.ovn.org, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: k8s.ovn.org
  scope: Namespaced
  names: {plural: egressfirewalls, singular: egressfirewall, kind: EgressFirewall, listKind: EgressFirewallList}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}, status: {type: object, properties: {status: {type: string}, messages: {type: array, items: {type: string}, x-kubernetes-list-type: set}}}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: adminpolicybasedexternalroutes.k8s.ovn.org, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: k8s.ovn.org
  scope: Cluster
  names: {plural: adminpolicybasedexternalroutes, singular: adminpolicybasedexternalroute, kind: AdminPolicyBasedExternalRoute, listKind: AdminPolicyBasedExternalRouteList}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}, status: {type: object, properties: {status: {type: string}, messages: {type: array, items: {type: string}, x-kubernetes-list-type: set}}}}}
---
apiVersion: policy.networking.k8s.io/v1alpha1
kind: AdminNetworkPolicy
metadata: {name: allow-dns}
spec: {}
status:
  conditions:
  - {type: Ready-In-Zone-worker-1, status: "True", reason: SetupSucceeded, message: set up, lastTransitionTime: "2026-07-01T12:00:00Z"}
  - {type: Ready-In-Zone-worker-2, status: "True", reason: SetupSucceeded, message: set up, lastTransitionTime: "2026-07-01T12:00:00Z"}
  - {type: Ready-In-Zone-worker-10, status: "True", reason: SetupSucceeded, message: set up, lastTransitionTime: "2026-07-01T12:00:00Z"}
  - {type: Ready-In-Zone-global, status: "True", reason: SetupSucceeded, message: set up, lastTransitionTime: "2026-07-01T12:00:00Z"}
---
apiVersion: policy.networking.k8s.io/v1alpha1
kind: BaselineAdminNetworkPolicy
metadata: {name: default}
spec: {}
status:
  conditions:
  - {type: Ready-In-Zone-worker-1, status: "True", reason: SetupSucceeded, message: set up, lastTransitionTime: "2026-07-01T12:00:00Z"}
  - {type: Ready-In-Zone-worker-2, status: "True", reason: SetupSucceeded, message: set up, lastTransitionTime: "2026-07-01T12:00:00Z"}
  - {type: Ready-In-Zone-worker-10, status: "True", reason: SetupSucceeded, message: set up, lastTransitionTime: "2026-07-01T12:00:00Z"}
  - {type: Ready-In-Zone-global, status: "True", reason: SetupSucceeded, message: set up, lastTransitionTime: "2026-07-01T12:00:00Z"}
---
apiVersion: k8s.ovn.org/v1
kind: EgressQoS
metadata: {name: default, namespace: default}
spec: {}
status:
  conditions:
  - {type: Ready-In-Zone-worker-1, status: "True", reason: SetupSucceeded, message: set up, lastTransitionTime: "2026-07-01T12:00:00Z"}
  - {type: Ready-In-Zone-worker-2, status: "True", reason: SetupSucceeded, message: set up, lastTransitionTime: "2026-07-01T12:00:00Z"}
  - {type: Ready-In-Zone-worker-10, status: "True", reason: SetupSucceeded, message: set up, lastTransitionTime: "2026-07-01T12:00:00Z"}
  - {type: Ready-In-Zone-global, status: "True", reason: SetupSucceeded, message: set up, lastTransitionTime: "2026-07-01T12:00:00Z"}
---
apiVersion: k8s.ovn.org/v1alpha1
kind: NetworkQoS
metadata: {name: default, namespace: default}
spec: {}
status:
  conditions:
  - {type: Ready-In-Zone-worker-1, status: "True", reason: SetupSucceeded, message: set up, lastTransitionTime: "2026-07-01T12:00:00Z"}
  - {type: Ready-In-Zone-worker-2, status: "True", reason: SetupSucceeded, message: set up, lastTransitionTime: "2026-07-01T12:00:00Z"}
  - {type: Ready-In-Zone-worker-10, status: "True", reason: SetupSucceeded, message: set up, lastTransitionTime: "2026-07-01T12:00:00Z"}
  - {type: Ready-In-Zone-global, status: "True", reason: SetupSucceeded, message: set up, lastTransitionTime: "2026-07-01T12:00:00Z"}
---
apiVersion: k8s.ovn.org/v1
kind: EgressFirewall
metadata: {name: default, namespace: default}
spec: {}
status:
  status: EgressFirewall Rules applied
  messages: ["worker-1: EgressFirewall Rules applied", "worker-2: EgressFirewall Rules applied", "worker-10: EgressFirewall Rules applied"]
---
apiVersion: k8s.ovn.org/v1
kind: AdminPolicyBasedExternalRoute
metadata: {name: gateway}
spec: {}
status:
  status: Success
  messages: ["worker-1: configured external gateway IPs: 10.0.0.1", "worker-2: configured external gateway IPs: 10.0.0.1", "worker-10: configured external gateway IPs: 10.0.0.1"]
