# Entries for deleted nodes in the status of NodeReadinessRules. Report-only, because the node readiness controller
# removes them.
#
# Written by the node readiness controller. Cleaned up by that controller (kubernetes-sigs/node-readiness-controller#203
# reported stale entries in one of the two lists).
#
# Checked against kubernetes-sigs/node-readiness-controller@e5ff8d1 (2026-08-22).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
entries:
- name: node-readiness-rules
  resource: {group: readiness.node.x-k8s.io, version: v1alpha1, resource: nodereadinessrules}
  paths:
  - {path: status.nodeEvaluations, nodeField: nodeName}
  - {path: status.failedNodes, nodeField: nodeName}
  trusted: true
  mode: Report
