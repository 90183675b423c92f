{{- /*
One agent runs on every node, except for virtual ones. There is a DaemonSet for each component that is in use:

  agent    Linux nodes, except those of the pruners
  windows  Windows nodes
  pruner   Linux nodes with one of pruner.nodeLabels, whose agents also recover Nodes

The pod template must not depend on config.enforce or config.paused. An emergency stop would otherwise replace the pods, and
agents with clearOnStop would clear their entries as they stop.

A new value for pods also belongs in deployment.yaml, and in the table of TestPodValuesReachBothKinds.
*/}}
{{- if eq .Values.kind "DaemonSet" }}
{{- $name := include "unstale.fullname" . }}
{{- $settings := include "unstale.settings" . | fromJson }}
{{- $components := list "agent" }}
{{- if .Values.windows.enabled }}{{ $components = append $components "windows" }}{{ end }}
{{- if $settings.recovery }}{{ $components = append $components "pruner" }}{{ end }}

{{- range $component := $components }}
{{- $isWindows := eq $component "windows" }}
{{- $isPruner := eq $component "pruner" }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ ternary $name (printf "%s-%s" $name $component) (eq $component "agent") | quote }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "unstale.labels" $ | nindent 4 }}
    app.kubernetes.io/component: {{ $component }}
spec:
  selector:
    matchLabels: {{- include "unstale.selectorLabels" $ | nindent 6 }}
      app.kubernetes.io/component: {{ $component }}
  {{- with $.Values.updateStrategy }}
  updateStrategy: {{- toYaml . | nindent 4 }}
  {{- end }}
  template:
    metadata:
      labels: {{- include "unstale.podLabels" $ | nindent 8 }}
        app.kubernetes.io/component: {{ $component }}
      annotations: {{- include "unstale.podAnnotations" $ | nindent 8 }}
    spec:
      serviceAccountName: {{ ternary (printf "%s-pruner" $name) $name $isPruner | quote }}
      # Gossip must work without the pod network, and kernel tables belong to the host's network namespace.
      hostNetwork: true
      dnsPolicy: {{ ternary "Default" "ClusterFirstWithHostNet" $isWindows }}
      {{- with include "unstale.priorityClassName" $ }}
      priorityClassName: {{ quote . }}
      {{- end }}
      # The agent exits within 58 seconds, even if it cannot clear its entries.
      terminationGracePeriodSeconds: 60
      {{- $os := ternary "windows" "linux" $isWindows }}
      os: {name: {{ $os }}}
      nodeSelector: {{- merge (dict "kubernetes.io/os" $os) $.Values.nodeSelector | toYaml | nindent 8 }}
      tolerations: {{- toYaml $.Values.tolerations | nindent 8 }}
      {{- $role := ternary "pruner" "agent" $isPruner }}
      affinity: {{- include "unstale.roleAffinity" (dict "values" $.Values "role" $role "hasPruners" $settings.recovery) | nindent 8 }}
      {{- with $.Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 6 }}
      {{- end }}
      {{- if $isWindows }}
      # Only HostProcess containers can use the host network and manage the pods' HNS endpoints.
      securityContext:
        windowsOptions: {hostProcess: true, runAsUserName: 'NT AUTHORITY\SYSTEM'}
      {{- else }}
      {{- $securityContext := dict "runAsNonRoot" true "runAsUser" 65532 "runAsGroup" 65532 "fsGroup" 65532 }}
      {{- /* Kernel tables, the BPF file system and the journal require root. */}}
      {{- if $settings.kernel }}{{ $securityContext = dict "runAsUser" 0 }}{{ end }}
      {{- $_ := set $securityContext "seccompProfile" (dict "type" "RuntimeDefault") }}
      securityContext: {{- mergeOverwrite $securityContext (deepCopy $.Values.podSecurityContext) | toYaml | nindent 8 }}
      {{- end }}
      containers:
      - name: unstale
        image: {{ ternary $.Values.windows.image "" $isWindows | default (include "unstale.image" $) | quote }}
        imagePullPolicy: {{ quote $.Values.image.pullPolicy }}
        args: [agent, --config, /etc/unstale/unstale.yaml, --role, {{ $role }}, --log-level, {{ $.Values.logLevel | default "info" | quote }}]
        env: {{- include "unstale.env" $ | nindent 8 }}
        ports:
        {{- $gossipPort := ($settings.config.gossip).port | default 7947 | int }}
        - {name: gossip, containerPort: {{ $gossipPort }}, protocol: TCP}
        - {name: gossip-udp, containerPort: {{ $gossipPort }}, protocol: UDP}
        {{- $http := $settings.config.http | default dict }}
        {{- with dig "metricsAddress" "127.0.0.1:7951" $http }}
        - {name: metrics, containerPort: {{ regexFind "[0-9]+$" . | atoi }}, protocol: TCP}
        {{- end }}
        {{- /* In the host network, the kubelet reaches the debug endpoint even on a loopback address. */}}
        {{- with dig "debugAddress" "127.0.0.1:7950" $http }}
        {{- include "unstale.probes" (dict "address" . "https" (not (include "unstale.isPrivate" .)) "readinessPath" "/readyz") | nindent 8 }}
        {{- end }}
        resources: {{- toYaml $.Values.resources | nindent 10 }}
        {{- if not $isWindows }}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
            {{- if $settings.bpf }}
            add: [NET_ADMIN, BPF]
            {{- else if $settings.kernel }}
            add: [NET_ADMIN]
            {{- end }}
        {{- end }}

        {{- /* Only kernel tables need the host's files. A Windows HostProcess container has those without mounts. */}}
        {{- $mountsHost := and $settings.kernel (not $isWindows) }}
        {{- $kernel := $settings.config.kernel | default dict }}
        {{- /* When conntrack or service-backends becomes enforced, the agent sets sysctls of conntrack. */}}
        {{- $needsSysctl := dig "enabled" true ($kernel.conntrack | default dict) }}
        {{- $runtime := include "unstale.runtimeHostPath" $kernel | fromYaml }}
        volumeMounts:
        - {name: config, mountPath: /etc/unstale, readOnly: true}
        {{- if ($settings.config.gossip).keyFile }}
        - {name: gossip, mountPath: /etc/unstale-gossip, readOnly: true}
        {{- end }}
        {{- if $mountsHost }}
        - {name: state, mountPath: {{ quote $settings.stateDir }}}
          {{- if $settings.bpf }}
        - {name: bpf, mountPath: /sys/fs/bpf, mountPropagation: HostToContainer}
          {{- end }}
          {{- if $needsSysctl }}
        - {name: netfilter, mountPath: /run/netfilter}
          {{- end }}
          {{- if $runtime }}
        - {name: runtime, mountPath: {{ quote $runtime.path }}, readOnly: true}
          {{- end }}
          {{- /* host-local's IP reservations belong to root, so removing them needs no capability. */}}
          {{- range $i, $dir := $kernel.hostLocalNetworks }}
        - {name: host-local-{{ $i }}, mountPath: {{ quote $dir }}}
          {{- end }}
        {{- end }}
        {{- with $.Values.extraVolumeMounts }}{{ toYaml . | nindent 8 }}{{ end }}
        {{- with and $isPruner $.Values.pruner.extraVolumeMounts }}{{ toYaml . | nindent 8 }}{{ end }}
      volumes:
      - name: config
        configMap: {name: {{ quote $name }}}
      {{- if ($settings.config.gossip).keyFile }}
      - name: gossip
        secret:
          secretName: {{ include "unstale.gossipSecretName" $ | quote }}
          defaultMode: 0400
          {{- if not $.Values.gossip.existingSecret }}
          items: [{key: token, path: gossip.key}]
          {{- end }}
      {{- end }}
      {{- if $mountsHost }}
      - name: state
        hostPath: {path: {{ quote $settings.stateDir }}, type: DirectoryOrCreate}
        {{- if $settings.bpf }}
      - name: bpf
        hostPath: {path: /sys/fs/bpf, type: Directory}
        {{- end }}
        {{- if $needsSysctl }}
      - name: netfilter
        hostPath: {path: /proc/sys/net/netfilter, type: Directory}
        {{- end }}
        {{- if $runtime }}
      - name: runtime
        hostPath: {path: {{ quote $runtime.path }}, type: {{ $runtime.type }}}
        {{- end }}
        {{- /* On a new node, the agent starts before the CNI plugin has created the directory. */}}
        {{- range $i, $dir := $kernel.hostLocalNetworks }}
      - name: host-local-{{ $i }}
        hostPath: {path: {{ quote $dir }}, type: DirectoryOrCreate}
        {{- end }}
      {{- end }}
      {{- with $.Values.extraVolumes }}{{ toYaml . | nindent 6 }}{{ end }}
      {{- with and $isPruner $.Values.pruner.extraVolumes }}{{ toYaml . | nindent 6 }}{{ end }}
{{- end }}
{{- end }}
