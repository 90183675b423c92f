apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
gracePeriod: 30s
presets: [nfd]
enforce: [nfd]
