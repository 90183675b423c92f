# Written by make generate; do not edit.
---
# Source: unstale/templates/config.yaml
# Only for the Secret's sake: it has no rights.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: unstale-gossip
  namespace: unstale
  labels:
    app.kubernetes.io/name: unstale
    app.kubernetes.io/instance: unstale
    app.kubernetes.io/version: "dev"
automountServiceAccountToken: false
---
# Source: unstale/templates/rbac.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: unstale
  namespace: unstale
  labels:
    app.kubernetes.io/name: unstale
    app.kubernetes.io/instance: unstale
    app.kubernetes.io/version: "dev"
---
# Source: unstale/templates/config.yaml
apiVersion: v1
kind: Secret
metadata:
  name: unstale-gossip
  namespace: unstale
  labels:
    app.kubernetes.io/name: unstale
    app.kubernetes.io/instance: unstale
    app.kubernetes.io/version: "dev"
  annotations: {kubernetes.io/service-account.name: unstale-gossip}
type: kubernetes.io/service-account-token
---
# Source: unstale/templates/config.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: unstale
  namespace: unstale
  labels:
    app.kubernetes.io/name: unstale
    app.kubernetes.io/instance: unstale
    app.kubernetes.io/version: "dev"
data:
  unstale.yaml: |
    activeAgents: 5
    apiVersion: unstale.dev/v1alpha1
    gossip:
      keyFile: /etc/unstale-gossip/gossip.key
      service:
        name: unstale
        namespace: unstale
    kind: AgentConfiguration
    mode: Report
    presets:
    - calico-ipam
    - cilium-nodes
    - kruise
    - kserve
    - kubernetes
    - kubescape
    - longhorn
    - metallb
    - nfd
    - nmstate
    - node-readiness
    - nodewright
    - nri-plugins
    - ovn-kubernetes
    - piraeus
    - sriov
    - trident
    - volcano
    report: {}
---
# Source: unstale/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: unstale
  labels:
    app.kubernetes.io/name: unstale
    app.kubernetes.io/instance: unstale
    app.kubernetes.io/version: "dev"
rules:
- {"apiGroups":[""],"resources":["nodes"],"verbs":["get","list","watch"]}
- {"apiGroups":[""],"resourceNames":["kube-system"],"resources":["namespaces"],"verbs":["get"]}
- {"apiGroups":[""],"resources":["events"],"verbs":["create","patch"]}
- {"apiGroups":["unstale.dev"],"resources":["sweepreports"],"verbs":["get"]}
- {"apiGroups":["unstale.dev"],"resources":["sweepreports/status"],"verbs":["patch"]}
---
# Source: unstale/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: unstale-targets
  labels:
    app.kubernetes.io/name: unstale
    app.kubernetes.io/instance: unstale
    app.kubernetes.io/version: "dev"
