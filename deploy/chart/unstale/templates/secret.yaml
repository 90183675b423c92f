{{- $config := include "unstale.config" . | fromYaml }}
{{- if and ($config.gossip).keyFile (not .Values.gossip.existingSecret) }}
{{- /* The gossip key is the token that Kubernetes writes to this Secret. A random key would change with every rendering. */}}
{{- $secret := include "unstale.gossipSecretName" . }}
# This ServiceAccount has no permissions. It exists so that Kubernetes populates the Secret.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ quote $secret }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "unstale.labels" . | nindent 4 }}
automountServiceAccountToken: false
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ quote $secret }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "unstale.labels" . | nindent 4 }}
    # This makes the API server refuse the token as a login. With a date in the past, Kubernetes could delete the Secret.
    kubernetes.io/legacy-token-invalid-since: "9999-01-01"
  annotations: {kubernetes.io/service-account.name: {{ quote $secret }}}
type: kubernetes.io/service-account-token
{{- end }}
