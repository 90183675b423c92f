# The lock that a gone node holds, so that no other node is rebooted any more: for clusters that run kured in kube-system, with a concurrency of 1.
#
# Written by kured on the node that is about to reboot.
# Cleaned today by nobody, unless kured has a --lock-ttl (kubereboot/kured#822). unstale waits for an hour, as on some clouds a Node is gone while its machine reboots.
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
# The pattern matches what kured wrote, and not a lock that people hold ({"nodeID":"manual"}), nor several locks, as all would go together.
entries:
- name: kured-lock
  resource: {group: apps, version: v1, resource: daemonsets}
  namespace: kube-system
  names: [kured]
  paths:
  - {path: metadata.annotations, nodeField: ., pattern: '^\{"nodeID":"([^"]+)",.*"created":'}
  trusted: true
  gracePeriod: 1h
