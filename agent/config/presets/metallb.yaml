summary: ConfigurationStates of the MetalLB speakers on deleted nodes, for MetalLB 0.15.3 and later.
impact: Speakers that no longer exist still appear to report on the configuration.
upstream: Fixed. The speaker's pod now owns the object, so the garbage collector deletes it.
---
# Written by the MetalLB speaker on each node. The controller's ConfigurationState has no node label, so unstale keeps
# it.
#
# Checked against metallb/metallb@7938d3f (2026-07-19).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
objects:
- name: metallb-configuration-states
  resource: {group: metallb.io, version: v1beta1, resource: configurationstates}
  nodeName: {label: metallb.io/node-name}
  trusted: true
