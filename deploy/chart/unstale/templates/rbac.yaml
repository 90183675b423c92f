{{- /*
There are three roles, whose rules are in _rbac_helpers.tpl:

  NAME          what every agent needs
  NAME-targets  what the targets and kernel tables need; agents may write to a target only while it is enforced
  NAME-pruner   what node recovery needs

Only the pruners get the last one. They have their own ServiceAccount, so that a token from another node cannot delete Nodes.
*/}}
{{- $settings := include "unstale.settings" . | fromJson }}
{{- $name := include "unstale.fullname" . }}
{{- $pruner := printf "%s-pruner" $name }}
{{- $accounts := ternary (list $name $pruner) (list $name) $settings.recovery }}
{{- range $accounts }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ quote . }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "unstale.labels" $ | nindent 4 }}
{{- end }}

{{- /* Each role is rendered for every namespace in which it has rules. The empty namespace stands for the ClusterRole. */}}
{{- $namespaces := list "" "kube-node-lease" ((($settings.config.gossip).service).namespace | default "") }}
{{- range concat $settings.entries $settings.objects (($settings.config.nodeRecovery).infrastructure | default list) }}
{{- $namespaces = append $namespaces (.namespace | default "") }}
{{- end }}
{{- range $namespaces | uniq | sortAlpha }}
{{- $args := dict "root" $ "settings" $settings "namespace" . }}
{{- include "unstale.role" (dict "root" $ "name" $name "namespace" . "accounts" $accounts "rules" (include "unstale.agentRules" $args)) }}
{{- include "unstale.role" (dict "root" $ "name" (print $name "-targets") "namespace" . "accounts" $accounts "rules" (include "unstale.targetRules" $args)) }}
{{- if $settings.recovery }}
{{- include "unstale.role" (dict "root" $ "name" $pruner "namespace" . "accounts" (list $pruner) "rules" (include "unstale.prunerRules" $args)) }}
{{- end }}
{{- end }}
