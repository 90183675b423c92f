{{- with (include "unstale.settings" . | fromJson).report }}
apiVersion: unstale.dev/v1alpha1
kind: SweepReport
metadata:
  name: {{ quote . }}
  labels: {{- include "unstale.labels" $ | nindent 4 }}
  annotations:
    unstale.dev/config: {{ printf "configmap:%s/%s" $.Release.Namespace (include "unstale.fullname" $) | quote }}
{{- end }}
