summary: Trivy node collector Jobs that wait for a deleted node. Agents require Trivy Operator in trivy-system.
impact: A waiting Job blocks all later node scans.
upstream: Fixed. Since version 0.18, the operator cleans up after 5 minutes (aquasecurity/trivy-operator#1660).
anyNamespace: true
---
# Written by Trivy Operator for each node that it scans. Its node reports are owned by the Node and deleted with it.
#
# Checked against aquasecurity/trivy-operator@1006872 (2026-07-08).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
# The labels identify these objects, so the CLI finds them in any namespace.
objects:
- name: trivy-node-collectors
  resource: {group: batch, version: v1, resource: jobs}
  namespace: trivy-system
  labelSelector: node-info.collector=Trivy,trivy-operator.resource.kind=Node
  nodeName: {label: trivy-operator.resource.name}
  trusted: true
