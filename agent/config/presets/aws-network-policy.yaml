# Entries of the maps of AWS's network policy agent whose pod has lost their address: for nodes that run it beside the VPC CNI.
#
# Written by AWS's network policy agent on each node.
# Cleaned today by it, unless it never hears that a pod is gone (aws/aws-network-policy-agent#620).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
kernel:
  # Report-only, even with kernel.mode Enforce: removing an entry can change which traffic a NetworkPolicy allows.
  bpfMaps:
  # One map for all pods that a policy treats alike; the keys are the addresses of who may talk to them.
  - name: aws-policy-ingress
    mode: Report
    pin: /sys/fs/bpf/globals/aws/maps/*_ingress_map
    expect: {type: LPMTrie, keySize: 8}
    addresses: [{offset: 4, size: 4}]
    prefixLength: {offset: 0, baseBits: 0}
    scope: cluster
  - name: aws-policy-egress
    mode: Report
    pin: /sys/fs/bpf/globals/aws/maps/*_egress_map
    expect: {type: LPMTrie, keySize: 8}
    addresses: [{offset: 4, size: 4}]
    prefixLength: {offset: 0, baseBits: 0}
    scope: cluster
  # Connections that the agent's programs have let through. Each names the pod that it was let through for; its key has changed between releases, and
  # one of another size is left alone.
  - name: aws-policy-connections
    mode: Report
    pin: /sys/fs/bpf/globals/aws/maps/global_aws_conntrack_map
    expect: {type: LRUHash, keySize: 24}
    addresses: [{offset: 16, size: 4}, {offset: 0, size: 4, role: source}, {offset: 8, size: 4, role: destination}]
    scope: node
