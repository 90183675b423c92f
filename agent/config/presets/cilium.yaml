# Entries of Cilium's maps of endpoints and of addresses' identities whose pod has lost their address: for nodes that run the Cilium agent.
#
# Written by Cilium's agent on each node.
# Cleaned today by it, but for a former address of a living pod (cilium/cilium#29571).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
kernel:
  # Report-only, even with kernel.mode Enforce: removing an entry can change which traffic a NetworkPolicy allows.
  bpfMaps:
  - name: cilium-lxc
    mode: Report
    pin: /sys/fs/bpf/tc/globals/cilium_lxc
    expect: {type: Hash, keySize: 20, name: cilium_lxc}
    addresses: [{offset: 0, size: 16, family: {offset: 16, ipv4: 1, ipv6: 2}}]
    keepIf: [{in: value, offset: 8, size: 4, mask: 0x1, equals: 0x1}] # the host itself
    ownerInterface: {offset: 0}
    scope: node
  - name: cilium-ipcache
    mode: Report
    pin: /sys/fs/bpf/tc/globals/cilium_ipcache*
    expect: {type: LPMTrie, keySize: 24}
    addresses: [{offset: 8, size: 16, family: {offset: 7, ipv4: 1, ipv6: 2}}]
    prefixLength: {offset: 0, baseBits: 32}
    scope: cluster
