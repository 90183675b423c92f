# Generated for volumesets.acme.io.
#
# These targets remove only names that are known to have been Nodes. For each
# name below, decide: was it a node of this cluster, and does the product still
# need its entry? The records of finished jobs, for example, are meant to stay.
#
# To clean up once, leave this file as it is. This shows a plan, and asks:
#   unstale sweep --config FILE --node NAME
#
# Only if every name below was a node of this cluster, and none of their entries
# is needed, remove them all at once. This also shows a plan, and asks:
#   unstale sweep --config FILE --trusted
#
# Only for unattended use: copy the targets into the Helm chart's config value,
# review what the agents report, and then add these names to enforce:
#   volumesets-placements
# Add "trusted: true" to a target only if all its names are this cluster's nodes,
# and no entry is needed once its node is gone.
#
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
enforce: []
entries:
# status.placements: 8 of 10 names are existing Nodes.
# Possibly stale:
#   ip-10-0-90-34.eu-central-1.compute.internal
#   ip-10-0-91-34.eu-central-1.compute.internal
- name: volumesets-placements
  resource: {group: acme.io, version: v1, resource: volumesets}
  paths:
  - path: status.placements
    nodeField: 'node'
