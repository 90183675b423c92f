# Finalizers of deleted nodes on the Rulesfiles, Plugins and Configs of the Falco operator. They grow without bound and
# block the deletion of those objects. Removing the last one completes such a deletion.
#
# Written by the artifact operator on each node. Not cleaned up in releases up to v0.4.1
# (falcosecurity/falco-operator#377). The release candidates of v0.5.0 address the leak.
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
