# Volcano Numatopologies of deleted nodes.
#
# Written by the Volcano resource exporter on each node. Cleaned up by the Volcano scheduler, which tries only once,
# when it observes the Node deletion.
#
# Checked against volcano-sh/resource-exporter@a4bd424 (2026-08-04).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
objects:
- name: volcano-numatopologies
  resource: {group: nodeinfo.volcano.sh, version: v1alpha1, resource: numatopologies}
  nodeName: {name: {}}
  trusted: true
