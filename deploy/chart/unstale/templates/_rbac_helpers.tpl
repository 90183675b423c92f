{{/* unstale.targetRules returns a JSON list of the RBAC rules that the configured targets need. */}}
{{- define "unstale.targetRules" -}}
{{- $ruleSets := .Files.Get "files/rbac-rules.yaml" | fromYaml -}}
{{- $settings := include "unstale.settings" . | fromJson -}}
{{- $rules := list -}}
{{- range $kind := list "entries" "objects" -}}
{{- range $target := index $settings $kind -}}
{{- $key := printf "%s %s%s" $kind .mode (ternary " named" "" (not (empty .names))) -}}
{{- range .paths }}{{ if hasPrefix "metadata." .path }}{{ $key = printf "metadata %s" ($key | trimPrefix "metadata ") }}{{ end }}{{ end -}}
{{- $needed := index $ruleSets $key -}}
{{- if and .paths (eq .mode "Enforce") (contains "." (.resource.group | default "")) }}{{ $needed = concat $needed $ruleSets.crd }}{{ end -}}
{{- range $needed }}{{ $rules = append $rules (include "unstale.expandRule" (dict "rule" . "target" $target) | fromJson) }}{{ end -}}
{{- end -}}
{{- end -}}
{{- if $settings.kernel }}{{ $rules = concat $rules $ruleSets.kernel }}{{ end -}}
{{- if and $settings.kernel .Values.windows.enabled }}{{ $rules = concat $rules $ruleSets.kernelWindows }}{{ end -}}
{{- $rules | toJson -}}
{{- end -}}

{{/* unstale.expandRule fills in the placeholders of .rule, a rule from files/rbac-rules.yaml, with the values of .target. */}}
{{- define "unstale.expandRule" -}}
{{- $resource := .target.resource | default dict -}}
{{- $names := .target.names | default list | toJson | trimPrefix "[" | trimSuffix "]" -}}
{{- .rule | toJson | replace "\"NAMES\"" $names | replace "NAMESPACE" (.target.namespace | default "") | replace "GROUP" ($resource.group | default "") | replace "RESOURCE" ($resource.resource | default "") -}}
{{- end -}}

{{/* unstale.prunerRules returns a JSON list of the RBAC rules that pruners need in addition to those of an agent. */}}
{{- define "unstale.prunerRules" -}}
{{- $ruleSets := .Files.Get "files/rbac-rules.yaml" | fromYaml -}}
{{- $settings := include "unstale.settings" . | fromJson -}}
{{- $recovery := $settings.config.nodeRecovery -}}
{{- $key := printf "nodeRecovery %s" $settings.mode -}}
{{- if ($recovery.taint).after }}{{ $key = printf "%s taint" $key }}{{ end -}}
{{- if ($recovery.prune).after }}{{ $key = printf "%s prune" $key }}{{ end -}}
{{- if ($recovery.clusterAPI).kubeconfig }}{{ $key = printf "%s externalClusterAPI" $key }}{{ end -}}
{{- $rules := index $ruleSets $key -}}
{{- if or ($recovery.taint).after ($recovery.prune).after -}}
{{- range $source := $recovery.infrastructure -}}
{{- if not .kubeconfig -}}
{{- range $ruleSets.infrastructure }}{{ $rules = append $rules (include "unstale.expandRule" (dict "rule" . "target" $source) | fromJson) }}{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- $rules | toJson -}}
{{- end -}}

{{/*
unstale.roles renders roles called .name for .rules, and binds them to the service accounts in .accounts.
Rules with a namespace go into one Role per namespace, and the others into a ClusterRole.
*/}}
{{- define "unstale.roles" -}}
{{- $byNamespace := dict -}}
{{- range .rules -}}
{{- $namespace := .namespace | default "" -}}
{{- $_ := set $byNamespace $namespace (append (index $byNamespace $namespace | default list) (omit . "namespace" | toJson)) -}}
{{- end -}}
{{- $root := .root -}}
{{- $name := .name -}}
{{- $accounts := .accounts -}}
{{- range $namespace := keys $byNamespace | sortAlpha }}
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
{{- range index $byNamespace $namespace | uniq }}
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
