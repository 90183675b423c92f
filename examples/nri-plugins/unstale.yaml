apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
presets: [nri-plugins]
enforce: [nri-plugins]
