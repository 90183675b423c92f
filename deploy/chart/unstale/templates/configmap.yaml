apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "unstale.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "unstale.labels" . | nindent 4 }}
data:
  unstale.yaml: | {{- include "unstale.config" . | nindent 4 }}
