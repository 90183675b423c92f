{{/*
unstale.role renders a role and its binding, unless there are no rules. Arguments:

  root       the top-level context
  name       the name of both objects
  namespace  their namespace, or empty for a ClusterRole
  accounts   the names of the ServiceAccounts to bind
  rules      the rules, as YAML
*/}}
{{- define "unstale.role" -}}
{{- if trim .rules }}
{{- $kind := ternary "ClusterRole" "Role" (empty .namespace) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata:
  name: {{ quote .name }}
  {{- with .namespace }}
  namespace: {{ quote . }}
  {{- end }}
  labels: {{- include "unstale.labels" .root | nindent 4 }}
rules:
{{ trim .rules }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  name: {{ quote .name }}
  {{- with .namespace }}
  namespace: {{ quote . }}
  {{- end }}
  labels: {{- include "unstale.labels" .root | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: {{ quote .name }}}
subjects:
{{- range .accounts }}
- {kind: ServiceAccount, name: {{ quote . }}, namespace: {{ quote $.root.Release.Namespace }}}
{{- end }}
{{- end }}
{{- end -}}

{{/*
The following templates return the rules that belong in .namespace, which is empty for the cluster-wide rules. They also
take .root, and the result of unstale.settings as .settings. TestRBAC compares them with the rules that the agent names
in its errors.
*/}}

{{- define "unstale.agentRules" -}}
{{- $config := .settings.config }}
{{- if not .namespace }}
- {apiGroups: [""], resources: [nodes], verbs: [get, list, watch]}
# Its UID identifies the cluster.
- {apiGroups: [""], resources: [namespaces], resourceNames: [kube-system], verbs: [get]}
- {apiGroups: [""], resources: [events], verbs: [create]}
{{- with .settings.report }}
- {apiGroups: [unstale.dev], resources: [sweepreports], resourceNames: [{{ quote . }}], verbs: [get]}
- {apiGroups: [unstale.dev], resources: [sweepreports/status], resourceNames: [{{ quote . }}], verbs: [patch]}
{{- end }}
{{- if or ($config.http).secureMetrics (not (include "unstale.isPrivate" (($config.http).debugAddress | default ""))) }}
- {apiGroups: [authentication.k8s.io], resources: [tokenreviews], verbs: [create]}
- {apiGroups: [authorization.k8s.io], resources: [subjectaccessreviews], verbs: [create]}
{{- end }}
{{- else if eq .namespace ((($config.gossip).service).namespace | default "") }}
- {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list]}
{{- end }}
{{- end -}}

{{- define "unstale.targetRules" -}}
{{- range .settings.entries }}
{{- $group := .resource.group | default "" }}
{{- $resource := .resource.resource }}
{{- if eq .namespace $.namespace }}
# {{ .name }}
{{- if and .namespace .names }}
- {apiGroups: [{{ quote $group }}], resources: [{{ quote $resource }}], resourceNames: {{ toJson .names }}, verbs: [get]}
{{- else }}
- {apiGroups: [{{ quote $group }}], resources: [{{ quote $resource }}], verbs: [get, list]}
{{- end }}
{{- if has .name $.settings.enforced }}
- {apiGroups: [{{ quote $group }}], resources: [{{ quote .patchedResource }}], {{ with .names }}resourceNames: {{ toJson . }}, {{ end }}verbs: [patch]}
{{- end }}
{{- end }}
{{- if and (not $.namespace) (has .name $.settings.enforced) (contains "." $group) }}
- {apiGroups: [apiextensions.k8s.io], resources: [customresourcedefinitions], resourceNames: [{{ print $resource "." $group | quote }}], verbs: [get]}
{{- end }}
{{- end }}
{{- range .settings.objects }}
{{- if eq .namespace $.namespace }}
# {{ .name }}
{{- $verbs := ternary "list, get, delete" "list" (has .name $.settings.enforced) }}
- {apiGroups: [{{ .resource.group | default "" | quote }}], resources: [{{ quote .resource.resource }}], verbs: [{{ $verbs }}]}
{{- end }}
{{- end }}
{{- if and (not .namespace) .settings.report .settings.writesAPI }}
# The history. After a pause, agents still save their last removals.
- {apiGroups: [unstale.dev], resources: [removals], verbs: [create{{ if not .settings.config.paused }}, list, delete{{ end }}]}
{{- end }}
{{- if and (not .namespace) .settings.kernel }}
# kernel tables
- {apiGroups: [""], resources: [pods], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [nodes], verbs: [get]}
- {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
{{- if .root.Values.windows.enabled }}
- {apiGroups: [networking.k8s.io], resources: [networkpolicies], verbs: [list]}
{{- end }}
{{- end }}
{{- end -}}

{{- define "unstale.prunerRules" -}}
{{- $recovery := .settings.config.nodeRecovery }}
{{- $prunes := ($recovery.prune).after }}
{{- if and (not .namespace) (has "nodeRecovery" .settings.enforced) }}
- {apiGroups: [""], resources: [nodes], verbs: [patch{{ if $prunes }}, delete{{ end }}]}
{{- end }}
{{- if or ($recovery.taint).after $prunes }}
{{- if eq .namespace "kube-node-lease" }}
- {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get]}
{{- end }}
{{- if and (not .namespace) $prunes }}
- {apiGroups: [storage.k8s.io], resources: [volumeattachments], verbs: [list]}
- {apiGroups: [""], resources: [persistentvolumes], verbs: [list]}
{{- end }}
{{- if and (not .namespace) (not ($recovery.clusterAPI).kubeconfig) }}
- {apiGroups: [cluster.x-k8s.io], resources: [machines], verbs: [get, list]}
- {apiGroups: [infrastructure.cluster.x-k8s.io], resources: ["*"], verbs: [get, list]}
{{- end }}
{{- range $recovery.infrastructure }}
{{- if and (eq (.namespace | default "") $.namespace) (not .kubeconfig) }}
- {apiGroups: [{{ .resource.group | default "" | quote }}], resources: [{{ quote .resource.resource }}], verbs: [get, list]}
{{- end }}
{{- end }}
{{- end }}
{{- end -}}
