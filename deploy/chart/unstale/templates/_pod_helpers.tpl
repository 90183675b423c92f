{{/*
unstale.workload renders one DaemonSet, or the Deployment. Arguments:

  root       the top-level context
  settings   the result of unstale.settings
  component  "agent" (Linux nodes), "windows" (Windows nodes) or "pruner" (nodes with one of pruner.nodeLabels)

The pod template must not depend on config.enforce or config.paused. An emergency stop would otherwise replace the pods, and
agents with clearOnStop would clear their entries as they stop.
*/}}
{{- define "unstale.workload" -}}
{{- $root := .root -}}
{{- $values := $root.Values -}}
{{- $settings := .settings -}}
{{- $component := .component -}}
{{- $onHost := eq $values.kind "DaemonSet" -}}
{{- $windows := eq $component "windows" -}}
{{- $role := ternary "pruner" "agent" (eq $component "pruner") -}}
{{- $name := include "unstale.fullname" $root -}}
{{- $serviceAccount := ternary (printf "%s-pruner" $name) $name (eq $role "pruner") -}}
{{- $http := $settings.config.http | default dict -}}
{{- $gossip := $settings.config.gossip -}}
{{- $port := $gossip.port | default 7947 | int -}}
{{- $stateDir := ($settings.config.kernel).stateDir | default "/var/lib/unstale" -}}
{{- /* Host access for kernel tables. A Windows HostProcess container needs no mounts. */ -}}
{{- $hostAccess := dict -}}
{{- if not $windows -}}
{{- $hostAccess = dict "kernel" $settings.kernel "bpf" $settings.bpf -}}
{{- /* When conntrack or service-backends becomes enforced, the agent enables the nf_conntrack_timestamp sysctl. */ -}}
{{- $_ := set $hostAccess "conntrack" (and $settings.kernel (dig "enabled" true (($settings.config.kernel).conntrack | default dict))) -}}
{{- /* The reservations belong to root, so removing them needs no capability. */ -}}
{{- $_ := set $hostAccess "networks" ($settings.config.kernel).hostLocalNetworks -}}
{{- with ($settings.config.kernel).runtimeEndpoint -}}
{{- $socket := trimPrefix "unix://" . -}}
{{- /*
Mount the socket's directory, because the runtime recreates the socket when it restarts. If that directory is /run,
mount only the socket, to avoid exposing those of other daemons.
*/ -}}
{{- $socketOnly := has (dir $socket) (list "/run" "/var/run") -}}
{{- $_ := set $hostAccess "runtime" (ternary $socket (dir $socket) $socketOnly) -}}
{{- $_ := set $hostAccess "runtimeType" (ternary "Socket" "Directory" $socketOnly) -}}
{{- end -}}
{{- end }}
---
apiVersion: apps/v1
kind: {{ $values.kind }}
metadata:
  name: {{ ternary $name (printf "%s-%s" $name $component) (eq $component "agent") | quote }}
  namespace: {{ quote $root.Release.Namespace }}
  labels: {{- include "unstale.labels" $root | nindent 4 }}
    app.kubernetes.io/component: {{ $component }}
