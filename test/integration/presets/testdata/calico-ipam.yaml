apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: blockaffinities.crd.projectcalico.org, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: crd.projectcalico.org
  scope: Cluster
  names: {plural: blockaffinities, singular: blockaffinity, kind: BlockAffinity, listKind: BlockAffinityList}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {}
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, required: [cidr, deleted, node, state], properties: {state: {type: string}, node: {type: string}, type: {type: string}, cidr: {type: string}, deleted: {type: string}}}}}
---
apiVersion: crd.projectcalico.org/v1
kind: BlockAffinity
metadata: {name: worker-1-10-0-0-0-26}
spec: {state: confirmed, node: worker-1, type: host, cidr: 10.0.0.0/26, deleted: "false"}
---
apiVersion: crd.projectcalico.org/v1
kind: BlockAffinity
metadata: {name: worker-2-10-0-1-0-26}
spec: {state: confirmed, node: worker-2, type: host, cidr: 10.0.1.0/26, deleted: "false"}
---
apiVersion: crd.projectcalico.org/v1
kind: BlockAffinity
metadata: {name: worker-10-10-0-2-0-26}
spec: {state: confirmed, node: worker-10, type: host, cidr: 10.0.2.0/26, deleted: "false"}
---
apiVersion: crd.projectcalico.org/v1
kind: BlockAffinity
metadata: {name: load-balancer-10-0-9-0-26}
spec: {state: confirmed, node: load-balancer, type: virtual, cidr: 10.0.9.0/26, deleted: "false"}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: blockaffinities.projectcalico.org, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: projectcalico.org
  scope: Cluster
  names: {plural: blockaffinities, singular: blockaffinity, kind: BlockAffinity, listKind: BlockAffinityList}
  versions:
  - name: v3
    served: true
    storage: true
    subresources: {}
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, required: [cidr, node, state], properties: {state: {type: string}, node: {type: string}, type: {type: string}, cidr: {type: string}, deleted: {type: boolean}}}}}
---
apiVersion: projectcalico.org/v3
kind: BlockAffinity
metadata: {name: worker-1-10-0-0-0-26}
spec: {state: confirmed, node: worker-1, type: host, cidr: 10.0.0.0/26}
---
apiVersion: projectcalico.org/v3
kind: BlockAffinity
metadata: {name: worker-2-10-0-1-0-26}
spec: {state: confirmed, node: worker-2, type: host, cidr: 10.0.1.0/26}
---
apiVersion: projectcalico.org/v3
kind: BlockAffinity
metadata: {name: worker-10-10-0-2-0-26}
spec: {state: confirmed, node: worker-10, type: host, cidr: 10.0.2.0/26}
---
apiVersion: projectcalico.org/v3
kind: BlockAffinity
metadata: {name: load-balancer-10-0-9-0-26}
spec: {state: confirmed, node: load-balancer, type: virtual, cidr: 10.0.9.0/26}
