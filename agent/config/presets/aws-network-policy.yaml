# Entries for released pod IPs in the connection map of the AWS network policy agent.
#
# Impact: A pod that reuses the IP can be admitted by the entries of the previous pod.
#
# Upstream: Leaks in some cases. The agent cleans up, unless it misses a pod deletion
# (aws/aws-network-policy-agent#620).
#
# Written by the AWS network policy agent on each node.
#
# Checked against aws/aws-network-policy-agent@c8619c0 (2026-08-21).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
kernel:
  bpfMaps:
  # Connections allowed by the AWS agent's BPF programs. Each key includes the IP of the owning pod.
  # The key layout varies by release, so maps with a different key size are skipped.
  - name: aws-policy-connections
    writer: PerSandbox
    pinPath: /sys/fs/bpf/globals/aws/maps/global_aws_conntrack_map
    expect: {type: LRUHash, keySize: 24}
    ipFields: [{offset: 16, size: 4}, {offset: 0, size: 4, peer: true}, {offset: 8, size: 4, peer: true}]
    scope: Node
