{{/* The DaemonSet of agents, of windows (the agents on Windows nodes), or of pruners, which are the agents of the nodes with pruner.nodeLabels. */}}
{{- define "unstale.daemonset" -}}
{{- $root := .root -}}
{{- $values := $root.Values -}}
{{- $facts := .facts -}}
{{- $component := .component -}}
{{- $windows := eq $component "windows" -}}
{{- $role := ternary "pruner" "agent" (eq $component "pruner") -}}
{{- $name := include "unstale.fullname" $root -}}
{{- $account := ternary (printf "%s-pruner" $name) $name (eq $role "pruner") -}}
{{- $http := $facts.config.http | default dict -}}
{{- $gossip := $facts.config.gossip -}}
{{- $port := $gossip.port | default 7947 | int -}}
{{- $stateDir := ($facts.config.kernel).stateDir | default "/var/lib/unstale" -}}
{{- /* What of the node is mounted for its kernel tables; on Windows agents see all of it. */ -}}
{{- $tables := dict -}}
{{- if not $windows -}}
{{- $tables = dict "kernel" $facts.kernel "bpf" $facts.bpf "connections" $facts.connections "runtime" "" -}}
{{- with ($facts.config.kernel).runtimeEndpoint -}}
{{- $socket := trimPrefix "unix://" . -}}
{{- /* The folder, as the runtime makes its socket anew when it starts; but not all of /run, where other programs have theirs. */ -}}
{{- $alone := has (dir $socket) (list "/run" "/var/run") -}}
{{- $_ := set $tables "runtime" (ternary $socket (dir $socket) $alone) -}}
{{- $_ := set $tables "runtimeType" (ternary "Socket" "Directory" $alone) -}}
{{- end -}}
{{- end }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ ternary $name (printf "%s-%s" $name $component) (eq $component "agent") }}
  namespace: {{ $root.Release.Namespace }}
  labels: {{- include "unstale.labels" $root | nindent 4 }}
    app.kubernetes.io/component: {{ $component }}
