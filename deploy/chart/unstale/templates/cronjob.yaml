{{- if eq .Values.kind "CronJob" }}
{{- $settings := include "unstale.settings" . | fromJson }}
{{- $name := include "unstale.fullname" . }}
{{- /* Helm can parse a duration only by adding it to a date. */}}
{{- $start := mustToDate "2006-01-02" "2000-01-01" }}
{{- $longestGracePeriod := 0 }}
{{- range concat $settings.entries $settings.objects }}
{{- $end := mustDateModify (coalesce .gracePeriod $settings.config.gracePeriod "1m") $start }}
{{- $longestGracePeriod = max $longestGracePeriod (sub (unixEpoch $end) (unixEpoch $start)) }}
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "unstale.labels" . | nindent 4 }}
    app.kubernetes.io/component: cronjob
spec:
  schedule: {{ .Values.cronJob.schedule | quote }}
  suspend: {{ .Values.cronJob.suspend | default false }}
  concurrencyPolicy: Forbid
  successfulJobsHistoryLimit: {{ .Values.cronJob.historyLimit | int }}
  failedJobsHistoryLimit: {{ .Values.cronJob.historyLimit | int }}
  jobTemplate:
    metadata:
      labels: {{- include "unstale.labels" . | nindent 8 }}
        app.kubernetes.io/component: cronjob
    spec:
      # The next scheduled Job is the retry.
      backoffLimit: 0
      # A sweep waits for one grace period, and for up to two more if it restarts.
      activeDeadlineSeconds: {{ add 900 (mul 3 $longestGracePeriod) }}
      template:
        metadata:
          labels: {{- include "unstale.podLabels" . | nindent 12 }}
            app.kubernetes.io/component: cronjob
          {{- with .Values.podAnnotations }}
          annotations: {{- toYaml . | nindent 12 }}
          {{- end }}
        spec:
          serviceAccountName: {{ $name }}
          restartPolicy: Never
          {{- with include "unstale.priorityClassName" . }}
          priorityClassName: {{ . }}
          {{- end }}
          os: {name: linux}
          nodeSelector: {{- merge (dict "kubernetes.io/os" "linux") .Values.nodeSelector | toYaml | nindent 12 }}
          tolerations: {{ include "unstale.jobTolerations" . }}
          {{- with .Values.affinity }}
          affinity: {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- with .Values.imagePullSecrets }}
          imagePullSecrets: {{- toYaml . | nindent 10 }}
          {{- end }}
          {{- /* As in unstale.hookPod, the user is the image's. */}}
          {{- $securityContext := dict "runAsNonRoot" true "seccompProfile" (dict "type" "RuntimeDefault") }}
          securityContext: {{- mergeOverwrite $securityContext (deepCopy .Values.podSecurityContext) | toYaml | nindent 12 }}
          containers:
          - name: unstale
            image: {{ include "unstale.image" . }}
            imagePullPolicy: {{ .Values.image.pullPolicy }}
            args:
            # In Report mode, a sweep only prints its plan.
            - sweep
            - --yes
            - --undo-file=-
            - --hold-report={{ $name }}-cronjob
            - --batch-size={{ $settings.config.maxRemovals | default 50 | int | min 100 }}
            # A target with a long grace period is swept only if it is named.
            {{- range concat $settings.entries $settings.objects }}
            - {{ .name | quote }}
            {{- end }}
            - --config=/etc/unstale/unstale.yaml
            resources: {{- toYaml .Values.resources | nindent 14 }}
            securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
            volumeMounts:
            - {name: config, mountPath: /etc/unstale, readOnly: true}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
          volumes:
          - name: config
            configMap: {name: {{ $name }}}
          {{- with .Values.extraVolumes }}{{ toYaml . | nindent 10 }}{{ end }}
{{- end }}
