{{- if eq .Values.kind "DaemonSet" }}
{{- $settings := include "unstale.settings" . | fromJson }}
{{- include "unstale.workload" (dict "root" . "settings" $settings "component" "agent") }}
{{- if .Values.windows.enabled }}
{{- include "unstale.workload" (dict "root" . "settings" $settings "component" "windows") }}
{{- end }}
{{- if $settings.recovery }}
{{- include "unstale.workload" (dict "root" . "settings" $settings "component" "pruner") }}
{{- end }}
{{- end }}
