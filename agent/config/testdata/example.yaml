apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
mode: Enforce
sweepInterval: 5m
gracePeriod: 60s
maxStale: 50%
maxRemovals: 50
activeAgents: 5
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
  debugAddress: 127.0.0.1:9810
  metricsAddress: 127.0.0.1:9811
  profiling: false
  secureMetrics: false       # true: HTTPS and tokens for metrics too
  certFile: ""               # empty: a self-made certificate
  keyFile: ""
entries:
- name: nri-topology-aware
  resource: {group: config.nri, version: v1alpha1, resource: topologyawarepolicies}
  namespace: ""              # empty: all
  names: []                  # empty: all
  paths:                     # all cleaned together; each is a map or a list
  - path: status.nodes
    nodeField: ""            # the field of each entry with the node's name; empty: the key of a map, the string in a list
    pattern: ""              # finds the name in that text
  livenessSource: {node: {}}      # or {pods: {namespace: kube-system, labelSelector: "app=x"}}
  trusted: false             # true: every name there is a node's, as in presets
  clearOnStop: false         # true: an agent that stops clears its own node's entry
  gracePeriod: 2m                  # default: the one above
  mode: Enforce
objects:
- name: nfd-features
  resource: {group: nfd.k8s-sigs.io, version: v1alpha1, resource: nodefeatures}
  namespace: ""
  nodeName: {label: nfd.node.kubernetes.io/node-name, pattern: ""}   # or {name: {}}, or {field: spec.nodeName}
  labelSelector: ""
  livenessSource: {node: {}}
  trusted: true
  keepIf: {annotation: "", value: ""}
  deletesPerSecond: 20
  deleteManaged: false
  gracePeriod: 30s
  mode: Enforce
kernel:
  mode: Report
  gracePeriod: 10s
  stateDir: /var/lib/unstale
  runtimeEndpoint: ""        # CRI socket, a second opinion
  podIPAnnotations: [cni.projectcalico.org/podIP, vpc.amazonaws.com/pod-ips]
  maxRemovals: 64            # addresses, not entries, a pass
  nodeLocalIPs: false
  ipsets:
  - {name: npm-pods, namePattern: "^azure-npm-", types: ["hash:net", "hash:ip,port"], excludeMaxElem: 4294967295, writer: Caching, contents: Pods, membership: AzureNPM, scope: Cluster, onSandboxLoss: Report, mode: Report}
  bpfMaps:
  - name: cilium-lxc
    pinPath: /sys/fs/bpf/tc/globals/cilium_lxc              # or a glob
    expect: {type: Hash, keySize: 20, valueSize: 0, name: cilium_lxc}
    ipFields: [{offset: 0, size: 16, family: {offset: 16, ipv4: 1, ipv6: 2}, role: Owner}]   # role: Owner | source | destination
    keepIf: [{in: Value, offset: 8, size: 4, mask: 0x1, equals: 0x1}]
    ownerInterface: {offset: 0}                         # in the value: the pod's host interface index
    scope: Node
    onSandboxLoss: Scrub
  - name: calico-ip-sets
    pinPath: /sys/fs/bpf/tc/globals/cali_v4_ip_sets*
    expect: {type: LPMTrie, keySize: 20}
    ipFields: [{offset: 12, size: 4}]
    prefixLength: {offset: 0, baseBits: 64}
    writer: Caching
    contents: CIDRs
    scope: Cluster
  conntrack: {enabled: true, mode: Report}
  neighbors: {enabled: true, mode: Report}
  hns: {enabled: true, aclPrefix: "azure-acl-", deleteOrphanEndpoints: false, mode: Report}
nodeRecovery:
  taint: {after: 120s, confirm: Infrastructure, nodeSelector: {unstale.dev/removable: "true"}}   # confirm: Infrastructure | Label
  prune: {after: 600s, label: unstale.dev/removable, minReadyEtcdMembers: 3, maxUnhealthy: 40%, interval: 1m, unhealthyConditions: [{type: KernelDeadlock, status: "True", after: 30m}]}
  clusterAPI: {kubeconfig: ""}
  infrastructure:
  - name: metal3
    resource: {group: infrastructure.cluster.x-k8s.io, version: v1beta1, resource: metal3machines}
    namespace: ""
    match: {providerID: spec.providerID}                # or match: {annotation: KEY}
    deletedWithNode: false                                 # true: it goes after its Node, as Karpenter's NodeClaims do
    kubeconfig: ""
