summary: Piraeus LinstorSatellites of deleted nodes. Report-only, because LINSTOR may still have volumes on them.
impact: >-
  A failed node stays in LINSTOR until someone declares it lost, but this preset finds nothing with the default
  `deletionPolicy: Retain` of newer operators, so check `linstor node list` too.
upstream: >-
  Leaks in some cases. With Retain, the operator deletes the LinstorSatellite and leaves the node in LINSTOR, while with
  Evacuate, as in older operators, the LinstorSatellite stays until LINSTOR has evacuated the node
  (piraeusdatastore/piraeus-operator#822).
manualStep: >-
  If the node and its disks are gone for good, run `linstor node lost $NODE`. That gives up the replicas on it.
---
# Written by the Piraeus operator.
#
# Checked against piraeusdatastore/piraeus-operator@0ef3228 (2024-10-23), and for deletionPolicy, against the pull
# request above.
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
objects:
- name: piraeus-satellites
  resource: {group: piraeus.io, version: v1, resource: linstorsatellites}
  nodeName: {name: {}}
  trusted: true
  reportOnly: true
