{{/* The rights that the configured targets need, as a JSON object with a list: files/rules.yaml with the targets' own names. */}}
{{- define "unstale.targetRules" -}}
{{- $known := .Files.Get "files/rules.yaml" | fromYaml -}}
{{- $facts := include "unstale.facts" . | fromJson -}}
{{- $rules := list -}}
{{- range $kind := list "entries" "objects" -}}
{{- range $target := index $facts $kind -}}
{{- $which := printf "%s %s%s" $kind .mode (ternary " named" "" (not (empty .names))) -}}
{{- range .paths }}{{ if hasPrefix "metadata." .path }}{{ $which = printf "metadata %s" ($which | trimPrefix "metadata ") }}{{ end }}{{ end -}}
{{- range index $known $which }}{{ $rules = append $rules (include "unstale.rule" (dict "rule" . "target" $target) | fromJson) }}{{ end -}}
{{- with (.livenessSource).pods -}}
{{- $pods := . -}}
{{- range index $known "livenessSource pods" }}{{ $rules = append $rules (include "unstale.rule" (dict "rule" . "target" $pods) | fromJson) }}{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if $facts.kernel }}{{ $rules = concat $rules $known.kernel }}{{ end -}}
{{- if and $facts.kernel .Values.windows.enabled }}{{ $rules = concat $rules (index $known "kernel on Windows") }}{{ end -}}
{{- dict "rules" $rules | toJson -}}
{{- end -}}

{{/* A rule of files/rules.yaml for a target. */}}
{{- define "unstale.rule" -}}
{{- $resource := .target.resource | default dict -}}
{{- $names := .target.names | default list | toJson | trimPrefix "[" | trimSuffix "]" -}}
{{- .rule | toJson | replace "\"NAMES\"" $names | replace "NAMESPACE" (.target.namespace | default "") | replace "GROUP" ($resource.group | default "") | replace "RESOURCE" ($resource.resource | default "") -}}
{{- end -}}

{{/* What a pruner may do beside what every agent may. */}}
{{- define "unstale.prunerRules" -}}
{{- $known := .Files.Get "files/rules.yaml" | fromYaml -}}
{{- $facts := include "unstale.facts" . | fromJson -}}
{{- $recovery := $facts.config.nodeRecovery -}}
{{- $which := printf "nodeRecovery %s" $facts.mode -}}
{{- if ($recovery.taint).after }}{{ $which = printf "%s taint" $which }}{{ end -}}
{{- if ($recovery.prune).after }}{{ $which = printf "%s prune" $which }}{{ end -}}
{{- if ($recovery.clusterAPI).kubeconfig }}{{ $which = printf "%s elsewhere" $which }}{{ end -}}
{{- $rules := index $known $which -}}
{{- if or ($recovery.taint).after ($recovery.prune).after -}}
{{- range $source := $recovery.infrastructure -}}
{{- if not .kubeconfig -}}
{{- range $known.infrastructure }}{{ $rules = append $rules (include "unstale.rule" (dict "rule" . "target" $source) | fromJson) }}{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- dict "rules" $rules | toJson -}}
{{- end -}}

{{/* Roles for rules, one for the cluster and one for each namespace that a rule is limited to, bound to service accounts. */}}
{{- define "unstale.roles" -}}
{{- $in := dict -}}
{{- range .rules -}}
{{- $namespace := .namespace | default "" -}}
{{- $_ := set $in $namespace (append (index $in $namespace | default list) (omit . "namespace" | toJson)) -}}
{{- end -}}
{{- $root := .root -}}
{{- $name := .name -}}
{{- $accounts := .accounts -}}
{{- range $namespace := keys $in | sortAlpha }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ ternary "Role" "ClusterRole" (ne $namespace "") }}
metadata:
  name: {{ $name }}
  {{- if $namespace }}
  namespace: {{ $namespace }}
  {{- end }}
  labels: {{- include "unstale.labels" $root | nindent 4 }}
rules:
{{- range index $in $namespace | uniq }}
- {{ . }}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ ternary "RoleBinding" "ClusterRoleBinding" (ne $namespace "") }}
metadata:
  name: {{ $name }}
  {{- if $namespace }}
  namespace: {{ $namespace }}
  {{- end }}
  labels: {{- include "unstale.labels" $root | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: {{ ternary "Role" "ClusterRole" (ne $namespace "") }}
  name: {{ $name }}
subjects:
{{- range $accounts }}
- kind: ServiceAccount
  name: {{ . }}
  namespace: {{ $root.Release.Namespace }}
{{- end }}
{{- end }}
{{- end -}}
