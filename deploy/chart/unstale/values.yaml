# The agents' configuration, as docs/tasks/configure.md and docs/concepts/kernel-tables.md have it. The chart adds apiVersion, kind, gossip.keyFile and
# gossip.service. Rights and admission policies are made for what stands here, and for no more.
config:
  # Report does everything but remove. Enforce removes.
  mode: Report
  # Number of agents that watch Nodes and sweep targets, from 1 to 10. The others stand by.
  activeAgents: 5
  # Built-in targets, such as [nfd, nri-plugins]; 'unstale presets' lists them. Without this line: those of what the cluster has.
  # presets: []

# Minimum log level of the agents: debug, info, warn or error. Removals are logged at every level.
logLevel: info

image:
  repository: ghcr.io/unstale/unstale
  tag: ""            # default: the chart's appVersion
  digest: ""         # sha256:…, wins over the tag
  pullPolicy: IfNotPresent
imagePullSecrets: []

gossip:
  # A Secret with the keys under gossip.key, for who changes them. Empty: the chart has one, into which Kubernetes puts a key once.
  existingSecret: ""

# ValidatingAdmissionPolicies, by which the API server itself refuses what an agent never does, also when its token is stolen.
admissionPolicies:
  enabled: true
  # Always, Never or Auto: whether they also protect keys and objects of Nodes that exist. For that the API server looks at all Nodes at each write to such a
  # resource, whoever writes: about 0.2 s of CPU with 5,000 Nodes, and 1 s before Kubernetes 1.37. So Auto does it from 1.37 on.
  protectExistingNodes: Auto

# Agents read BPF maps, which needs CAP_BPF and the node's BPF file system, where config has targets among them. The preset calico has some: where Calico uses
# iptables, say Never.
bpfAccess: Auto

# A FlowSchema and a PriorityLevelConfiguration: the agents' requests queue among themselves and keep nobody else's waiting.
flowControl:
  enabled: true

# Nodes whose agent is a pruner while config.nodeRecovery is there: those with any of these labels.
pruner:
  nodeLabels: [node-role.kubernetes.io/control-plane]

# Agents on Windows nodes, as HostProcess containers, which need containerd 1.7 or newer.
windows:
  enabled: false
  image: ""          # such as REGISTRY/unstale:dev-windows; default: image, which must have one for Windows then

# The memory request covers an idle agent (50 MB). The limit leaves headroom above a busy, active agent (100 MB).
# No limit of CPU: an agent that is throttled looks dead to the others.
resources:
  requests: {cpu: 20m, memory: 64Mi}
  limits: {memory: 256Mi}

priorityClassName: system-node-critical
tolerations: [{operator: Exists}]
nodeSelector: {}
podAnnotations: {}
podLabels: {}
podSecurityContext: {}   # over the chart's, such as seLinuxOptions

# For files that config names: kubeconfigs of other clusters (nodeRecovery), certificates (http).
extraVolumes: []
extraVolumeMounts: []

# For the Prometheus Operator. Metrics are served on all of the node's addresses then; they hold sums, no names of nodes or pods.
podMonitor:
  enabled: false
  labels: {}
  interval: 30s
prometheusRule:
  enabled: false
  labels: {}
# A ConfigMap with a dashboard, for Grafana's sidecar.
grafanaDashboard:
  enabled: false
  labels: {grafana_dashboard: "1"}

nameOverride: ""
fullnameOverride: ""