spec:
  selector:
    matchLabels: {{- include "unstale.selectorLabels" $root | nindent 6 }}
      app.kubernetes.io/component: {{ $component }}
  {{- if not $onHost }}
  replicas: 1
  # Recreate would wait forever for a pod on a dead node.
  strategy: {rollingUpdate: {maxSurge: 0, maxUnavailable: 1}}
  {{- else if $values.updateStrategy }}
  updateStrategy: {{- toYaml $values.updateStrategy | nindent 4 }}
  {{- end }}
  template:
    metadata:
      labels: {{- include "unstale.podLabels" $root | nindent 8 }}
        app.kubernetes.io/component: {{ $component }}
      annotations:
        # Restarts the pods when a setting changes that agents read only at startup. Agents reload all other settings.
        checksum/startup-config: {{ list $settings.config.gossip $settings.config.http $stateDir | toJson | sha256sum | trunc 16 | quote }}
        {{- with $values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      serviceAccountName: {{ quote $serviceAccount }}
      {{- if $onHost }}
      # Gossip must work without the pod network, and kernel tables belong to the host's network namespace.
      hostNetwork: true
      dnsPolicy: {{ ternary "Default" "ClusterFirstWithHostNet" $windows }}
      {{- end }}
      {{- with include "unstale.priorityClassName" $root }}
      priorityClassName: {{ quote . }}
      {{- end }}
      # The agent exits within 58 seconds, even if it cannot clear its entries.
      terminationGracePeriodSeconds: 60
      os: {name: {{ ternary "windows" "linux" $windows }}}
      nodeSelector: {{- merge (dict "kubernetes.io/os" (ternary "windows" "linux" $windows)) $values.nodeSelector | toYaml | nindent 8 }}
      {{- if $onHost }}
      tolerations: {{- toYaml $values.tolerations | nindent 8 }}
      {{- else }}
      # If its node fails, the agent moves after one minute instead of five. The first matching toleration counts.
      tolerations:
      - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 60}
      - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 60}
      {{- range include "unstale.keyedTolerations" $root | fromJsonArray }}
      - {{ toJson . }}
      {{- end }}
      {{- end }}
      {{- $affinity := $values.affinity }}
      {{- if $settings.recovery }}{{ $affinity = include "unstale.roleAffinity" (dict "values" $values "role" $role) | fromJson }}{{ end }}
      {{- with $affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with $values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 6 }}
      {{- end }}
      {{- if $windows }}
      # Only HostProcess containers can use the host network and manage the pods' HNS endpoints.
      securityContext:
        windowsOptions: {hostProcess: true, runAsUserName: 'NT AUTHORITY\SYSTEM'}
      {{- else }}
      {{- $securityContext := dict "runAsNonRoot" true "runAsUser" 65532 "runAsGroup" 65532 "fsGroup" 65532 }}
      {{- /* The Deployment runs as the image's user, because OpenShift rejects a user ID that it has not assigned. */}}
      {{- if not $onHost }}{{ $securityContext = dict "runAsNonRoot" true }}{{ end }}
      {{- /* Kernel tables, the BPF file system and the journal require root. */}}
      {{- if $hostAccess.kernel }}{{ $securityContext = dict "runAsUser" 0 }}{{ end }}
      {{- $_ := set $securityContext "seccompProfile" (dict "type" "RuntimeDefault") }}
      securityContext: {{- mergeOverwrite $securityContext (deepCopy $values.podSecurityContext) | toYaml | nindent 8 }}
      {{- end }}
      containers:
      - name: unstale
        image: {{ ternary $values.windows.image "" $windows | default (include "unstale.image" $root) | quote }}
        imagePullPolicy: {{ quote $values.image.pullPolicy }}
        args: [agent, --config, /etc/unstale/unstale.yaml, --role, {{ $role }}, --log-level, {{ $values.logLevel | default "info" | quote }}]
        env:
        - name: NODE_NAME
          valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
        - name: HOST_IP
          valueFrom: {fieldRef: {fieldPath: status.hostIP}}
        {{- /* Without a CPU limit, Go sizes its threads and caches for all CPUs of the node. */}}
        - {name: GOMAXPROCS, value: "2"}
        ports:
        {{- if $onHost }}
        - {name: gossip, containerPort: {{ $port }}, protocol: TCP}
        - {name: gossip-udp, containerPort: {{ $port }}, protocol: UDP}
        {{- end }}
        {{- with dig "metricsAddress" "127.0.0.1:9811" $http }}
        - {name: metrics, containerPort: {{ regexFind "[0-9]+$" . | atoi }}, protocol: TCP}
        {{- end }}
        {{- /* The kubelet reaches a loopback address only in the host network. The metrics address serves only /healthz. */}}
        {{- with ternary (dig "debugAddress" "127.0.0.1:9810" $http) $http.metricsAddress $onHost }}
        {{- $host := regexReplaceAll ":[0-9]+$" . "" | trimPrefix "[" | trimSuffix "]" }}
        {{- $secure := ternary (not (include "unstale.isPrivate" .)) $http.secureMetrics $onHost }}
        {{- $httpGet := dict "port" (regexFind "[0-9]+$" . | atoi) "scheme" (ternary "HTTPS" "HTTP" (not (empty $secure))) }}
        {{- if not (has $host (list "" "0.0.0.0" "::")) }}{{ $_ := set $httpGet "host" $host }}{{ end }}
        readinessProbe:
          httpGet: {{ merge (dict "path" (ternary "/readyz" "/healthz" $onHost)) $httpGet | toJson }}
          periodSeconds: 10
          timeoutSeconds: 3
        livenessProbe:
          httpGet: {{ merge (dict "path" "/healthz") $httpGet | toJson }}
          initialDelaySeconds: 10
          periodSeconds: 20
          timeoutSeconds: 5
          failureThreshold: 6
        {{- end }}
        resources: {{- toYaml $values.resources | nindent 10 }}
        {{- if not $windows }}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
            {{- if $hostAccess.bpf }}
            add: [NET_ADMIN, BPF]
            {{- else if $hostAccess.kernel }}
            add: [NET_ADMIN]
            {{- end }}
        {{- end }}
        volumeMounts:
        - {name: config, mountPath: /etc/unstale, readOnly: true}
        {{- if $gossip.keyFile }}
        - {name: gossip, mountPath: /etc/unstale-gossip, readOnly: true}
        {{- end }}
        {{- if $hostAccess.kernel }}
        - {name: state, mountPath: {{ quote $stateDir }}}
        {{- end }}
        {{- if $hostAccess.bpf }}
        - {name: bpf, mountPath: /sys/fs/bpf, mountPropagation: HostToContainer}
        {{- end }}
        {{- if $hostAccess.conntrack }}
        - {name: netfilter, mountPath: /run/netfilter}
        {{- end }}
        {{- with $hostAccess.runtime }}
        - {name: runtime, mountPath: {{ quote . }}, readOnly: true}
        {{- end }}
        {{- range $i, $dir := $hostAccess.networks }}
        - {name: host-local-{{ $i }}, mountPath: {{ quote $dir }}}
        {{- end }}
        {{- with $values.extraVolumeMounts }}{{ toYaml . | nindent 8 }}{{ end }}
        {{- with and (eq $role "pruner") $values.pruner.extraVolumeMounts }}{{ toYaml . | nindent 8 }}{{ end }}
      volumes:
      - name: config
        configMap: {name: {{ quote $name }}}
      {{- if $gossip.keyFile }}
      - name: gossip
        secret:
          secretName: {{ include "unstale.gossipSecretName" $root | quote }}
          defaultMode: 0400
          {{- if not $values.gossip.existingSecret }}
          items: [{key: token, path: gossip.key}]
          {{- end }}
      {{- end }}
      {{- if $hostAccess.kernel }}
      - name: state
        hostPath: {path: {{ quote $stateDir }}, type: DirectoryOrCreate}
      {{- end }}
      {{- if $hostAccess.bpf }}
      - name: bpf
        hostPath: {path: /sys/fs/bpf, type: Directory}
      {{- end }}
      {{- if $hostAccess.conntrack }}
      - name: netfilter
        hostPath: {path: /proc/sys/net/netfilter, type: Directory}
      {{- end }}
      {{- with $hostAccess.runtime }}
      - name: runtime
        hostPath: {path: {{ quote . }}, type: {{ $hostAccess.runtimeType }}}
      {{- end }}
      {{- /* On a new node, the agent starts before the plugin has created the directory. */}}
      {{- range $i, $dir := $hostAccess.networks }}
      - name: host-local-{{ $i }}
        hostPath: {path: {{ quote $dir }}, type: DirectoryOrCreate}
      {{- end }}
      {{- with $values.extraVolumes }}{{ toYaml . | nindent 6 }}{{ end }}
      {{- with and (eq $role "pruner") $values.pruner.extraVolumes }}{{ toYaml . | nindent 6 }}{{ end }}
{{- end -}}