rules:
- {"apiGroups":["apps.kruise.io"],"resources":["persistentpodstates"],"verbs":["get","list"]}
- {"apiGroups":["serving.kserve.io"],"resources":["localmodelcaches"],"verbs":["get","list"]}
- {"apiGroups":["nfd.k8s-sigs.io"],"resources":["nodefeaturegroups"],"verbs":["get","list"]}
- {"apiGroups":["readiness.node.x-k8s.io"],"resources":["nodereadinessrules"],"verbs":["get","list"]}
- {"apiGroups":["skyhook.nvidia.com"],"resources":["skyhooks"],"verbs":["get","list"]}
- {"apiGroups":["config.nri"],"resources":["topologyawarepolicies"],"verbs":["get","list"]}
- {"apiGroups":["config.nri"],"resources":["balloonspolicies"],"verbs":["get","list"]}
- {"apiGroups":["config.nri"],"resources":["templatepolicies"],"verbs":["get","list"]}
- {"apiGroups":["policy.networking.k8s.io"],"resources":["adminnetworkpolicies"],"verbs":["get","list"]}
- {"apiGroups":["policy.networking.k8s.io"],"resources":["baselineadminnetworkpolicies"],"verbs":["get","list"]}
- {"apiGroups":["k8s.ovn.org"],"resources":["egressqoses"],"verbs":["get","list"]}
- {"apiGroups":["k8s.ovn.org"],"resources":["networkqoses"],"verbs":["get","list"]}
- {"apiGroups":["k8s.ovn.org"],"resources":["egressfirewalls"],"verbs":["get","list"]}
- {"apiGroups":["k8s.ovn.org"],"resources":["adminpolicybasedexternalroutes"],"verbs":["get","list"]}
- {"apiGroups":["crd.projectcalico.org"],"resources":["blockaffinities"],"verbs":["list"]}
- {"apiGroups":[""],"resources":["pods"],"verbs":["get"]}
- {"apiGroups":["cilium.io"],"resources":["ciliumnodes"],"verbs":["list"]}
- {"apiGroups":["serving.kserve.io"],"resources":["localmodelnodes"],"verbs":["list"]}
- {"apiGroups":["storage.k8s.io"],"resources":["csinodes"],"verbs":["list"]}
- {"apiGroups":["resource.k8s.io"],"resources":["resourceslices"],"verbs":["list"]}
- {"apiGroups":["hostdata.kubescape.cloud"],"resources":["cloudproviderinfos"],"verbs":["list"]}
- {"apiGroups":["hostdata.kubescape.cloud"],"resources":["cniinfos"],"verbs":["list"]}
- {"apiGroups":["hostdata.kubescape.cloud"],"resources":["controlplaneinfos"],"verbs":["list"]}
- {"apiGroups":["hostdata.kubescape.cloud"],"resources":["kernelversions"],"verbs":["list"]}
- {"apiGroups":["hostdata.kubescape.cloud"],"resources":["kubeletinfos"],"verbs":["list"]}
- {"apiGroups":["hostdata.kubescape.cloud"],"resources":["kubeproxyinfos"],"verbs":["list"]}
- {"apiGroups":["hostdata.kubescape.cloud"],"resources":["linuxkernelvariables"],"verbs":["list"]}
- {"apiGroups":["hostdata.kubescape.cloud"],"resources":["linuxsecurityhardeningstatuses"],"verbs":["list"]}
- {"apiGroups":["hostdata.kubescape.cloud"],"resources":["openportslists"],"verbs":["list"]}
- {"apiGroups":["hostdata.kubescape.cloud"],"resources":["osreleasefiles"],"verbs":["list"]}
- {"apiGroups":["longhorn.io"],"resources":["nodes"],"verbs":["list"]}
- {"apiGroups":["metallb.io"],"resources":["configurationstates"],"verbs":["list"]}
- {"apiGroups":["nfd.k8s-sigs.io"],"resources":["nodefeatures"],"verbs":["list"]}
- {"apiGroups":["topology.node.k8s.io"],"resources":["noderesourcetopologies"],"verbs":["list"]}
- {"apiGroups":["nmstate.io"],"resources":["nodenetworkstates"],"verbs":["list"]}
- {"apiGroups":["config.nri"],"resources":["topologyawarepolicies"],"verbs":["list"]}
- {"apiGroups":["config.nri"],"resources":["balloonspolicies"],"verbs":["list"]}
- {"apiGroups":["config.nri"],"resources":["templatepolicies"],"verbs":["list"]}
- {"apiGroups":["piraeus.io"],"resources":["linstorsatellites"],"verbs":["list"]}
- {"apiGroups":["sriovnetwork.openshift.io"],"resources":["sriovnetworknodestates"],"verbs":["list"]}
- {"apiGroups":["trident.netapp.io"],"resources":["tridentnodes"],"verbs":["list"]}
- {"apiGroups":["nodeinfo.volcano.sh"],"resources":["numatopologies"],"verbs":["list"]}
---
# Source: unstale/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: unstale
  labels:
    app.kubernetes.io/name: unstale
    app.kubernetes.io/instance: unstale
    app.kubernetes.io/version: "dev"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: unstale
subjects:
- kind: ServiceAccount
  name: unstale
  namespace: unstale
---
# Source: unstale/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: unstale-targets
  labels:
    app.kubernetes.io/name: unstale
    app.kubernetes.io/instance: unstale
    app.kubernetes.io/version: "dev"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: unstale-targets