spec:
  selector:
    matchLabels: {{- include "unstale.selector" $root | nindent 6 }}
      app.kubernetes.io/component: {{ $component }}
  updateStrategy:
    rollingUpdate: {maxUnavailable: 10%}
  template:
    metadata:
      labels: {{- include "unstale.labels" $root | nindent 8 }}
        app.kubernetes.io/component: {{ $component }}
        {{- with $values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        # What agents read at their start only; the rest of the configuration they read again by themselves.
        unstale.dev/restart-for: {{ list $facts.config.gossip $facts.config.http $stateDir | toJson | sha256sum | trunc 16 }}
        {{- with $values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      serviceAccountName: {{ $account }}
      # Agents gossip from node to node, also where pods have no network yet, and kernel tables are the node's.
      hostNetwork: true
      dnsPolicy: {{ ternary "Default" "ClusterFirstWithHostNet" $windows }}
      priorityClassName: {{ $values.priorityClassName }}
      # The agent exits within 56 seconds, even if it cannot clear its entries.
      terminationGracePeriodSeconds: 60
      os: {name: {{ ternary "windows" "linux" $windows }}}
      nodeSelector: {{- merge (dict "kubernetes.io/os" (ternary "windows" "linux" $windows)) $values.nodeSelector | toYaml | nindent 8 }}
      tolerations: {{- toYaml $values.tolerations | nindent 8 }}
      {{- if $facts.recovery }}
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            {{- if eq $role "pruner" }}
            {{- range $values.pruner.nodeLabels }}
            - matchExpressions: [{key: {{ . }}, operator: Exists}]
            {{- end }}
            {{- else }}
            - matchExpressions:
              {{- range $values.pruner.nodeLabels }}
              - {key: {{ . }}, operator: DoesNotExist}
              {{- end }}
            {{- end }}
      {{- end }}
      {{- with $values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 6 }}
      {{- end }}
      {{- if $windows }}
      # A Windows node lends its network, and the endpoints of its pods, only to processes of its own.
      securityContext:
        windowsOptions: {hostProcess: true, runAsUserName: 'NT AUTHORITY\SYSTEM'}
      {{- else }}
      {{- $security := dict "runAsNonRoot" true "runAsUser" 65532 "runAsGroup" 65532 "fsGroup" 65532 }}
      {{- /* The tables, the BPF file system and the journal are root's. */}}
      {{- if $tables.kernel }}{{ $security = dict "runAsUser" 0 }}{{ end }}
      {{- $_ := set $security "seccompProfile" (dict "type" "RuntimeDefault") }}
      securityContext: {{- mergeOverwrite $security (deepCopy $values.podSecurityContext) | toYaml | nindent 8 }}
      {{- end }}
      containers:
      - name: unstale
        image: {{ ternary $values.windows.image "" $windows | default (include "unstale.image" $root) }}
        imagePullPolicy: {{ $values.image.pullPolicy }}
        args: [agent, --config, /etc/unstale/unstale.yaml, --role, {{ $role }}, --log-level, {{ $values.logLevel | default "info" }}]
        env:
        - name: NODE_NAME
          valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
        - name: HOST_IP
          valueFrom: {fieldRef: {fieldPath: status.hostIP}}
        ports:
        - {name: gossip, containerPort: {{ $port }}, protocol: TCP}
        - {name: gossip-udp, containerPort: {{ $port }}, protocol: UDP}
        {{- with dig "metricsAddress" "127.0.0.1:9811" $http }}
        - {name: metrics, containerPort: {{ regexFind "[0-9]+$" . }}, protocol: TCP}
        {{- end }}
        {{- with dig "debugAddress" "127.0.0.1:9810" $http }}
        {{- $host := regexReplaceAll ":[0-9]+$" . "" | trimPrefix "[" | trimSuffix "]" }}
        {{- $loopback := or (hasPrefix "127." $host) (has $host (list "localhost" "::1")) }}
        {{- $get := dict "port" (regexFind "[0-9]+$" . | int) "scheme" (ternary "HTTP" "HTTPS" $loopback) }}
        {{- if not (has $host (list "" "0.0.0.0" "::")) }}{{ $_ := set $get "host" $host }}{{ end }}
        readinessProbe:
          httpGet: {{ merge (dict "path" "/readyz") $get | toJson }}
          periodSeconds: 10
          timeoutSeconds: 3
        livenessProbe:
          httpGet: {{ merge (dict "path" "/healthz") $get | toJson }}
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
            {{- if $tables.bpf }}
            add: [NET_ADMIN, BPF]
            {{- else if $tables.kernel }}
            add: [NET_ADMIN]
            {{- end }}
        {{- end }}
        volumeMounts:
        - {name: config, mountPath: /etc/unstale, readOnly: true}
        {{- if $gossip.keyFile }}
        - {name: gossip, mountPath: /etc/unstale-gossip, readOnly: true}
        {{- end }}
        {{- if $tables.kernel }}
        - {name: state, mountPath: {{ $stateDir }}}
        {{- end }}
        {{- if $tables.bpf }}
        - {name: bpf, mountPath: /sys/fs/bpf, mountPropagation: HostToContainer}
        {{- end }}
        {{- if $tables.connections }}
        - {name: netfilter, mountPath: /run/netfilter}
        {{- end }}
        {{- with $tables.runtime }}
        - {name: runtime, mountPath: {{ . }}, readOnly: true}
        {{- end }}
        {{- with $values.extraVolumeMounts }}{{ toYaml . | nindent 8 }}{{ end }}
      volumes:
      - name: config
        configMap: {name: {{ $name }}}
      {{- if $gossip.keyFile }}
      - name: gossip
        secret:
          secretName: {{ include "unstale.secret" $root }}
          defaultMode: 0400
          {{- if not $values.gossip.existingSecret }}
          items: [{key: token, path: gossip.key}]
          {{- end }}
      {{- end }}
      {{- if $tables.kernel }}
      - name: state
        hostPath: {path: {{ $stateDir }}, type: DirectoryOrCreate}
      {{- end }}
      {{- if $tables.bpf }}
      - name: bpf
        hostPath: {path: /sys/fs/bpf, type: Directory}
      {{- end }}
      {{- if $tables.connections }}
      - name: netfilter
        hostPath: {path: /proc/sys/net/netfilter, type: Directory}
      {{- end }}
      {{- with $tables.runtime }}
      - name: runtime
        hostPath: {path: {{ . }}, type: {{ $tables.runtimeType }}}
      {{- end }}
      {{- with $values.extraVolumes }}{{ toYaml . | nindent 6 }}{{ end }}
{{- end -}}
