summary: Connections of released pod IPs in the BPF map of the AWS network policy agent.
impact: >-
  Before v1.3.7, a pod that reuses an IP passes NetworkPolicies if it also reuses the ports of a connection of the
  previous pod.
upstream: >-
  Fixed. Since v1.3.7, a connection applies only to the network interface of its own pod, and by default the agent removes
  those that the kernel no longer tracks every five minutes.
---
# Written by the AWS network policy agent on each node.
#
# Checked against aws/aws-network-policy-agent@c8619c0 (2026-08-21).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
kernel:
  bpfMaps:
  # A key has the source, the destination, and the one of the two that is the local pod. Since v1.3.7, it ends with the
  # index of the pod's interface. Keys before v1.0.5 do not name the pod, and are not supported.
  - name: aws-policy-connections
    writer: PerSandbox
    pinPath: /sys/fs/bpf/globals/aws/maps/global_aws_conntrack_map
    scope: Node
    expect: {type: LRUHash, keySize: 24} # IPv4
    ipFields: [{offset: 16, size: 4}, {offset: 0, size: 4, peer: true}, {offset: 8, size: 4, peer: true}]
    otherLayouts:
    - expect: {type: LRUHash, keySize: 20} # IPv4, up to v1.3.5
      ipFields: [{offset: 16, size: 4}, {offset: 0, size: 4, peer: true}, {offset: 8, size: 4, peer: true}]
    - expect: {type: LRUHash, keySize: 60} # IPv6
      ipFields: [{offset: 40, size: 16}, {offset: 0, size: 16, peer: true}, {offset: 20, size: 16, peer: true}]
    - expect: {type: LRUHash, keySize: 56} # IPv6, up to v1.3.5
      ipFields: [{offset: 40, size: 16}, {offset: 0, size: 16, peer: true}, {offset: 20, size: 16, peer: true}]
