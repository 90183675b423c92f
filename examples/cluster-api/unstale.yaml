apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
presets: []
enforce: [nodeRecovery]
nodeRecovery:
  label: node.cluster.x-k8s.io/removable
  # A deletion requires that the infrastructure object was deleted. For the taint, it is also enough that the cloud provider
  # reports the machine as shut down. Agents never delete a control plane Node.
  taint: {after: 2m}
  prune: {after: 10m, minReadyEtcdMembers: 0}
  # If the Machines are in another cluster, see "Use a separate management cluster" in docs/tasks/enable-node-recovery.md.
