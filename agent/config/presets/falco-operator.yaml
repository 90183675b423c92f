summary: >-
  Finalizers of deleted nodes on the Rulesfiles, Plugins and Configs of the Falco operator. Removing the last one
  completes a pending deletion.
impact: The finalizers grow without bound, and block the deletion of their objects.
upstream: >-
  Fixed. Releases up to v0.4.1 leak (falcosecurity/falco-operator#377), but the checked revision removes these
  finalizers.
---
# Written by the artifact operator on each node.
#
# Checked against falcosecurity/falco-operator@13be954 (2026-08-20).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
entries:
- name: falco-rulesfiles
  resource: {group: artifact.falcosecurity.dev, version: v1alpha1, resource: rulesfiles}
  paths:
  - {path: metadata.finalizers, pattern: '^rulesfile\.artifact\.falcosecurity\.dev/finalizer-(.+)$'}
  trusted: true
- name: falco-plugins
  resource: {group: artifact.falcosecurity.dev, version: v1alpha1, resource: plugins}
  paths:
  - {path: metadata.finalizers, pattern: '^plugin\.artifact\.falcosecurity\.dev/finalizer-(.+)$'}
  trusted: true
- name: falco-configs
  resource: {group: artifact.falcosecurity.dev, version: v1alpha1, resource: configs}
  paths:
  - {path: metadata.finalizers, pattern: '^config\.artifact\.falcosecurity\.dev/finalizer-(.+)$'}
  trusted: true
