apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
kernel:
  gracePeriod: 2h
  stateDir: var/lib
  runtimeEndpoint: tcp://127.0.0.1:1
  podIPAnnotations: [a b]
  ipsets:
  - {}
  - {name: npm, namePattern: "(", types: ["list:set"], writer: Caching, scope: nodes}
  bpfMaps:
  - name: npm
    pinPath: sys/fs/bpf/x
    expect: {type: Array, keySize: -1, valueSize: -1, name: a_name_of_sixteen}
    writer: AzureNPM
    scope: Node
  - name: bounds
    pinPath: "/sys/fs/bpf/["
    expect: {type: Hash, keySize: 20, valueSize: 8}
    ipFields:
    - {offset: 5, size: 16}
    - {offset: -1, size: 4}
    - {offset: 0, size: 6}
    otherLayouts: [{expect: {type: LPMTrie, keySize: 4}, ipFields: [{offset: 1, size: 4}]}]
    writer: PerSandbox
    scope: Cluster
  hns: {aclPrefix: ""}
