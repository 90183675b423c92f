# ConfigurationStates of the MetalLB speakers on deleted nodes, for MetalLB 0.15.3 and later.
#
# Written by the MetalLB speaker on each node. Not cleaned up. The controller's ConfigurationState has no node label, so
# unstale keeps it.
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
objects:
- name: metallb-configuration-states
  resource: {group: metallb.io, version: v1beta1, resource: configurationstates}
  nodeName: {label: metallb.io/node-name}
  trusted: true
