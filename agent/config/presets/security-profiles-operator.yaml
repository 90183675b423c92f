summary: >-
  Finalizers of deleted nodes on the seccomp, SELinux and AppArmor profiles of the Security Profiles Operator. Removing
  the last one completes a pending deletion. Requires the operator's v1 API, and skips node names of 55 or more
  characters. A name of 54 characters is removed only by an agent that has seen the Node.
impact: A profile cannot be deleted.
upstream: >-
  Leaks in some cases. The operator cleans up only while the node's SecurityProfileNodeStatus still exists and the
  daemon is ready on all nodes.
---
# Written by the operator's daemon on each node.
#
# Checked against kubernetes-sigs/security-profiles-operator@a2e4c4b (2026-08-21).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
# The operator shortens longer node names to exactly 55 characters, by truncation or, in later revisions, with a hash.
# Such a finalizer cannot be attributed to a node, so the pattern excludes it.
entries:
- name: spo-seccomp-profiles
  resource: {group: security-profiles-operator.x-k8s.io, version: v1, resource: seccompprofiles}
  paths:
  - {path: metadata.finalizers, pattern: '^([^/]{1,54})-deleted$'}
  trusted: true
- name: spo-selinux-profiles
  resource: {group: security-profiles-operator.x-k8s.io, version: v1, resource: selinuxprofiles}
  paths:
  - {path: metadata.finalizers, pattern: '^([^/]{1,54})-deleted$'}
  trusted: true
- name: spo-raw-selinux-profiles
  resource: {group: security-profiles-operator.x-k8s.io, version: v1, resource: rawselinuxprofiles}
  paths:
  - {path: metadata.finalizers, pattern: '^([^/]{1,54})-deleted$'}
  trusted: true
- name: spo-apparmor-profiles
  resource: {group: security-profiles-operator.x-k8s.io, version: v1, resource: apparmorprofiles}
  paths:
  - {path: metadata.finalizers, pattern: '^([^/]{1,54})-deleted$'}
  trusted: true
