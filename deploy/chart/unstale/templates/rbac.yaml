{{- $settings := include "unstale.settings" . | fromJson }}
{{- $ruleSets := .Files.Get "files/rbac-rules.yaml" | fromYaml }}
{{- $name := include "unstale.fullname" . }}
{{- $accounts := list $name }}
{{- if $settings.recovery }}{{ $accounts = append $accounts (printf "%s-pruner" $name) }}{{ end }}
{{- range $accounts }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ . }}
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "unstale.labels" $ | nindent 4 }}
{{- end }}
{{- /* Active agents and the CronJob watch Nodes, and confirm deletions with a list and a sample of gets. */}}
{{- $rules := $ruleSets.nodes }}
{{- /* The UID of kube-system identifies the cluster in gossip and in undo records. */}}
{{- $rules = append $rules (dict "apiGroups" (list "") "resources" (list "namespaces") "resourceNames" (list "kube-system") "verbs" (list "get")) }}
{{- if eq .Values.kind "CronJob" }}
{{- /* The CLI records an Event for each object that it deletes. */}}
{{- range $settings.objects }}
{{- if eq .mode "Enforce" }}{{ $rules = append $rules (dict "apiGroups" (list "") "resources" (list "events") "verbs" (list "create")) }}{{ end }}
{{- end }}
{{- else }}
{{- /* Removals are recorded as Events in the target resource's namespace. */}}
{{- $rules = append $rules (dict "apiGroups" (list "") "resources" (list "events") "verbs" (list "create" "patch")) }}
{{- /* Agents publish their results in the SweepReport. */}}
{{- $rules = append $rules (dict "apiGroups" (list "unstale.dev") "resources" (list "sweepreports") "verbs" (list "get")) }}
{{- $rules = append $rules (dict "apiGroups" (list "unstale.dev") "resources" (list "sweepreports/status") "verbs" (list "patch")) }}
{{- /* Agents discover their peers in the EndpointSlices of the headless Service. */}}
{{- with $settings.config.gossip.service }}
{{- $rules = append $rules (dict "namespace" .namespace "apiGroups" (list "discovery.k8s.io") "resources" (list "endpointslices") "verbs" (list "list")) }}
{{- end }}
{{- /* Authenticated endpoints need TokenReviews and SubjectAccessReviews. */}}
{{- $http := $settings.config.http | default dict }}
{{- if or $http.secureMetrics (not (regexMatch "^(127\\.|localhost:|\\[::1\\]|$)" ($http.debugAddress | default ""))) }}
{{- $rules = concat $rules $ruleSets.delegatedAuth }}
{{- end }}
{{- end }}
{{- include "unstale.roles" (dict "root" . "name" $name "accounts" $accounts "rules" $rules) }}
{{- /* Permissions for the configured targets. */}}
{{- include "unstale.roles" (dict "root" . "name" (printf "%s-targets" $name) "accounts" $accounts "rules" (include "unstale.targetRules" . | fromJsonArray)) }}
{{- if $settings.recovery }}
{{- include "unstale.roles" (dict "root" . "name" (printf "%s-pruner" $name) "accounts" (list (printf "%s-pruner" $name)) "rules" (include "unstale.prunerRules" . | fromJsonArray)) }}
{{- end }}
