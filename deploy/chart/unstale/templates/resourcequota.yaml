{{- $class := include "unstale.priorityClassName" . }}
{{- if hasPrefix "system-" $class }}
# GKE admits pods of a system priority class only in a namespace that has a quota for that class. This one sets no limit.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: {{ include "unstale.fullname" . | quote }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "unstale.labels" . | nindent 4 }}
spec:
  scopeSelector:
    matchExpressions: [{scopeName: PriorityClass, operator: In, values: [{{ quote $class }}]}]
{{- end }}
