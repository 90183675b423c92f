# ConfigurationStates of the MetalLB speakers on deleted nodes, for MetalLB 0.15.3 and later.
#
# Written by the MetalLB speaker on each node. Cleaned up by the Kubernetes garbage collector in releases that make the
# speaker's pod the owner. The controller's ConfigurationState has no node label, so unstale keeps it.
#
# Checked against metallb/metallb@7938d3f (2026-07-19).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
objects:
- name: metallb-configuration-states
  resource: {group: metallb.io, version: v1beta1, resource: configurationstates}
  nodeName: {label: metallb.io/node-name}
  trusted: true
