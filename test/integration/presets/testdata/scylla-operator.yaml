apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: nodeconfigs.scylla.scylladb.com}
spec:
  group: scylla.scylladb.com
  scope: Cluster
  names: {plural: nodeconfigs, kind: NodeConfig}
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
---
apiVersion: scylla.scylladb.com/v1alpha1
kind: NodeConfig
metadata: {name: pool}
spec: {}
status:
  nodeStatuses: [{name: worker-1, tunedNode: true}, {name: worker-2, tunedNode: true}, {name: worker-10, tunedNode: true}]
  conditions:
  - {type: Available, status: "True"}
  - {type: Progressing, status: "False"}
  - {type: Degraded, status: "False"}
  - {type: Reconciled, status: "True"}
  - {type: DaemonSetControllerDegraded, status: "False"}
  - {type: Nodeworker-1Available, status: "True"}
  - {type: Nodeworker-2Available, status: "True"}
  - {type: Nodeworker-10Available, status: "True"}
  - {type: NodeSetupworker-1Progressing, status: "False"}
  - {type: NodeSetupworker-2Progressing, status: "False"}
  - {type: NodeSetupworker-10Progressing, status: "False"}
  - {type: NodeTuneworker-1Degraded, status: "False"}
  - {type: NodeTuneworker-2Degraded, status: "False"}
  - {type: NodeTuneworker-10Degraded, status: "False"}
  - {type: RaidControllerNodeSetupworker-1Degraded, status: "False"}
  - {type: RaidControllerNodeSetupworker-2Degraded, status: "False"}
  - {type: RaidControllerNodeSetupworker-10Degraded, status: "False"}
  - {type: JobControllerNodeTuneworker-1Progressing, status: "False"}
  - {type: JobControllerNodeTuneworker-2Progressing, status: "False"}
  - {type: JobControllerNodeTuneworker-10Progressing, status: "False"}
