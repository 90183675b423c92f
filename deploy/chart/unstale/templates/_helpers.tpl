{{- define "unstale.name" -}}
{{- .Values.nameOverride | default .Chart.Name | trunc 40 | trimSuffix "-" -}}
{{- end -}}

{{- define "unstale.fullname" -}}
{{- $name := include "unstale.name" . -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride | trunc 40 | trimSuffix "-" -}}
{{- else if contains $name .Release.Name -}}
{{- .Release.Name | trunc 40 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-%s" .Release.Name $name | trunc 40 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}

{{- define "unstale.selectorLabels" -}}
app.kubernetes.io/name: {{ include "unstale.name" . }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "unstale.labels" -}}
{{ include "unstale.selectorLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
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
unstale.jobTolerations returns a JSON list of the tolerations that have a key. A wildcard would let the scheduler pick a
failed node, which looks the least loaded.
*/}}
{{- define "unstale.jobTolerations" -}}
{{- $tolerations := list -}}
{{- range .Values.tolerations }}{{ if .key }}{{ $tolerations = append $tolerations . }}{{ end }}{{ end -}}
{{- $tolerations | toJson -}}
{{- end -}}

{{/* unstale.config renders the agent configuration: .Values.config merged over the chart's defaults. */}}
{{- define "unstale.config" -}}
{{- $gossip := dict "keyFile" "/etc/unstale-gossip/gossip.key" "service" (dict "namespace" .Release.Namespace "name" (include "unstale.fullname" .)) -}}
{{- $userGossip := .Values.config.gossip | default dict -}}
{{- if $userGossip.peers }}{{ $_ := unset $gossip "service" }}{{ end -}}
{{- if $userGossip.insecure }}{{ $_ := unset $gossip "keyFile" }}{{ end -}}
{{- $config := dict "apiVersion" "unstale.dev/v1alpha1" "kind" "AgentConfiguration" "report" dict "gossip" $gossip -}}
{{- if eq .Values.kind "CronJob" }}{{ $config = set (omit $config "gossip") "report" (dict "name" "") }}{{ end -}}
{{- if .Values.podMonitor.enabled }}{{ $_ := set $config "http" (dict "metricsAddress" ":9811") }}{{ end -}}
{{- if not (hasKey .Values.config "presets") }}{{ $_ := set $config "presets" (include "unstale.detectedPresets" . | fromJsonArray) }}{{ end -}}
{{- mergeOverwrite $config (deepCopy .Values.config) | toYaml -}}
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
  mode              the global mode, or Report if it is unset
  entries, objects  all targets, including those of presets, each with its effective mode
  kernel            whether any kernel table is configured
  reportOnlyTables  the names of the presets' kernel tables that cannot be enforced
  bpf               whether agents need access to BPF maps
  conntrack         whether agents remove conntrack entries
  recovery          whether nodeRecovery is configured
*/}}
{{- define "unstale.settings" -}}
{{- $config := include "unstale.config" . | fromYaml -}}
{{- $presets := .Files.Get "files/presets.yaml" | fromYaml -}}
{{- $mode := $config.mode | default "Report" -}}
{{- $kernel := $config.kernel | default dict -}}
{{- $settings := dict "config" $config "mode" $mode "kernel" (kindIs "map" $config.kernel) "bpf" (not (empty $kernel.bpfMaps)) "recovery" (kindIs "map" $config.nodeRecovery) -}}
{{- /* A custom target replaces a preset target of the same name. */ -}}
{{- $customNames := list -}}
{{- range concat ($config.entries | default list) ($config.objects | default list) ($kernel.ipsets | default list) ($kernel.bpfMaps | default list) -}}
{{- $customNames = append $customNames .name -}}
{{- end -}}
{{- range $kind := list "entries" "objects" -}}
{{- $presetTargets := list -}}
{{- range $config.presets -}}
{{- range (index $presets . $kind | default list) -}}
{{- if not (has .name $customNames) }}{{ $presetTargets = append $presetTargets . }}{{ end -}}
{{- end -}}
{{- end -}}
{{- $resolved := list -}}
{{- range concat $presetTargets (index $config $kind | default list) -}}
{{- $resolved = append $resolved (merge (dict "mode" (ternary "Report" "Enforce" (or (eq $mode "Report") (eq (.mode | default "Enforce") "Report")))) .) -}}
{{- end -}}
{{- $_ := set $settings $kind $resolved -}}
{{- end -}}
{{- range $config.presets -}}
{{- $preset := index $presets . -}}
{{- range concat ($preset.ipsets | default list) ($preset.bpfMaps | default list) -}}
{{- if not (has . $customNames) -}}
{{- $_ := set $settings "kernel" true -}}
{{- if has . ($preset.reportOnly | default list) }}{{ $_ := set $settings "reportOnlyTables" (append ($settings.reportOnlyTables | default list) .) }}{{ end -}}
{{- if has . ($preset.bpfMaps | default list) }}{{ $_ := set $settings "bpf" true }}{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- /* To remove conntrack entries, the agent must enable the nf_conntrack_timestamp sysctl. */ -}}
{{- $conntrack := $kernel.conntrack | default dict -}}
{{- $enforced := and (ne ($config.mode | default "") "Report") (eq ($kernel.mode | default "Report") "Enforce") (ne ($conntrack.mode | default "Enforce") "Report") -}}
{{- $_ := set $settings "conntrack" (and $enforced (dig "enabled" true $conntrack)) -}}
{{- if eq .Values.bpfAccess "Never" }}{{ $_ := set $settings "bpf" false }}{{ end -}}
{{- $settings | toJson -}}
{{- end -}}

