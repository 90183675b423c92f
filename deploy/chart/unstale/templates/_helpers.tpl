{{- define "unstale.fullname" -}}
{{- $name := ternary .Release.Name (printf "%s-%s" .Release.Name .Chart.Name) (contains .Chart.Name .Release.Name) -}}
{{- .Values.fullnameOverride | default $name | trunc 40 | trimSuffix "-" -}}
{{- end -}}

{{- define "unstale.selectorLabels" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "unstale.labels" -}}
{{- $labels := include "unstale.selectorLabels" . | fromYaml -}}
{{- $_ := set $labels "app.kubernetes.io/version" .Chart.AppVersion -}}
{{- $_ := set $labels "app.kubernetes.io/managed-by" .Release.Service -}}
{{- $_ := set $labels "helm.sh/chart" (printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_") -}}
{{- merge $labels (.Values.commonLabels | default dict) | toYaml -}}
{{- end -}}

{{/* unstale.podLabels omits the chart's versions, which would replace the pods even if their image stays the same. */}}
{{- define "unstale.podLabels" -}}
{{- $labels := omit (include "unstale.labels" . | fromYaml) "helm.sh/chart" "app.kubernetes.io/version" -}}
{{- mergeOverwrite $labels (.Values.podLabels | default dict) | toYaml -}}
{{- end -}}

{{- define "unstale.image" -}}
{{- with .Values.image -}}
{{ .repository }}{{ if .digest }}@{{ .digest }}{{ else }}:{{ .tag | default $.Chart.AppVersion }}{{ end }}
{{- end -}}
{{- end -}}

{{- define "unstale.gossipSecretName" -}}
{{- .Values.gossip.existingSecret | default (printf "%s-gossip" (include "unstale.fullname" .)) -}}
{{- end -}}

{{/*
unstale.keyedTolerations returns a JSON list of the tolerations that have a key. A wildcard would let the scheduler pick a
failed node, which looks the least loaded.
*/}}
{{- define "unstale.keyedTolerations" -}}
{{- $tolerations := list -}}
{{- range .Values.tolerations }}{{ if .key }}{{ $tolerations = append $tolerations . }}{{ end }}{{ end -}}
{{- $tolerations | toJson -}}
{{- end -}}

{{/* unstale.priorityClassName returns the priority class of the agents, which may be empty. */}}
{{- define "unstale.priorityClassName" -}}
{{- if hasKey .Values "priorityClassName" }}{{ .Values.priorityClassName | default "" }}
{{- else if eq .Values.kind "DaemonSet" }}system-node-critical
{{- end -}}
{{- end -}}

{{/*
unstale.hookPod returns the pod spec of a hook's Job. It ends with the container, so that the caller can add its fields.
Jobs run as the image's user, because OpenShift rejects a user ID that it has not assigned.
*/}}
{{- define "unstale.hookPod" -}}
restartPolicy: Never
nodeSelector: {{ merge (dict "kubernetes.io/os" "linux") .Values.nodeSelector | toJson }}
tolerations:
{{- range .Values.pruner.nodeLabels }}
- {key: {{ . }}, operator: Exists}
{{- end }}
{{- range include "unstale.keyedTolerations" . | fromJsonArray }}
- {{ toJson . }}
{{- end }}
{{- with .Values.imagePullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 0 }}
{{- end }}
securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
containers:
- name: unstale
  image: {{ include "unstale.image" . }}
  imagePullPolicy: {{ .Values.image.pullPolicy }}
  resources: {{- toYaml .Values.resources | nindent 4 }}
  securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
{{- end -}}

{{/* unstale.config renders the agent configuration: .Values.config merged over the chart's defaults. */}}
{{- define "unstale.config" -}}
{{- $gossip := dict "keyFile" "/etc/unstale-gossip/gossip.key" "service" (dict "namespace" .Release.Namespace "name" (include "unstale.fullname" .)) -}}
{{- $userGossip := .Values.config.gossip | default dict -}}
{{- if $userGossip.peers }}{{ $_ := unset $gossip "service" }}{{ end -}}
{{- if $userGossip.insecure }}{{ $_ := unset $gossip "keyFile" }}{{ end -}}
{{- if eq .Values.kind "Deployment" -}}
{{- /* The only agent is its own peer. Nothing outside the pod can reach its loopback address, so it needs no key. */ -}}
{{- $gossip = dict "bindAddress" "127.0.0.1" "peers" (list "127.0.0.1:7947") "insecure" true -}}
{{- end -}}
{{- $config := dict "apiVersion" "unstale.dev/v1alpha1" "kind" "AgentConfiguration" "enforce" list "paused" false "report" dict "gossip" $gossip -}}
{{- if or .Values.podMonitor.enabled (eq .Values.kind "Deployment") }}{{ $_ := set $config "http" (dict "metricsAddress" ":9811") }}{{ end -}}
{{- if not (hasKey .Values.config "presets") }}{{ $_ := set $config "presets" (include "unstale.detectedPresets" . | fromJsonArray) }}{{ end -}}
{{- mergeOverwrite $config (deepCopy .Values.config) | toYaml -}}
{{- end -}}

{{/* unstale.isPrivate returns "true" if its argument, a host:port address, is empty or on loopback, and otherwise nothing. */}}
{{- define "unstale.isPrivate" -}}
{{- if regexMatch `^(127\.|localhost:|\[::1\]|$)` . }}true{{ end -}}
{{- end -}}

{{/* unstale.detectedPresets returns a JSON list of the presets whose API group the cluster serves. */}}
{{- define "unstale.detectedPresets" -}}
{{- $detected := list -}}
{{- $apiVersions := printf " %s" (join " " .Capabilities.APIVersions) -}}
{{- range $name, $preset := .Files.Get "files/presets.yaml" | fromYaml -}}
{{- if and $preset.group (contains (printf " %s/" $preset.group) $apiVersions) }}{{ $detected = append $detected $name }}{{ end -}}
{{- end -}}
{{- $detected | toJson -}}
{{- end -}}

{{/* unstale.presetsFlag returns the Helm flag that sets config.presets to the detected presets. */}}
{{- define "unstale.presetsFlag" -}}
--set-json 'config.presets={{ include "unstale.detectedPresets" . }}'
{{- end -}}

{{/*
unstale.settings returns a JSON object that summarizes the configuration for the other templates:

  config            the agent configuration
  entries, objects  all targets, including those of presets, each with a namespace, which may be empty; entries also have
                    patchedResource, such as widgets/status
  tables            the names of the kernel tables, for Linux and Windows
  choices           the targets that each valid item of config.enforce stands for
  enforced          the names of the enforced targets, as in Config.Modes; empty while config.paused is true
  report            the name of the agents' SweepReport, which may be empty
  writesAPI         whether config.enforce has a target of entries or objects, or node recovery, even while it is paused
  kernel            whether any kernel table is configured
  bpf               whether agents need access to BPF maps
  recovery          whether nodeRecovery is configured
*/}}
{{- define "unstale.settings" -}}
{{- $config := include "unstale.config" . | fromYaml -}}
{{- $presets := .Files.Get "files/presets.yaml" | fromYaml -}}
{{- $settings := dict "config" $config "report" (dig "name" "unstale" $config.report) "recovery" (kindIs "map" $config.nodeRecovery) -}}
{{- $_ := set $settings "kernel" (kindIs "map" $config.kernel) -}}
{{- $_ := set $settings "bpf" (not (empty ($config.kernel).bpfMaps)) -}}
{{- /* A custom target replaces a preset target of the same name. */ -}}
{{- $customNames := list -}}
{{- $customTables := concat (($config.kernel).ipsets | default list) (($config.kernel).bpfMaps | default list) | default list -}}
{{- range concat ($config.entries | default list) ($config.objects | default list) $customTables -}}
{{- $customNames = append $customNames .name -}}
{{- end -}}
{{- range $kind := list "entries" "objects" -}}
{{- $targets := list -}}
{{- range $config.presets -}}
{{- range (index $presets . $kind | default list) -}}
{{- if not (has .name $customNames) }}{{ $targets = append $targets . }}{{ end -}}
{{- end -}}
{{- end -}}
{{- $targets = concat (uniq $targets) (index $config $kind | default list) | deepCopy | default list -}}
{{- range $target := $targets -}}
{{- $_ := set . "reportOnly" (.reportOnly | default false) -}}
{{- $_ := set . "namespace" (.namespace | default "") -}}
{{- range .paths -}}
{{- $_ := set $target "patchedResource" (printf "%s%s" $target.resource.resource (ternary "/status" "" (hasPrefix "status" .path))) -}}
{{- end -}}
{{- end -}}
{{- $_ := set $settings $kind $targets -}}
{{- end -}}

{{- $kernel := $config.kernel | default dict -}}
{{- $tables := list -}}
{{- range $config.presets -}}
{{- $preset := index $presets . -}}
{{- if $preset.tables }}{{ $_ := set $settings "kernel" true }}{{ end -}}
{{- if $preset.bpf }}{{ $_ := set $settings "bpf" true }}{{ end -}}
{{- range $preset.tables }}{{ if not (has . $customNames) }}{{ $tables = append $tables . }}{{ end }}{{ end -}}
{{- end -}}
{{- range $customTables }}{{ $tables = append $tables .name }}{{ end -}}
{{- if and $settings.kernel (dig "conntrack" "enabled" true $kernel) }}{{ $tables = concat $tables (list "conntrack" "service-backends") }}{{ end -}}
{{- if $kernel.hostLocalNetworks }}{{ $tables = append $tables "host-local" }}{{ end -}}
{{- if and $settings.kernel (dig "hns" "enabled" true $kernel) }}{{ $tables = concat $tables (list "hns" "hns-sets") }}{{ end -}}
{{- $_ := set $settings "tables" $tables -}}

{{- $enforceable := $tables -}}
{{- range concat $settings.entries $settings.objects }}{{ if not .reportOnly }}{{ $enforceable = append $enforceable .name }}{{ end }}{{ end -}}
{{- if $settings.recovery }}{{ $enforceable = append $enforceable "nodeRecovery" }}{{ end -}}
{{- $choices := dict "*" (without $enforceable "nodeRecovery" "hns-sets") -}}
{{- range $enforceable }}{{ $_ := set $choices . (list .) }}{{ end -}}
{{- range $name := $config.presets -}}
{{- $preset := index $presets $name -}}
{{- $names := $preset.tables | default list -}}
{{- range concat ($preset.entries | default list) ($preset.objects | default list) }}{{ $names = append $names .name }}{{ end -}}
{{- range $names }}{{ if has . $enforceable }}{{ $_ := set $choices $name (append (index $choices $name | default list) .) }}{{ end }}{{ end -}}
{{- end -}}
{{- $enforced := list -}}
{{- range $config.enforce }}{{ range index $choices . }}{{ $enforced = append $enforced . }}{{ end }}{{ end -}}
{{- range $enforced }}{{ if not (has . $tables) }}{{ $_ := set $settings "writesAPI" true }}{{ end }}{{ end -}}
{{- $_ := set $settings "choices" $choices -}}
{{- set $settings "enforced" (ternary list $enforced (not (empty $config.paused))) | toJson -}}
{{- end -}}

{{/* unstale.agentUsers returns the user names of the agents and pruners as a CEL list. */}}
{{- define "unstale.agentUsers" -}}
{{- $users := list (printf "system:serviceaccount:%s:%s" .Release.Namespace (include "unstale.fullname" .)) -}}
{{- if kindIs "map" .Values.config.nodeRecovery -}}
{{- $users = append $users (include "unstale.prunerUser" .) -}}
{{- end -}}
{{- $users | toJson -}}
{{- end -}}

{{/* unstale.prunerUser returns the user name of the pruners. */}}
{{- define "unstale.prunerUser" -}}
{{- printf "system:serviceaccount:%s:%s-pruner" .Release.Namespace (include "unstale.fullname" .) -}}
{{- end -}}
