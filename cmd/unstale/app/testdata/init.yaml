# Generated for volumesets.acme.io.
#
# These targets remove only names that are known to have been Nodes. The names
# below could also be another cluster's nodes, or be kept on purpose.
# 1. Verify the names. If a target can only ever hold this cluster's nodes, add
#    "trusted: true" to it.
# 2. Preview the result: unstale plan --config FILE
# 3. Set the mode to Enforce, and run: unstale sweep --config FILE
# For the Helm chart, copy the fields after mode into the config value.
#
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
mode: Report
entries:
# status.placements: 8 of 10 names are existing Nodes.
# Possibly stale:
#   ip-10-0-90-34.eu-central-1.compute.internal
#   ip-10-0-91-34.eu-central-1.compute.internal
- name: volumesets-status
  resource: {group: acme.io, version: v1, resource: volumesets}
  paths:
  - path: status.placements
    nodeField: 'node'
