{{- if eq .Values.kind "DaemonSet" }}
{{- $settings := include "unstale.settings" . | fromJson }}
{{- include "unstale.daemonset" (dict "root" . "settings" $settings "component" "agent") }}
{{- if .Values.windows.enabled }}
{{- include "unstale.daemonset" (dict "root" . "settings" $settings "component" "windows") }}
{{- end }}
{{- if $settings.recovery }}
{{- include "unstale.daemonset" (dict "root" . "settings" $settings "component" "pruner") }}
{{- end }}
{{- end }}
