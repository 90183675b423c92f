# A valid configuration that sets every field at least once.
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
enforce: [conntrack, nodeRecovery]
paused: false
sweepInterval: 5m
gracePeriod: 60s
maxStale: 50%
maxRemovals: 50
presets: []
report:
  name: unstale
gossip:
  bindAddress: ""
  advertiseAddress: ""
  port: 7947
  keyFile: /etc/unstale/gossip/keys
  insecure: false
  peers: []
  service: {namespace: unstale, name: unstale-gossip}
http:
  debugAddress: 127.0.0.1:7950
  metricsAddress: 127.0.0.1:7951
  secureMetrics: false
  certFile: ""
  keyFile: ""
entries:
- name: nri-topology-aware
  resource: {group: config.nri, version: v1alpha1, resource: topologyawarepolicies}
  namespace: ""
  names: [default]
  paths:
  - path: status.nodes
    nodeField: .
    pattern: ^node-(.+)$
    keys: []
  trusted: false
  clearOnStop: false
  lock: false
  gracePeriod: 2m
  reportOnly: false
- name: with-pods
  resource: {group: example.com, version: v1, resource: widgets}
  paths: [{path: status.nodes}]
objects:
- name: nfd-features
  resource: {group: nfd.k8s-sigs.io, version: v1alpha1, resource: nodefeatures}
  namespace: ""
  nodeName: {label: nfd.node.kubernetes.io/node-name, pattern: "^node-(.+)$"}
  labelSelector: app=x
  matchAnnotations: {example.com/role: worker}
  trusted: true
  keepIfAnnotated: example.com/keep
  ignoreOwnerKinds: [{group: example.com, kind: Cluster}]
  gracePeriod: 30s
  lock: false
  reportOnly: false
- name: by-name
  resource: {group: example.com, version: v1, resource: widgets}
  nodeName: {name: {}}
- name: by-field
  resource: {group: example.com, version: v1, resource: gadgets}
  nodeName: {field: spec.nodeName}
kernel:
  gracePeriod: 10s
  stateDir: /var/lib/unstale
  runtimeEndpoint: unix:///run/containerd/containerd.sock
  hostLocalNetworks: [/var/lib/cni/networks/cbr0]
  podIPAnnotations: [cni.projectcalico.org/podIP, vpc.amazonaws.com/pod-ips]
  nodeLocalIPs: false
  ipsets:
  - {name: npm-pods, namePattern: "^azure-npm-", types: ["hash:net", "hash:ip,port"], excludeMaxElem: 4294967295, writer: AzureNPM, scope: Cluster}
  bpfMaps:
  - name: endpoints
    pinPath: /sys/fs/bpf/tc/globals/endpoints
    expect: {type: Hash, keySize: 20, valueSize: 0, name: endpoints}
    ipFields: [{offset: 0, size: 16, peer: false}]
    writer: PerSandbox
    scope: Node
  - name: connections
    pinPath: /sys/fs/bpf/connections*
    expect: {type: LRUHash, keySize: 20}
    ipFields: [{offset: 12, size: 4}]
    otherLayouts:
    - expect: {type: LRUHash, keySize: 56, valueSize: 8, name: connections}
      ipFields: [{offset: 40, size: 16, peer: false}]
    writer: PerSandbox
    scope: Cluster
  conntrack: {enabled: true}
  hns: {enabled: true, aclPrefix: "azure-acl-"}
nodeRecovery:
  confirm: Infrastructure
  label: unstale.dev/removable
  maxUnhealthy: 40%
  taint: {after: 120s, nodeSelector: {unstale.dev/removable: "true"}}
  prune: {after: 600s, minReadyEtcdMembers: 3}
  clusterAPI: {kubeconfig: ""}
  infrastructure:
  - resource: {group: infrastructure.cluster.x-k8s.io, version: v1beta1, resource: metal3machines}
    namespace: ""
    match: {providerID: spec.providerID}
    kubeconfig: ""
