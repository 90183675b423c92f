# Piraeus LinstorSatellites of deleted nodes. Report-only, because LINSTOR may still have volumes on them.
#
# Written by the Piraeus operator. Cleaned up by the operator after LINSTOR has evacuated the node. For a failed node,
# run `linstor node lost NAME` (piraeusdatastore/piraeus-operator#519).
#
# Checked against piraeusdatastore/piraeus-operator@0ef3228 (2024-10-23).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
objects:
- name: piraeus-satellites
  resource: {group: piraeus.io, version: v1, resource: linstorsatellites}
  nodeName: {name: {}}
  trusted: true
  mode: Report
