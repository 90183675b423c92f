{{- if eq .Values.kind "Deployment" }}
{{- include "unstale.workload" (dict "root" . "settings" (include "unstale.settings" . | fromJson) "component" "agent") }}
{{- end }}
