{{- /*
A single agent without access to the host, which cleans up only API objects. validation.yaml rejects the settings that need an
agent on every node. As in daemonset.yaml, the pod template must not depend on config.enforce or config.paused.
*/}}
{{- if eq .Values.kind "Deployment" }}
{{- $name := include "unstale.fullname" . }}
{{- $settings := include "unstale.settings" . | fromJson }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ quote $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "unstale.labels" . | nindent 4 }}
    app.kubernetes.io/component: agent
spec:
  selector:
    matchLabels: {{- include "unstale.selectorLabels" . | nindent 6 }}
      app.kubernetes.io/component: agent
  replicas: 1
  # Recreate would wait forever for a pod on a dead node.
  strategy: {rollingUpdate: {maxSurge: 0, maxUnavailable: 1}}
  template:
    metadata:
      labels: {{- include "unstale.podLabels" . | nindent 8 }}
        app.kubernetes.io/component: agent
      annotations: {{- include "unstale.podAnnotations" . | nindent 8 }}
    spec:
      serviceAccountName: {{ quote $name }}
      {{- with include "unstale.priorityClassName" . }}
      priorityClassName: {{ quote . }}
      {{- end }}
      # The agent exits within 58 seconds, even if it cannot clear its entries.
      terminationGracePeriodSeconds: 60
      os: {name: linux}
      nodeSelector: {{- merge (dict "kubernetes.io/os" "linux") .Values.nodeSelector | toYaml | nindent 8 }}
      # If its node fails, the agent moves after one minute instead of five. The first matching toleration counts.
      tolerations:
      - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 60}
      - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 60}
      {{- /* A toleration without a key would let the scheduler pick a failed node, which looks the least loaded. */}}
      {{- range .Values.tolerations }}
      {{- if .key }}
      - {{ toJson . }}
      {{- end }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 6 }}
      {{- end }}
      {{- /* The agent runs as the image's user, because OpenShift rejects a user ID that it has not assigned. */}}
      {{- $securityContext := dict "runAsNonRoot" true "seccompProfile" (dict "type" "RuntimeDefault") }}
      securityContext: {{- mergeOverwrite $securityContext (deepCopy .Values.podSecurityContext) | toYaml | nindent 8 }}
      containers:
      - name: unstale
        image: {{ include "unstale.image" . | quote }}
        imagePullPolicy: {{ quote .Values.image.pullPolicy }}
        args: [agent, --config, /etc/unstale/unstale.yaml, --role, agent, --log-level, {{ .Values.logLevel | default "info" | quote }}]
        env: {{- include "unstale.env" . | nindent 8 }}
        ports:
        {{- $http := $settings.config.http }}
        - {name: metrics, containerPort: {{ regexFind "[0-9]+$" $http.metricsAddress | atoi }}, protocol: TCP}
        {{- /* The kubelet cannot reach the pod's loopback address, so it probes the metrics address, which has no /readyz. */}}
        {{- include "unstale.probes" (dict "address" $http.metricsAddress "https" $http.secureMetrics "readinessPath" "/healthz") | nindent 8 }}
        resources: {{- toYaml .Values.resources | nindent 10 }}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
        volumeMounts:
        - {name: config, mountPath: /etc/unstale, readOnly: true}
        {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 8 }}{{ end }}
      volumes:
      - name: config
        configMap: {name: {{ quote $name }}}
      {{- with .Values.extraVolumes }}{{ toYaml . | nindent 6 }}{{ end }}
{{- end }}
