# A kured reboot lock held by a deleted node, which blocks all further reboots. Requires kured in kube-system with a
# concurrency of 1.
#
# Written by kured on the node that is about to reboot. Not cleaned up unless kured runs with --lock-ttl
# (kubereboot/kured#822). unstale waits for an hour, because on some clouds a Node is deleted while its machine reboots.
#
# Checked against kubereboot/kured@51220cc (2026-08-10).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
# The pattern matches only a single lock written by kured. It skips a manual lock ({"nodeID":"manual"}), and a list of
# locks, because removing the annotation would release all of them.
entries:
- name: kured-lock
  resource: {group: apps, version: v1, resource: daemonsets}
  namespace: kube-system
  names: [kured]
  paths:
  - path: metadata.annotations
    keys: [weave.works/kured-node-lock]
    nodeField: .
    pattern: '^\{"nodeID":"([^"]+)",.*"created":'
  trusted: true
  gracePeriod: 1h
