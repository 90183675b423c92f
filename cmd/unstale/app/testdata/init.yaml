# Generated for volumesets.acme.io. Review this file, and pass it to plan with --config.
# Then change the mode to Enforce, and pass it to sweep.
#
# status.placements: 8 of 10 names are existing Nodes.
# The entries of the following names will be removed. Verify that all of them were nodes.
#   ip-10-0-90-34.eu-central-1.compute.internal
#   ip-10-0-91-34.eu-central-1.compute.internal
#
# For the Helm chart, copy the fields after mode into the config value.
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
mode: Report
entries:
- name: volumesets-status
  resource: {group: acme.io, version: v1, resource: volumesets}
  trusted: true
  paths:
  - path: status.placements
    nodeField: node
