{{- $settings := include "unstale.settings" . | fromJson }}
{{- $name := include "unstale.fullname" . }}
{{- range include "unstale.versionWarnings" . | trim | splitList "\n" | compact }}
# {{ . }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "unstale.labels" . | nindent 4 }}
data:
  unstale.yaml: | {{- include "unstale.config" . | nindent 4 }}
