summary: >-
  KServe LocalModelNodes of deleted nodes, with their pending download jobs, and entries for those nodes in the status
  of LocalModelCaches and LocalModelNamespaceCaches.
impact: Model caches keep listing deleted nodes, whose download jobs stay pending.
upstream: Leaks. Nothing removes the objects or the entries (kserve/kserve#6159).
---
# Written by kserve-localmodel-controller. A LocalModelNode waits for five minutes, in case its machine returns: KServe then
# creates it again with one model at a time, and its agent erases the downloaded models that the object does not list.
#
# Checked against kserve/kserve@aaac4e2 (2026-08-21).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
entries:
- name: kserve-model-caches
  resource: {group: serving.kserve.io, version: v1alpha1, resource: localmodelcaches}
  paths:
  - path: status.nodeStatus
  trusted: true
- name: kserve-model-namespace-caches
  resource: {group: serving.kserve.io, version: v1alpha1, resource: localmodelnamespacecaches}
  paths:
  - path: status.nodeStatus
  trusted: true
objects:
- name: kserve-model-nodes
  resource: {group: serving.kserve.io, version: v1alpha1, resource: localmodelnodes}
  nodeName: {name: {}}
  gracePeriod: 5m
  trusted: true
