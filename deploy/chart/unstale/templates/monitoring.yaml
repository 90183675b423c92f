{{- $name := include "unstale.fullname" . }}
{{- if .Values.podMonitor.enabled }}
{{- if (.Values.config.http).secureMetrics }}{{ fail "podMonitor.enabled: a PodMonitor of the chart sends no token, which config.http.secureMetrics asks for; turn one of them off" }}{{ end }}
{{- if regexMatch "^(127\\.|localhost:|\\[::1\\]|$)" (dig "metricsAddress" ":9811" (.Values.config.http | default dict)) }}{{ fail "podMonitor.enabled: Prometheus cannot reach config.http.metricsAddress; leave it out, or name an address of the node's network" }}{{ end }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- merge (include "unstale.labels" . | fromYaml) .Values.podMonitor.labels | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "unstale.selector" . | nindent 6 }}
  podMetricsEndpoints:
  - port: metrics
    interval: {{ .Values.podMonitor.interval }}
{{- end }}
{{- if .Values.prometheusRule.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- merge (include "unstale.labels" . | fromYaml) .Values.prometheusRule.labels | toYaml | nindent 4 }}
spec: {{- .Files.Get "files/alerts.yaml" | nindent 2 }}
{{- end }}
{{- if .Values.grafanaDashboard.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  namespace: {{ .Release.Namespace }}
  labels: {{- merge (include "unstale.labels" . | fromYaml) .Values.grafanaDashboard.labels | toYaml | nindent 4 }}
data:
  unstale.json: {{ .Files.Get "files/dashboard.json" | toJson }}
{{- end }}
