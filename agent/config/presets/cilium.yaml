# Entries for released pod IPs in Cilium's endpoint map.
#
# Impact: None has been observed beyond unused map entries.
#
# Upstream: Leaks in some cases. The agent cleans up, except for the previous IP of a running pod (cilium/cilium#29571).
#
# Written by the Cilium agent on each node.
#
# Checked against cilium/cilium v1.20.5 (2026-11-17).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
kernel:
  bpfMaps:
  - name: cilium-lxc
    writer: PerSandbox
    pinPath: /sys/fs/bpf/tc/globals/cilium_lxc
    expect: {type: Hash, keySize: 20, name: cilium_lxc}
    ipFields: [{offset: 0, size: 16, family: {offset: 16, ipv4: 1, ipv6: 2}}]
    keepIf: [{in: Value, offset: 8, size: 4, mask: 0x1, equals: 0x1}] # host endpoint
    interfaceOffset: 0
    scope: Node
