apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
kernel:
  hostLocalNetworks: [cbr0, /, /networks/../etc, /networks/a, /networks/a]
