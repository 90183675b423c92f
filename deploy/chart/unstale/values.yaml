# DaemonSet runs an agent on every node. Deployment runs a single agent, which needs no host access and meets the restricted
# Pod Security Standard. It cleans up only API objects.
kind: DaemonSet

# The agent configuration; see docs/reference/configuration.md. The chart adds apiVersion, kind and the gossip settings that
# its pods need, and generates RBAC rules and admission policies for the configured targets.
config:
  # Built-in targets, such as [kured, nri-plugins]. Run "unstale presets" for the list.
  # Required unless enforce is empty. If unset, the chart selects the presets whose API groups the cluster serves.
  # presets: []
  # The presets and targets whose stale state is removed, such as [kured]. Everything else only reports.
  enforce: []
  # The emergency stop: true acts as an empty enforce list. A change of either setting restarts no pod.
  # If unset, an upgrade keeps a pause. So pass false only to resume, and do not leave it in a values file.
  # paused: true

# Minimum log level of the agents: debug, info, warn or error. Removals are logged at every level.
logLevel: info

image:
  repository: ghcr.io/unstale/unstale
  # Defaults to the chart's appVersion.
  tag: ""
  # An image digest (sha256:...). Takes precedence over the tag.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

gossip:
  # Name of a Secret that holds the gossip keys in its gossip.key field. Set this to rotate keys yourself.
  # If empty, the chart creates a Secret and Kubernetes generates the key.
  existingSecret: ""

admissionPolicies:
  # Install ValidatingAdmissionPolicies that limit what a stolen agent token can do.
  enabled: true

flowControl:
  # Install a FlowSchema and a PriorityLevelConfiguration, so that the agents' requests cannot starve other clients.
  enabled: true

pruner:
  # If config.nodeRecovery is set, agents on nodes with any of these labels run as pruners, which taint and delete Nodes.
  # A kubelet can set most labels of its own Node, so choose any other key under node-restriction.kubernetes.io/.
  nodeLabels: [node-role.kubernetes.io/control-plane]
  # Volumes that only the pruners mount, such as the kubeconfigs in config.nodeRecovery. Mount them outside /etc/unstale.
  extraVolumes: []
  extraVolumeMounts: []

windows:
  # Run agents on Windows nodes, as HostProcess containers. Requires containerd 1.7 or later.
  enabled: false
  # The Windows image, such as REGISTRY/unstale:dev-windows. If empty, the main image must include a Windows variant.
  image: ""

# The memory request covers an idle agent (50 MB). The limit leaves headroom above a busy, active agent (100 MB).
# There is no CPU limit, because a throttled agent misses gossip probes and is declared dead.
resources:
  requests: {cpu: 20m, memory: 64Mi}
  limits: {memory: 256Mi}

# The DaemonSets' update strategy. Do not set maxSurge, because two agents on a node would need the same host ports.
# The agents of dead or full nodes count as unavailable, so a rollout stalls unless maxUnavailable exceeds their number.
# 34% is two of three nodes.
updateStrategy:
  rollingUpdate: {maxUnavailable: 34%}

# If unset, the agents have no priority class, so they evict no pod. With kernel scrubbing or node recovery, which need an agent on
# every node, the DaemonSets are system-node-critical. For a system class, the chart adds a ResourceQuota without limits, which GKE requires.
# priorityClassName: ""
# The Deployment and the validation Job use only the tolerations that have a key, so that they are not scheduled on failed nodes.
tolerations: [{operator: Exists}]
# A node without an agent is not protected by gossip membership if its Node is deleted by mistake.
nodeSelector: {}
# In addition to this affinity, the DaemonSets skip virtual nodes, which cannot run an agent: those with the label
# eks.amazonaws.com/compute-type=fargate or type=virtual-kubelet. The Deployment and the validation Job can still run there.
# If config.nodeRecovery is set, a required node affinity is combined with pruner.nodeLabels.
affinity: {}
podAnnotations: {}
podLabels: {}
# Merged into the chart's pod security context, for example to set seLinuxOptions.
podSecurityContext: {}

# Volumes that the agents on all nodes mount, such as the certificates in config.http. Mount them outside /etc/unstale.
extraVolumes: []
extraVolumeMounts: []

podMonitor:
  # Create a PodMonitor for the Prometheus Operator. A DaemonSet then serves metrics on all of the node's addresses.
  # The metrics contain no node or pod names. Cannot be combined with config.http.secureMetrics.
  enabled: false
  labels: {}

prometheusRule:
  # Create a PrometheusRule with the alerts.
  enabled: false
  labels: {}

grafanaDashboard:
  # Create a ConfigMap with the dashboard, labeled for Grafana's sidecar.
  enabled: false
  labels: {grafana_dashboard: "1"}

# Labels for all objects and pods.
commonLabels: {}
# Overrides the names of the objects.
fullnameOverride: ""
