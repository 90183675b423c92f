{{- /*
Before Helm changes anything, the binary that will read the configuration validates it. The pod gets the file from its own
annotation, because the ConfigMap is not updated yet.
*/}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ print (include "unstale.fullname" .) "-validate" | quote }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "unstale.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    {{- /*
    This annotation makes the Helm CLI print the Job's errors, but it crashes Flux (https://github.com/fluxcd/helm-controller/issues/1562).
    A released CLI knows its commit, and a program that embeds Helm does not.
    */}}
    {{- if .Capabilities.HelmVersion.GitCommit }}
    helm.sh/hook-output-log-policy: hook-failed
    {{- end }}
    # Argo CD would wait for this Job before every sync, so a pod that cannot start would block an emergency stop.
    argocd.argoproj.io/hook: Skip
spec:
  backoffLimit: 0
  template:
    metadata:
      {{- /* Without the selector labels, which would make the pod an endpoint of the agents' Service. */}}
      labels: {{ merge dict (.Values.podLabels | default dict) (.Values.commonLabels | default dict) | toJson }}
      annotations:
        unstale.dev/config: | {{- include "unstale.config" . | nindent 10 }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      automountServiceAccountToken: false
      restartPolicy: Never
      nodeSelector: {{ merge (dict "kubernetes.io/os" "linux") .Values.nodeSelector | toJson }}
      {{- /* The image may run only on the agents' nodes. Their pod affinities are left out, because those could exclude every node. */}}
      {{- with (.Values.affinity).nodeAffinity }}
      affinity: {nodeAffinity: {{ toJson . }}}
      {{- end }}
      tolerations:
      {{- range .Values.pruner.nodeLabels }}
      - {key: {{ quote . }}, operator: Exists}
      {{- end }}
      {{- /* A toleration without a key would let the scheduler pick a failed node, which looks the least loaded. */}}
      {{- range .Values.tolerations }}
      {{- if .key }}
      - {{ toJson . }}
      {{- end }}
      {{- end }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 6 }}
      {{- end }}
      {{- /* The Job runs as the image's user, because OpenShift rejects a user ID that it has not assigned. */}}
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      volumes:
      - name: config
        downwardAPI:
          items: [{path: config, fieldRef: {fieldPath: "metadata.annotations['unstale.dev/config']"}}]
      containers:
      - name: unstale
        image: {{ include "unstale.image" . | quote }}
        imagePullPolicy: {{ quote .Values.image.pullPolicy }}
        resources: {{- toYaml .Values.resources | nindent 10 }}
        securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
        args: [validate, /values/config]
        volumeMounts: [{name: config, mountPath: /values, readOnly: true}]
