# Entries for released pod IPs in Cilium's endpoint map.
#
# Impact: None is known, and scrubbing showed no benefit next to cilium-agent 1.20.5.
#
# Upstream: Cleans up. The agent removes an entry together with its endpoint.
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
    interfaceOffset: 0 # the entries of the host and of Ingress have no interface, and are kept
    scope: Node
