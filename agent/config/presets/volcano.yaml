summary: Volcano Numatopologies of deleted nodes.
impact: None is known beyond unused objects.
upstream: >-
  Not verified. The scheduler appears to try only once, when it observes the Node deletion, but only the exporter was
  checked at a named revision.
---
# Written by the Volcano resource exporter on each node.
#
# Checked against volcano-sh/resource-exporter@a4bd424 (2026-08-04).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
objects:
- name: volcano-numatopologies
  resource: {group: nodeinfo.volcano.sh, version: v1alpha1, resource: numatopologies}
  nodeName: {name: {}}
  trusted: true
