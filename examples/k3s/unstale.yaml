apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
mode: Enforce
objects:
- name: k3s-node-passwords
  resource: {version: v1, resource: secrets}
  namespace: kube-system
  nodeName: {name: {}, pattern: '^(.+)\.node-password\.(?:k3s|rke2)$'}
  trusted: true
  gracePeriod: 10m # a joining node's Secret is created before its Node