subjects:
- kind: ServiceAccount
  name: unstale
  namespace: unstale
---
# Source: unstale/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: unstale
  namespace: unstale
  labels:
    app.kubernetes.io/name: unstale
    app.kubernetes.io/instance: unstale
    app.kubernetes.io/version: "dev"
rules:
- {"apiGroups":["discovery.k8s.io"],"resources":["endpointslices"],"verbs":["list"]}
---
# Source: unstale/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: unstale-targets
  namespace: kube-node-lease
  labels:
    app.kubernetes.io/name: unstale
    app.kubernetes.io/instance: unstale
    app.kubernetes.io/version: "dev"
rules:
- {"apiGroups":["coordination.k8s.io"],"resources":["leases"],"verbs":["list"]}
- {"apiGroups":[""],"resources":["pods"],"verbs":["get"]}
---
# Source: unstale/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: unstale
  namespace: unstale
  labels:
    app.kubernetes.io/name: unstale
    app.kubernetes.io/instance: unstale
    app.kubernetes.io/version: "dev"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: unstale
subjects:
- kind: ServiceAccount
  name: unstale
  namespace: unstale
---
# Source: unstale/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: unstale-targets
  namespace: kube-node-lease
  labels:
    app.kubernetes.io/name: unstale
    app.kubernetes.io/instance: unstale
    app.kubernetes.io/version: "dev"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: unstale-targets
subjects:
- kind: ServiceAccount
  name: unstale
  namespace: unstale
---
# Source: unstale/templates/config.yaml
apiVersion: v1
kind: Service
metadata:
  name: unstale
  namespace: unstale
  labels:
    app.kubernetes.io/name: unstale
    app.kubernetes.io/instance: unstale
    app.kubernetes.io/version: "dev"
spec:
  clusterIP: None
  # Agents must find one another before they can be ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: unstale
    app.kubernetes.io/instance: unstale
  ports:
  - {name: gossip, port: 7947, protocol: TCP}
---
# Source: unstale/templates/daemonset.yaml
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: unstale
  namespace: unstale
  labels:
    app.kubernetes.io/name: unstale
    app.kubernetes.io/instance: unstale
    app.kubernetes.io/version: "dev"
    app.kubernetes.io/component: agent
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: unstale
      app.kubernetes.io/instance: unstale
      app.kubernetes.io/component: agent
  updateStrategy:
    rollingUpdate: {maxUnavailable: 10%}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: unstale
        app.kubernetes.io/instance: unstale
        app.kubernetes.io/version: "dev"
        app.kubernetes.io/component: agent
      annotations:
        # What agents read at their start only; the rest of the configuration they read again by themselves.
        unstale.dev/restart-for: 5910365f635c0ea3
    spec:
      serviceAccountName: unstale
      # Agents gossip from node to node, also where pods have no network yet, and kernel tables are the node's.
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      priorityClassName: system-node-critical
      # The agent exits within 56 seconds, even if it cannot clear its entries.
      terminationGracePeriodSeconds: 60
      os: {name: linux}
      nodeSelector:
        kubernetes.io/os: linux
      tolerations:
        - operator: Exists
      securityContext:
        fsGroup: 65532
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
      - name: unstale
        image: ghcr.io/unstale/unstale:dev
        imagePullPolicy: IfNotPresent
        args: [agent, --config, /etc/unstale/unstale.yaml, --role, agent, --log-level, info]
        env:
        - name: NODE_NAME
          valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
        - name: HOST_IP
          valueFrom: {fieldRef: {fieldPath: status.hostIP}}
        ports:
        - {name: gossip, containerPort: 7947, protocol: TCP}
        - {name: gossip-udp, containerPort: 7947, protocol: UDP}
        - {name: metrics, containerPort: 9811, protocol: TCP}
        readinessProbe:
          httpGet: {"host":"127.0.0.1","path":"/readyz","port":9810,"scheme":"HTTP"}
          periodSeconds: 10
          timeoutSeconds: 3
        livenessProbe:
          httpGet: {"host":"127.0.0.1","path":"/healthz","port":9810,"scheme":"HTTP"}
          initialDelaySeconds: 10
          periodSeconds: 20
          timeoutSeconds: 5
          failureThreshold: 6
        resources:
          limits:
            memory: 256Mi
          requests:
            cpu: 20m
            memory: 64Mi
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        volumeMounts:
        - {name: config, mountPath: /etc/unstale, readOnly: true}
        - {name: gossip, mountPath: /etc/unstale-gossip, readOnly: true}
      volumes:
      - name: config
        configMap: {name: unstale}
      - name: gossip
        secret:
          secretName: unstale-gossip
          defaultMode: 0400
          items: [{key: token, path: gossip.key}]
