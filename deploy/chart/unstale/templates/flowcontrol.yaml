{{- if .Values.flowControl.enabled }}
{{- $name := include "unstale.fullname" . }}
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: PriorityLevelConfiguration
metadata:
  name: {{ quote $name }}
  labels: {{- include "unstale.labels" . | nindent 4 }}
spec:
  type: Limited
  limited:
    # A small share, half of which other priority levels may borrow. Excess requests are queued.
    nominalConcurrencyShares: 10
    lendablePercent: 50
    limitResponse:
      type: Queue
      queuing: {queues: 16, handSize: 4, queueLengthLimit: 100}
---
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata:
  name: {{ quote $name }}
  labels: {{- include "unstale.labels" . | nindent 4 }}
spec:
  priorityLevelConfiguration: {name: {{ quote $name }}}
  # The lowest number wins. Built-in FlowSchemas match every ServiceAccount in kube-system: at 900, and for Leases at 100.
  matchingPrecedence: 90
  distinguisherMethod: {type: ByUser}
  rules:
  - subjects:
    - kind: ServiceAccount
      serviceAccount: {name: {{ quote $name }}, namespace: {{ quote .Release.Namespace }}}
    {{- if kindIs "map" .Values.config.nodeRecovery }}
    - kind: ServiceAccount
      serviceAccount: {name: {{ print $name "-pruner" | quote }}, namespace: {{ quote .Release.Namespace }}}
    {{- end }}
    resourceRules:
    - {verbs: ["*"], apiGroups: ["*"], resources: ["*"], clusterScope: true, namespaces: ["*"]}
    nonResourceRules: # API discovery
    - {verbs: ["*"], nonResourceURLs: ["*"]}
{{- end }}
