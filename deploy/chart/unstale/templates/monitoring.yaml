{{- $name := include "unstale.fullname" . }}
{{- if .Values.podMonitor.enabled }}
{{- if (.Values.config.http).secureMetrics }}
{{- fail "podMonitor.enabled conflicts with config.http.secureMetrics, because the PodMonitor sends no bearer token; disable one of them" }}
{{- end }}
{{- if include "unstale.isPrivate" (dig "metricsAddress" ":7951" (.Values.config.http | default dict)) }}
{{- fail "podMonitor.enabled requires a config.http.metricsAddress that Prometheus can reach; unset it, or use a non-loopback address" }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ quote $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- merge (include "unstale.labels" . | fromYaml) .Values.podMonitor.labels | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "unstale.selectorLabels" . | nindent 6 }}
  podMetricsEndpoints:
  - port: metrics
    interval: 30s
{{- end }}
{{- if .Values.prometheusRule.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ quote $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- merge (include "unstale.labels" . | fromYaml) .Values.prometheusRule.labels | toYaml | nindent 4 }}
spec: {{- .Files.Get "files/alerts.yaml" | nindent 2 }}
{{- end }}
{{- if .Values.grafanaDashboard.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ print $name "-dashboard" | quote }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- merge (include "unstale.labels" . | fromYaml) .Values.grafanaDashboard.labels | toYaml | nindent 4 }}
data:
  unstale.json: {{ .Files.Get "files/dashboard.json" | toJson }}
{{- end }}
