{{- define "unstale.fullname" -}}
{{- $name := ternary .Release.Name (printf "%s-%s" .Release.Name .Chart.Name) (contains .Chart.Name .Release.Name) -}}
{{- .Values.fullnameOverride | default $name | trunc 40 | trimAll "-." -}}
{{- end -}}

{{/* Unlike a release and the chart's other objects, a Service cannot have a name that has a dot or starts with a digit. */}}
{{- define "unstale.serviceName" -}}
{{- $name := include "unstale.fullname" . | replace "." "-" -}}
{{- if regexMatch "^[0-9]" $name }}{{ .Chart.Name }}-{{ end }}{{ $name -}}
{{- end -}}

{{- define "unstale.selectorLabels" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end -}}

{{- define "unstale.chartLabels" -}}
{{ include "unstale.selectorLabels" . }}
app.kubernetes.io/version: {{ quote .Chart.AppVersion }}
app.kubernetes.io/managed-by: {{ quote .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | quote }}
{{- end -}}

{{- define "unstale.labels" -}}
{{- merge (include "unstale.chartLabels" . | fromYaml) (.Values.commonLabels | default dict) | toYaml -}}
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
unstale.priorityClassName returns the priority class of the agents, which may be empty. A critical pod evicts others from a full node,
which is justified only for the jobs that need an agent on every node.
*/}}
{{- define "unstale.priorityClassName" -}}
{{- $settings := include "unstale.settings" . | fromJson }}
{{- if hasKey .Values "priorityClassName" }}{{ .Values.priorityClassName | default "" }}
{{- else if and (eq .Values.kind "DaemonSet") (or $settings.kernel $settings.recovery) }}system-node-critical
{{- end -}}
{{- end -}}

{{/* unstale.config renders the agent configuration: .Values.config merged over the chart's defaults. */}}
{{- define "unstale.config" -}}
{{- mergeOverwrite (include "unstale.defaultConfig" . | fromYaml) (deepCopy .Values.config) | toYaml -}}
{{- end -}}

{{- define "unstale.defaultConfig" -}}
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
enforce: []
paused: {{ include "unstale.isPaused" . }}
report: {}
{{- if not (hasKey .Values.config "presets") }}
presets: {{ include "unstale.detectedPresets" . }}
{{- end }}
{{- if or .Values.podMonitor.enabled (eq .Values.kind "Deployment") }}
http: {metricsAddress: ":7951"}
{{- end }}
{{- if eq .Values.kind "Deployment" }}
# The only agent is its own peer. Nothing outside the pod can reach its loopback address, so it needs no key.
gossip: {bindAddress: 127.0.0.1, peers: ["127.0.0.1:7947"], insecure: true}
{{- else }}
gossip:
  {{- if not (.Values.config.gossip).insecure }}
  keyFile: /etc/unstale-gossip/gossip.key
  {{- end }}
  {{- if not (.Values.config.gossip).peers }}
  service: {namespace: {{ quote .Release.Namespace }}, name: {{ include "unstale.serviceName" . | quote }}}
  {{- end }}
{{- end }}
{{- end -}}

{{/*
unstale.isPaused returns config.paused. If that is unset, it is true unless the installed ConfigMap, if any, says false. A mistyped
edit also pauses the agents, and may have been meant to. The result is cached, so that all templates agree.
*/}}
{{- define "unstale.isPaused" -}}
{{- if not (or (hasKey .Values.config "paused") (hasKey . "wasPaused")) -}}
  {{- $installed := lookup "v1" "ConfigMap" .Release.Namespace (include "unstale.fullname" .) | dig "data" "unstale.yaml" "paused: false" -}}
  {{- $_ := set . "wasPaused" (ne (toString (fromYaml $installed).paused) "false") -}}
{{- end -}}
{{- or .Values.config.paused .wasPaused | empty | not -}}
{{- end -}}

{{/* unstale.isPrivate returns "true" if its argument, a host:port address, is empty or on loopback, and otherwise nothing. */}}
{{- define "unstale.isPrivate" -}}
{{- if regexMatch `^(127\.|localhost:|\[::1\]|$)` . }}true{{ end -}}
{{- end -}}

{{/* unstale.detectedPresets returns a JSON list of the presets of which the cluster serves an API group. */}}
{{- define "unstale.detectedPresets" -}}
{{- $detected := list -}}
{{- $apiVersions := printf " %s" (join " " .Capabilities.APIVersions) -}}
{{- range $name, $preset := .Files.Get "files/presets.yaml" | fromYaml -}}
{{- range $preset.groups -}}
{{- if contains (printf " %s/" .) $apiVersions }}{{ $detected = append $detected $name }}{{ end -}}
{{- end -}}
{{- end -}}
{{- $detected | uniq | toJson -}}
{{- end -}}

{{- define "unstale.presetsFlag" -}}
--set-json 'config.presets={{ include "unstale.detectedPresets" . }}'
{{- end -}}

{{/* unstale.agentUsers returns the user names of the agents and pruners as a CEL list. */}}
{{- define "unstale.agentUsers" -}}
[{{ printf "system:serviceaccount:%s:%s" .Release.Namespace (include "unstale.fullname" .) | toJson }}
{{- if kindIs "map" .Values.config.nodeRecovery }},{{ include "unstale.prunerUser" . | toJson }}{{ end }}]
{{- end -}}

{{- define "unstale.prunerUser" -}}
{{- printf "system:serviceaccount:%s:%s-pruner" .Release.Namespace (include "unstale.fullname" .) -}}
{{- end -}}
