apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
objects:
- name: k3s-node-passwords
  resource: {version: v1, resource: secrets}
  namespace: kube-system
  nodeName: {name: {}, pattern: '^(.+)\.node-password\.(?:k3s|rke2)$'}
  trusted: true
  gracePeriod: 10m # a node that joins has its Secret before its Node
