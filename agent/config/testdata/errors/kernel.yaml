apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
kernel:
  mode: Disabled
  gracePeriod: 2h
  stateDir: var/lib
  runtimeEndpoint: tcp://127.0.0.1:1
  podIPAnnotations: [a b]
  ipsets:
  - {}
  - {name: npm, namePattern: "(", types: ["list:set"], writer: Caching, scope: nodes, onSandboxLoss: scrub}
  bpfMaps:
  - name: npm
    pinPath: sys/fs/bpf/x
    expect: {type: Array, keySize: -1, valueSize: -1, name: a_name_of_sixteen}
    keepIf: [{size: 3, offset: 0}]
    writer: AzureNPM
    scope: Node
  - name: bounds
    pinPath: "/sys/fs/bpf/["
    expect: {type: Hash, keySize: 20, valueSize: 8}
    ipFields:
    - {offset: 5, size: 16, family: {offset: 20, ipv4: 2, ipv6: 2}}
    - {offset: -1, size: 4, family: {offset: 1, ipv4: 1, ipv6: 2}}
    - {offset: 0, size: 6}
    - {offset: 0, size: 4, family: {offset: 4, ipv4: 1, ipv6: 2}}
    - {offset: 1, size: 16, family: {offset: 1, ipv4: 1, ipv6: 2}}
    prefixBaseBits: 0
    keepIf:
    - {in: Key, offset: 13, size: 8, mask: 0, equals: 0}
    - {in: Value, offset: 7, size: 2, mask: 0x10000, equals: 0}
    - {in: Value, offset: 4, size: 4, mask: 0x1, equals: 0x2}
    - {in: both, offset: -1, size: 1, equals: 0x100}
    interfaceOffset: 5
    writer: PerSandbox
    scope: Cluster
  - name: trie
    pinPath: /sys/fs/bpf/trie
    expect: {type: LPMTrie, keySize: 8}
    ipFields: [{offset: 4, size: 4}]
    writer: PerSandbox
    scope: Cluster
  - name: trie-layout
    pinPath: /sys/fs/bpf/trie
    expect: {type: LPMTrie, keySize: 8}
    ipFields: [{offset: 4, size: 4}]
    prefixBaseBits: 8
    writer: PerSandbox
    scope: Cluster
  - name: trie-two
    pinPath: /sys/fs/bpf/trie
    expect: {type: LPMTrie}
    ipFields: [{offset: 4, size: 4}, {offset: 8, size: 4}]
    prefixBaseBits: 0
    writer: PerSandbox
    scope: Cluster
  - name: trie-bits
    pinPath: /sys/fs/bpf/trie
    expect: {type: LPMTrie}
    ipFields: [{offset: 4, size: 4}]
    prefixBaseBits: 4
    writer: PerSandbox
    scope: Cluster
  hns: {aclPrefix: ""}
