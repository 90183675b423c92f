# Entries for released pod IPs in Calico's ipsets and BPF maps. Routes are removed; IP sets are report-only.
#
# Impact: None is known for these tables.
#
# Upstream: Cleans up. Felix removes these entries, but not the connections of a reused IP (projectcalico/calico#4152).
#
# Written by Felix on each node.
#
# Checked against projectcalico/calico@87c1590 (2026-08-22).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
kernel:
  ipsets:
  # Excludes Felix's temporary sets (cali4t*, cali6t*) and the hash:ip sets, which hold node IPs.
  - name: calico-pods
    writer: Resyncing
    contents: CIDRs # from NetworkSets, which Deny rules can select
    namePattern: "^cali[46]0"
    types: ["hash:net", "hash:ip,port"]
    scope: Cluster
  bpfMaps:
  - name: calico-routes
    writer: PerSandbox
    pinPath: /sys/fs/bpf/tc/globals/cali_v4_routes*
    expect: {type: LPMTrie, keySize: 8}
    ipFields: [{offset: 4, size: 4}]
    prefixBaseBits: 0
    keepIf:
    - {in: Value, offset: 0, size: 4, mask: 0x8, equals: 0}     # remote route: holds a next hop instead of an ifindex
    - {in: Value, offset: 0, size: 4, mask: 0x4, equals: 0}     # not a workload route
    - {in: Value, offset: 0, size: 4, mask: 0x10, equals: 0x10} # host route
    interfaceOffset: 4
    scope: Node
  - name: calico-ip-sets
    writer: Resyncing
    contents: CIDRs
    pinPath: /sys/fs/bpf/tc/globals/cali_v4_ip_sets*
    expect: {type: LPMTrie, keySize: 20}
    ipFields: [{offset: 12, size: 4}]
    prefixBaseBits: 64
    scope: Cluster
  # The prefix of a named port entry also covers the port and protocol that follow the IP.
  - name: calico-named-ports
    writer: Resyncing
    pinPath: /sys/fs/bpf/tc/globals/cali_v4_ip_sets*
    expect: {type: LPMTrie, keySize: 20}
    ipFields: [{offset: 12, size: 4}]
    prefixBaseBits: 88
    scope: Cluster
