apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
mode: Enforce
gracePeriod: 30s
presets: [nfd]
