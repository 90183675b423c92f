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
take .root, and the result of unstale.settings as .settings. TestRBAC compares the rules of targets and pruners with those that
the agent names in its errors.
*/}}

{{- define "unstale.agentRules" -}}
{{- $config := .settings.config }}
{{- $isClusterRole := not .namespace }}
{{- if $isClusterRole }}
- {apiGroups: [""], resources: [nodes], verbs: [get, list, watch]}
# Its UID identifies the cluster.
- {apiGroups: [""], resources: [namespaces], resourceNames: [kube-system], verbs: [get]}
- {apiGroups: [""], resources: [events], verbs: [create]}
  {{- with .settings.report }}
- {apiGroups: [unstale.dev], resources: [sweepreports], resourceNames: [{{ quote . }}], verbs: [get]}
- {apiGroups: [unstale.dev], resources: [sweepreports/status], resourceNames: [{{ quote . }}], verbs: [patch]}
  {{- end }}
  {{- $exposesDebugEndpoint := not (include "unstale.isPrivate" (($config.http).debugAddress | default "")) }}
  {{- if or $exposesDebugEndpoint ($config.http).secureMetrics }}
  {{- /* The debug and metrics endpoints ask the API server who their client is, and whether it has access. */}}
- {apiGroups: [authentication.k8s.io], resources: [tokenreviews], verbs: [create]}
- {apiGroups: [authorization.k8s.io], resources: [subjectaccessreviews], verbs: [create]}
  {{- end }}
{{- end }}

{{- $gossipNamespace := (($config.gossip).service).namespace }}
{{- if and $gossipNamespace (eq .namespace $gossipNamespace) }}
  {{- /* Agents find each other in the endpoints of the gossip Service. */}}
- {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list]}
{{- end }}
{{- end -}}

{{- define "unstale.targetRules" -}}
{{- $isClusterRole := not .namespace }}
{{- range .settings.entries }}
  {{- if eq .namespace $.namespace }}
# {{ .name }}
    {{- /* Agents list the resource unless they know the namespace and name of each object. resourceNames would deny that list. */}}
    {{- if and .namespace .names }}
- {apiGroups: [{{ quote .group }}], resources: [{{ quote .resource.resource }}], resourceNames: {{ toJson .names }}, verbs: [get]}
    {{- else }}
- {apiGroups: [{{ quote .group }}], resources: [{{ quote .resource.resource }}], verbs: [get, list]}
    {{- end }}
    {{- if .enforced }}
- {apiGroups: [{{ quote .group }}], resources: [{{ quote .patchedResource }}], {{ with .names }}resourceNames: {{ toJson . }}, {{ end }}verbs: [patch]}
    {{- end }}
  {{- end }}
{{- end }}

{{- range .settings.objects }}
  {{- if eq .namespace $.namespace }}
# {{ .name }}
  {{- /* If the response to a deletion is lost, agents get the object to see whether it is gone. */}}
- {apiGroups: [{{ quote .group }}], resources: [{{ quote .resource.resource }}], verbs: [list{{ if .enforced }}, get, delete{{ end }}]}
  {{- end }}
{{- end }}

{{- range concat .settings.entries .settings.objects }}
  {{- $mayHaveCRD := contains "." .group }}
  {{- if and $isClusterRole .enforced $mayHaveCRD }}
  {{- /* The CRD shows whether a patch or a backup through the target's API version would lose the fields of another version. */}}
- {apiGroups: [apiextensions.k8s.io], resources: [customresourcedefinitions], resourceNames: [{{ print .resource.resource "." .group | quote }}], verbs: [get]}
  {{- end }}
{{- end }}

{{- /* Agents keep an object that owns storage. They check that only for the user's own targets, and not for those of presets. */}}
{{- range .settings.config.objects }}
  {{- $isInNamespace := eq (.namespace | default "") $.namespace }}
  {{- if and $isInNamespace (not .reportOnly) }}
# the storage that the objects of {{ .name }} own
- {apiGroups: [""], resources: [persistentvolumeclaims{{ if $isClusterRole }}, persistentvolumes, namespaces{{ end }}], verbs: [list]}
- {apiGroups: [apps], resources: [statefulsets], verbs: [list]}
  {{- end }}
{{- end }}

{{- $keepsHistory := and .settings.report .settings.writesAPI }}
{{- if and $isClusterRole $keepsHistory }}
# The history. After a pause, agents still save their last removals.
  {{- /* They list and delete Removals to expire the old ones. */}}
- {apiGroups: [unstale.dev], resources: [removals], verbs: [create{{ if not .settings.config.paused }}, list, delete{{ end }}]}
{{- end }}

{{- if and $isClusterRole .settings.kernel }}
# kernel tables
  {{- /* Each agent watches the pods of its own node, but RBAC cannot restrict it to those. */}}
- {apiGroups: [""], resources: [pods], verbs: [get, list, watch]}
  {{- /* The Node has the pod CIDRs. unstale.agentRules grants this too, but these rules mirror those of agent/kernel. */}}
- {apiGroups: [""], resources: [nodes], verbs: [get]}
  {{- /* The table service-backends follows the endpoints of all Services. */}}
- {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
  {{- if .root.Values.windows.enabled }}
  {{- /* An HNS ACL must stay while its NetworkPolicy selects the pod that has the IP. */}}
- {apiGroups: [networking.k8s.io], resources: [networkpolicies], verbs: [list]}
  {{- end }}
{{- end }}
{{- end -}}

{{- define "unstale.prunerRules" -}}
{{- $recovery := .settings.config.nodeRecovery }}
{{- $isClusterRole := not .namespace }}
{{- $taints := ($recovery.taint).after }}
{{- $prunes := ($recovery.prune).after }}
{{- if and $isClusterRole .settings.recoveryEnforced }}
  {{- /* Even if tainting is disabled, pruners patch Nodes to remove the taints that they added earlier. */}}
- {apiGroups: [""], resources: [nodes], verbs: [patch{{ if $prunes }}, delete{{ end }}]}
{{- end }}

{{- if or $taints $prunes }}
  {{- if eq .namespace "kube-node-lease" }}
  {{- /* These Leases are the kubelets' heartbeats. */}}
- {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get]}
  {{- end }}
  {{- if and $isClusterRole $prunes }}
  {{- /* Before pruners delete a Node, they check for attached volumes, and for claims that are local to it. */}}
- {apiGroups: [storage.k8s.io], resources: [volumeattachments], verbs: [list]}
- {apiGroups: [""], resources: [persistentvolumes], verbs: [list]}
  {{- end }}

  {{- /* The following resources show whether a machine is gone. They need no rule if they are read through a kubeconfig. */}}
  {{- $hasLocalMachines := not ($recovery.clusterAPI).kubeconfig }}
  {{- if and $isClusterRole $hasLocalMachines }}
- {apiGroups: [cluster.x-k8s.io], resources: [machines], verbs: [get, list]}
  {{- /* The wildcard is needed because each provider has its own resource, such as awsmachines. */}}
- {apiGroups: [infrastructure.cluster.x-k8s.io], resources: ["*"], verbs: [get, list]}
  {{- end }}
  {{- range $recovery.infrastructure }}
    {{- $isInNamespace := eq (.namespace | default "") $.namespace }}
    {{- if and $isInNamespace (not .kubeconfig) }}
- {apiGroups: [{{ .resource.group | default "" | quote }}], resources: [{{ quote .resource.resource }}], verbs: [get, list]}
    {{- end }}
  {{- end }}
{{- end }}
{{- end -}}
