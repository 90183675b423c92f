apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "unstale.fullname" . | quote }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "unstale.labels" . | nindent 4 }}
data:
  unstale.yaml: | {{- include "unstale.config" . | nindent 4 }}