---
# Source: unstale/templates/flowcontrol.yaml
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata:
  name: unstale
  labels:
    app.kubernetes.io/name: unstale
    app.kubernetes.io/instance: unstale
    app.kubernetes.io/version: "dev"
spec:
  priorityLevelConfiguration: {name: unstale}
  matchingPrecedence: 1000
  distinguisherMethod: {type: ByUser}
  rules:
  - subjects:
    - kind: ServiceAccount
      serviceAccount: {name: unstale, namespace: unstale}
    resourceRules:
    - {verbs: ["*"], apiGroups: ["*"], resources: ["*"], clusterScope: true, namespaces: ["*"]}
---
# Source: unstale/templates/flowcontrol.yaml
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: PriorityLevelConfiguration
metadata:
  name: unstale
  labels:
    app.kubernetes.io/name: unstale
    app.kubernetes.io/instance: unstale
    app.kubernetes.io/version: "dev"
spec:
  type: Limited
  limited:
    # A small share, half of which others may borrow. Requests above it wait for their turn.
    nominalConcurrencyShares: 10
    lendablePercent: 50
    limitResponse:
      type: Queue
      queuing: {queues: 16, handSize: 4, queueLengthLimit: 100}
---
# Source: unstale/templates/config.yaml
apiVersion: unstale.dev/v1alpha1
kind: SweepReport
metadata:
  name: unstale
  labels:
    app.kubernetes.io/name: unstale
    app.kubernetes.io/instance: unstale
    app.kubernetes.io/version: "dev"
---
# Source: unstale/templates/admissionpolicies.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: unstale-reports
  labels:
    app.kubernetes.io/name: unstale
    app.kubernetes.io/instance: unstale
    app.kubernetes.io/version: "dev"
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - {apiGroups: ["unstale.dev"], apiVersions: ["*"], operations: [UPDATE], resources: ["sweepreports/status"]}
  variables:
  # The name of the node in the token of a pod.
  - name: self
    expression: request.userInfo.?extra[?"authentication.kubernetes.io/node-name"][?0].orValue("")
  - name: oldStatus
    expression: 'dyn(oldObject).?status.orValue({})'
  - name: newStatus
    expression: 'dyn(object).?status.orValue({})'
  validations:
  - expression: 'request.userInfo.username in ["system:serviceaccount:unstale:unstale"] || variables.newStatus.all(k, k != "recovery" && k in variables.oldStatus && variables.newStatus[k] == variables.oldStatus[k]) && variables.oldStatus.all(k, k == "recovery" || k in variables.newStatus)'
    message: "only unstale's agents write a SweepReport's status; others may only take status.recovery out"
    reason: Forbidden
  - expression: '!(request.userInfo.username in ["system:serviceaccount:unstale:unstale"]) || variables.self != ""'
    message: "the token is not that of a pod on a node"
    reason: Forbidden
  - expression: '!(request.userInfo.username in ["system:serviceaccount:unstale:unstale"]) || object.?status.?recovery == oldObject.?status.?recovery'
    message: "only a pruner writes status.recovery"
    reason: Forbidden
---
# Source: unstale/templates/admissionpolicies.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: unstale-reports
  labels:
    app.kubernetes.io/name: unstale
    app.kubernetes.io/instance: unstale
    app.kubernetes.io/version: "dev"
spec:
  policyName: unstale-reports
  validationActions: [Deny, Audit]
