{{- $config := include "unstale.config" . | fromYaml }}
{{- if ($config.gossip).service }}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "unstale.serviceName" . | quote }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "unstale.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Agents gossip over their Node's first address family, which need not be the first one of Services.
  ipFamilyPolicy: PreferDualStack
  # Agents must discover each other before they can become ready.
  publishNotReadyAddresses: true
  selector: {{- include "unstale.selectorLabels" . | nindent 4 }}
  ports:
  - {name: gossip, port: {{ $config.gossip.port | default 7947 | int }}, protocol: TCP}
{{- end }}
