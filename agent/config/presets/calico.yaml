# Members of Calico's ipsets and entries of its eBPF maps whose pod has lost their address: for nodes that run Felix, with iptables or with eBPF.
#
# Written by Felix on each node.
# Cleaned today by Felix; connections of a reused address stay (projectcalico/calico#4152).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
kernel:
  # Report-only, even with kernel.mode Enforce: removing an entry can change which traffic a NetworkPolicy allows.
  ipsets:
  # cali4t* and cali6t* are sets that Felix is about to swap in; hash:ip is used for the nodes' own addresses.
  - name: calico-pods
    mode: Report
    match: "^cali[46]0"
    types: ["hash:net", "hash:ip,port"]
    scope: cluster
  bpfMaps:
  - name: calico-routes
    mode: Report
    pin: /sys/fs/bpf/tc/globals/cali_v4_routes*
    expect: {type: LPMTrie, keySize: 8}
    addresses: [{offset: 4, size: 4}]
    prefixLength: {offset: 0, baseBits: 0}
    keepIf:
    - {in: value, offset: 0, size: 4, mask: 0x8, equals: 0}    # not this node's; such routes have a next hop instead of an interface
    - {in: value, offset: 0, size: 4, mask: 0x4, equals: 0}    # no pod's
    - {in: value, offset: 0, size: 4, mask: 0x10, equals: 0x10} # a host's
    ownerInterface: {offset: 4}
    scope: node
  - name: calico-ip-sets
    mode: Report
    pin: /sys/fs/bpf/tc/globals/cali_v4_ip_sets*
    expect: {type: LPMTrie, keySize: 20}
    addresses: [{offset: 12, size: 4}]
    prefixLength: {offset: 0, baseBits: 64}
    scope: cluster
  # Named ports: after the address, port and protocol count too.
  - name: calico-named-ports
    mode: Report
    pin: /sys/fs/bpf/tc/globals/cali_v4_ip_sets*
    expect: {type: LPMTrie, keySize: 20}
    addresses: [{offset: 12, size: 4}]
    prefixLength: {offset: 0, baseBits: 88}
    scope: cluster
