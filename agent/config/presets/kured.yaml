summary: >-
  A kured reboot lock that never expires, held only by a deleted node. Agents require the DaemonSet kured in
  kube-system; for any other, copy the target and change its namespace and names.
impact: No node reboots again, so updates that need a reboot are not applied.
upstream: Leaks in some cases. The lock expires only if kured runs with --lock-ttl (kubereboot/kured#137).
anyNamespace: true
---
# Written by kured on the node that is about to reboot, and by people, under any name, to pause reboots. A lock is
# therefore removed only if agents have seen its holder as a Node, or with `unstale sweep kured --node NAME`. Agents
# wait for an hour, because on some clouds a Node is deleted while its machine reboots. They leave the lock of a control
# plane Node to that sweep. No matter who deletes the holder's Node, releasing the lock can let a bad update reach the
# next node; see docs/troubleshooting/cleanup.md#kureds-lock-is-not-released.
#
# Checked against kubereboot/kured@51220cc (2026-08-10) and kubereboot/charts@8927217 (2026-07-29).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
# The annotation identifies the lock, so the CLI finds it in any DaemonSet. The namespace and the name limit what agents
# may patch, because whoever can patch a DaemonSet can run code on every node.
entries:
- name: kured-lock
  resource: {group: apps, version: v1, resource: daemonsets}
  namespace: kube-system
  names: [kured]
  paths:
  - path: metadata.annotations
    keys: [weave.works/kured-node-lock]
    nodeField: .
    # Captures nothing for "manual", the usual holder of a pause, nor for a list of several locks, because removing the
    # annotation would release all of them. Live holders leave such a list by themselves.
    # It also skips a lock with a TTL, which kured leaves in place after it has expired.
    # kured 1.4.0 and older write neither "created" nor "TTL". A lock with nothing but a nodeID was written by hand, and stays.
    pattern: '^(?:\{"maxOwners":\d+,"locks":\[)?\{"nodeID":"(?:manual"|([^"]+)",(?:"metadata":\{(?:[^{}]|\{[^{}]*\})*\},?)?(?:"created":"[^"]*",?)?(?:"TTL":0(?:,[^{}]*)?)?\}(?:\]\})?\s*$)'
  gracePeriod: 1h
  lock: true