{{/*
unstale.roleAffinity returns .values.affinity as JSON, restricted to the nodes of .role: pruners run on nodes with any of
pruner.nodeLabels, and agents on all other nodes. Node selector terms are ORed, so each of the user's terms is combined
with each of the role's.
*/}}
{{- define "unstale.roleAffinity" -}}
{{- $roleTerms := list -}}
{{- $noPrunerLabel := list -}}
{{- range .values.pruner.nodeLabels -}}
{{- $roleTerms = append $roleTerms (list (dict "key" . "operator" "Exists")) -}}
{{- $noPrunerLabel = append $noPrunerLabel (dict "key" . "operator" "DoesNotExist") -}}
{{- end -}}
{{- if ne .role "pruner" }}{{ $roleTerms = list $noPrunerLabel }}{{ end -}}
{{- $affinity := deepCopy (.values.affinity | default dict) -}}
{{- $nodeAffinity := $affinity.nodeAffinity | default dict -}}
{{- $terms := list -}}
{{- range $expressions := $roleTerms -}}
{{- range ($nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution).nodeSelectorTerms -}}
{{- /* An empty term matches no node, so it must stay empty. */ -}}
{{- $term := deepCopy . -}}
{{- if or .matchExpressions .matchFields }}{{ $_ := set $term "matchExpressions" (concat (.matchExpressions | default list) $expressions) }}{{ end -}}
{{- $terms = append $terms $term -}}
{{- else -}}
{{- $terms = append $terms (dict "matchExpressions" $expressions) -}}
{{- end -}}
{{- end -}}
{{- $_ := set $nodeAffinity "requiredDuringSchedulingIgnoredDuringExecution" (dict "nodeSelectorTerms" $terms) -}}
{{- set $affinity "nodeAffinity" $nodeAffinity | toJson -}}
{{- end -}}
