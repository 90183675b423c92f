summary: >-
  Pod placements on deleted nodes in OpenKruise PersistentPodStates. Report-only, because each entry also stores the
  pod's annotations and zone.
impact: A pod stays Pending if its required topology includes the hostname of the deleted node.
upstream: >-
  Leaks in some cases. kruise-manager rewrites an entry once its pod is Ready on another node, which a pod that is
  pinned to the hostname never is (openkruise/kruise#2582).
manualStep: >-
  Kruise rewrites the entry once its pod is Ready on another node. Act only if the pod is Pending because it is pinned
  to the hostname, and can run without what it had on $NODE. Edit $OBJECT with kubectl's flag --subresource=status.
  Remove only kubernetes.io/hostname from the pod's nodeTopologyLabels, so that it keeps its zone. Then delete the pod.
---
# Written by kruise-manager when a pod becomes ready.
#
# Checked against openkruise/kruise@07169cf (2026-07-02).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
entries:
- name: kruise-placements
  resource: {group: apps.kruise.io, version: v1alpha1, resource: persistentpodstates}
  paths:
  - {path: status.podStates, nodeField: nodeName}
  trusted: true
  reportOnly: true