{{/* unstale.longestGracePeriod takes the result of unstale.settings, and returns the longest grace period in seconds. */}}
{{- define "unstale.longestGracePeriod" -}}
{{- /* Helm can parse a duration only by adding it to a date. */ -}}
{{- $start := mustToDate "2006-01-02" "2000-01-01" -}}
{{- $default := .config.gracePeriod | default "1m" -}}
{{- $longest := 0 -}}
{{- range concat .entries .objects -}}
{{- $end := mustDateModify (.gracePeriod | default $default) $start -}}
{{- $longest = max $longest (sub (unixEpoch $end) (unixEpoch $start)) -}}
{{- end -}}
{{- $longest -}}
{{- end -}}

{{/*
unstale.protectExistingNodes returns a non-empty string if admission policies should protect existing Nodes.
Before Kubernetes 1.37, the API server converts every Node on each write to a target resource, at 0.2 ms per Node.
That adds up to 200 s of CPU if 1,000 nodes write once each.
*/}}
{{- define "unstale.protectExistingNodes" -}}
{{- $setting := .Values.admissionPolicies.protectExistingNodes -}}
{{- if or (eq $setting "Always") (and (eq $setting "Auto") (semverCompare ">=1.37.0-0" .Capabilities.KubeVersion.Version)) }}true{{ end -}}
{{- end -}}

{{/* unstale.versionWarnings returns the limitations of the admission policies on this Kubernetes version, one per line. */}}
{{- define "unstale.versionWarnings" -}}
{{- $settings := include "unstale.settings" . | fromJson -}}
{{- $hasTargets := false -}}
{{- $hasLists := false -}}
{{- range concat $settings.entries $settings.objects -}}
{{- if eq .mode "Enforce" -}}
{{- $hasTargets = true -}}
{{- range .paths }}{{ if .nodeField }}{{ $hasLists = true }}{{ end }}{{ end -}}
{{- end -}}
{{- end -}}
{{- if .Values.admissionPolicies.enabled -}}
{{- if and $hasTargets (eq .Values.admissionPolicies.protectExistingNodes "Auto") (not (include "unstale.protectExistingNodes" .)) }}
Before Kubernetes 1.37, a stolen agent token can remove the entries and objects of existing Nodes. To prevent that, set admissionPolicies.protectExistingNodes=Always. Each write to a target resource then costs the API server 0.2 ms per Node.
{{- end }}
{{- if and $hasLists (semverCompare "<1.33.0-0" .Capabilities.KubeVersion.Version) }}
Before Kubernetes 1.33, the admission policies reject removals from lists of more than about 1,000 nodes.
{{- end }}
{{- end -}}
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
