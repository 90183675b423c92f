# Calico IPAM BlockAffinities of deleted nodes. Report-only, because releasing a block partially can assign one IP to
# two pods.
#
# Written by Calico on each node. Cleaned up by calico-kube-controllers, except for blocks that it considers in use
# (projectcalico/calico#8643). `calicoctl ipam check` finds those blocks.
#
# Checked against projectcalico/calico@87c1590 (2026-08-22).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
# The target is not trusted, because some affinities belong to load balancers instead of nodes.
objects:
- name: calico-block-affinities
  resource: {group: crd.projectcalico.org, version: v1, resource: blockaffinities}
  nodeName: {field: spec.node}
  mode: Report
