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

{{- define "unstale.selector" -}}
app.kubernetes.io/name: {{ include "unstale.name" . }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "unstale.labels" -}}
{{ include "unstale.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end -}}

{{- define "unstale.image" -}}
{{- with .Values.image -}}
{{ .repository }}{{ if .digest }}@{{ .digest }}{{ else }}:{{ .tag | default $.Chart.AppVersion }}{{ end }}
{{- end -}}
{{- end -}}

{{- define "unstale.secret" -}}
{{- .Values.gossip.existingSecret | default (printf "%s-gossip" (include "unstale.fullname" .)) -}}
{{- end -}}

{{/* The agents' whole configuration: what the chart knows, and over it what the values say. */}}
{{- define "unstale.config" -}}
{{- $gossip := dict "keyFile" "/etc/unstale-gossip/gossip.key" "service" (dict "namespace" .Release.Namespace "name" (include "unstale.fullname" .)) -}}
{{- $given := .Values.config.gossip | default dict -}}
{{- if $given.peers }}{{ $_ := unset $gossip "service" }}{{ end -}}
{{- if $given.insecure }}{{ $_ := unset $gossip "keyFile" }}{{ end -}}
{{- $config := dict "apiVersion" "unstale.dev/v1alpha1" "kind" "AgentConfiguration" "report" dict "gossip" $gossip -}}
{{- if .Values.podMonitor.enabled }}{{ $_ := set $config "http" (dict "metricsAddress" ":9811") }}{{ end -}}
{{- if not (hasKey .Values.config "presets") }}{{ $_ := set $config "presets" (include "unstale.installed" . | fromJsonArray) }}{{ end -}}
{{- mergeOverwrite $config (deepCopy .Values.config) | toYaml -}}
{{- end -}}

{{/* The presets of what the cluster has, as its API groups show, as a JSON list. */}}
{{- define "unstale.installed" -}}
{{- $installed := list -}}
{{- $served := printf " %s" (join " " .Capabilities.APIVersions) -}}
{{- range $name, $preset := .Files.Get "files/presets.yaml" | fromYaml -}}
{{- if and $preset.group (contains (printf " %s/" $preset.group) $served) }}{{ $installed = append $installed $name }}{{ end -}}
{{- end -}}
{{- $installed | toJson -}}
{{- end -}}

{{/*
What the other templates ask of the configuration, as JSON: config; mode; entries and objects, those of the presets too, with their effective mode; whether there are kernel tables, and BPF maps among
them that agents may read; whether nodeRecovery is on.
*/}}
{{- define "unstale.facts" -}}
{{- $config := include "unstale.config" . | fromYaml -}}
{{- $known := .Files.Get "files/presets.yaml" | fromYaml -}}
{{- $mode := $config.mode | default "Enforce" -}}
{{- $kernel := $config.kernel | default dict -}}
{{- $facts := dict "config" $config "mode" $mode "kernel" (kindIs "map" $config.kernel) "bpf" (not (empty $kernel.bpfMaps)) "recovery" (kindIs "map" $config.nodeRecovery) -}}
{{- /* A target of the configuration's own replaces a preset's of the same name. */ -}}
{{- $own := list -}}
{{- range concat ($config.entries | default list) ($config.objects | default list) ($kernel.ipsets | default list) ($kernel.bpfMaps | default list) -}}
{{- $own = append $own .name -}}
{{- end -}}
{{- range $kind := list "entries" "objects" -}}
{{- $targets := list -}}
{{- range $config.presets -}}
{{- range (index $known . $kind | default list) -}}
{{- if not (has .name $own) }}{{ $targets = append $targets . }}{{ end -}}
{{- end -}}
{{- end -}}
{{- $all := list -}}
{{- range concat $targets (index $config $kind | default list) -}}
{{- $all = append $all (merge (dict "mode" (ternary "Report" "Enforce" (or (eq $mode "Report") (eq (.mode | default "Enforce") "Report")))) .) -}}
{{- end -}}
{{- $_ := set $facts $kind $all -}}
{{- end -}}
{{- range $config.presets -}}
{{- $preset := index $known . -}}
{{- range concat ($preset.ipsets | default list) ($preset.bpfMaps | default list) -}}
{{- if not (has . $own) -}}
{{- $_ := set $facts "kernel" true -}}
{{- if has . ($preset.reportOnly | default list) }}{{ $_ := set $facts "reportOnlyTables" (append ($facts.reportOnlyTables | default list) .) }}{{ end -}}
{{- if has . ($preset.bpfMaps | default list) }}{{ $_ := set $facts "bpf" true }}{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- /* Where connections are removed, the agent sets a switch of the kernel. */ -}}
{{- $conntrack := $kernel.conntrack | default dict -}}
{{- $enforced := and (ne $mode "Report") (eq ($kernel.mode | default "Report") "Enforce") (ne ($conntrack.mode | default "Enforce") "Report") -}}
{{- $_ := set $facts "connections" (and $enforced (dig "enabled" true $conntrack)) -}}
{{- if eq .Values.bpfAccess "Never" }}{{ $_ := set $facts "bpf" false }}{{ end -}}
{{- $facts | toJson -}}
{{- end -}}

{{/* Not empty where admission policies look at all Nodes: from Kubernetes 1.37 on they need no conversion for that, which takes the API server 0.2 ms for each.
Older ones convert each Node at anybody's write: 200 s of CPU when each of 1,000 nodes writes once. */}}
{{- define "unstale.looksAtNodes" -}}
{{- $choice := .Values.admissionPolicies.protectExistingNodes -}}
{{- if or (eq $choice "Always") (and (eq $choice "Auto") (semverCompare ">=1.37.0-0" .Capabilities.KubeVersion.Version)) }}yes{{ end -}}
{{- end -}}

{{/* What the admission policies do not do because the API server is an older one, one sentence on each line. */}}
{{- define "unstale.missing" -}}
{{- $facts := include "unstale.facts" . | fromJson -}}
{{- $ofNodes := false -}}
{{- $lists := false -}}
{{- range concat $facts.entries $facts.objects -}}
{{- if eq .mode "Enforce" -}}
{{- if not (.livenessSource).pods }}{{ $ofNodes = true }}{{ end -}}
{{- range .paths }}{{ if .nodeField }}{{ $lists = true }}{{ end }}{{ end -}}
{{- end -}}
{{- end -}}
{{- if .Values.admissionPolicies.enabled -}}
{{- if and $ofNodes (eq .Values.admissionPolicies.protectExistingNodes "Auto") (not (include "unstale.looksAtNodes" .)) }}
Before Kubernetes 1.37 the API server does not protect the entries and objects of Nodes that exist from a stolen token of an agent. With admissionPolicies.protectExistingNodes=Always it does; each write to these resources then takes it 0.2 ms for each Node.
{{- end }}
{{- if and $lists (semverCompare "<1.33.0-0" .Capabilities.KubeVersion.Version) }}
Before Kubernetes 1.33 the API server refuses to have lists cleaned that have more than about 1,000 nodes.
{{- end }}
{{- end -}}
{{- end -}}

{{/* The users that the agents are, as a list in CEL. */}}
{{- define "unstale.users" -}}
{{- $users := list (printf "system:serviceaccount:%s:%s" .Release.Namespace (include "unstale.fullname" .)) -}}
{{- if kindIs "map" .Values.config.nodeRecovery -}}
{{- $users = append $users (include "unstale.pruner" .) -}}
{{- end -}}
{{- $users | toJson -}}
{{- end -}}

{{- define "unstale.pruner" -}}
{{- printf "system:serviceaccount:%s:%s-pruner" .Release.Namespace (include "unstale.fullname" .) -}}
{{- end -}}
