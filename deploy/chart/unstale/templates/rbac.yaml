{{- $facts := include "unstale.facts" . | fromJson }}
{{- $known := .Files.Get "files/rules.yaml" | fromYaml }}
{{- $name := include "unstale.fullname" . }}
{{- $accounts := list $name }}
{{- if $facts.recovery }}{{ $accounts = append $accounts (printf "%s-pruner" $name) }}{{ end }}
{{- range $accounts }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ . }}
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "unstale.labels" $ | nindent 4 }}
{{- end }}
{{- /* Every agent: */}}
{{- /* active agents watch Nodes, and confirm each deletion with a get; */}}
{{- $rules := $known.nodes }}
{{- /* the UID of kube-system tells one cluster's agents from another's; */}}
{{- $rules = append $rules (dict "apiGroups" (list "") "resources" (list "namespaces") "resourceNames" (list "kube-system") "verbs" (list "get")) }}
{{- /* what was removed is told in an event on the resource, which is in the resource's namespace; */}}
{{- $rules = append $rules (dict "apiGroups" (list "") "resources" (list "events") "verbs" (list "create" "patch")) }}
{{- /* in the SweepReport agents say what they find. */}}
{{- $rules = append $rules (dict "apiGroups" (list "unstale.dev") "resources" (list "sweepreports") "verbs" (list "get")) }}
{{- $rules = append $rules (dict "apiGroups" (list "unstale.dev") "resources" (list "sweepreports/status") "verbs" (list "patch")) }}
{{- /* The agents find one another in the EndpointSlice of their own Service. */}}
{{- with $facts.config.gossip.service }}
{{- $rules = append $rules (dict "namespace" .namespace "apiGroups" (list "discovery.k8s.io") "resources" (list "endpointslices") "verbs" (list "list")) }}
{{- end }}
{{- /* Whoever reads elsewhere than on loopback shows a token, and the API server says whose it is. */}}
{{- $http := $facts.config.http | default dict }}
{{- if or $http.secureMetrics (not (regexMatch "^(127\\.|localhost:|\\[::1\\]|$)" ($http.debugAddress | default ""))) }}
{{- $rules = concat $rules $known.access }}
{{- end }}
{{- include "unstale.roles" (dict "root" . "name" $name "accounts" $accounts "rules" $rules) }}
{{- /* What the configured targets need. */}}
{{- include "unstale.roles" (dict "root" . "name" (printf "%s-targets" $name) "accounts" $accounts "rules" (include "unstale.targetRules" . | fromJson).rules) }}
{{- if $facts.recovery }}
{{- include "unstale.roles" (dict "root" . "name" (printf "%s-pruner" $name) "accounts" (list (printf "%s-pruner" $name)) "rules" (include "unstale.prunerRules" . | fromJson).rules) }}
{{- end }}
