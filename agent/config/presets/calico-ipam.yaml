summary: >-
  Calico IPAM BlockAffinities of deleted nodes. Report-only, because releasing a block partially can assign one IP to
  two pods.
impact: The IP blocks of deleted nodes stay reserved, so the pool can run out of blocks.
upstream: >-
  Leaks in some cases. calico-kube-controllers cleans up, except for blocks that it considers in use
  (projectcalico/calico#8643).
manualStep: >-
  Check that calico-kube-controllers is running, because it frees empty blocks. If
  `calicoctl ipam show --show-borrowed` lists the block, other nodes use it, so leave it. Otherwise, look for leaked
  addresses with `calicoctl ipam check`, whose documentation explains how to release them. Do not delete the
  BlockAffinity, because the block can stay reserved, and the scan would no longer show it.
detectionGroups: [crd.projectcalico.org, projectcalico.org]
---
# Written by Calico on each node.
#
# Checked against projectcalico/calico@87c1590 (2026-08-22).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
# The targets are not trusted, because a Calico node need not be a Kubernetes Node. The pattern captures nothing for the
# affinities of load balancers. Calico can serve the same objects in either API group, or in both. While its
# aggregated API server is down, agents report the second target as Unavailable.
objects:
- name: calico-block-affinities
  resource: {group: crd.projectcalico.org, version: v1, resource: blockaffinities}
  nodeName: {field: spec.node, pattern: "^(?:load-balancer|(.+))$"}
  reportOnly: true
- name: calico-block-affinities-v3
  resource: {group: projectcalico.org, version: v3, resource: blockaffinities}
  nodeName: {field: spec.node, pattern: "^(?:load-balancer|(.+))$"}
  reportOnly: true
