{{- /*
After an uninstall, no pruner is left to remove the out-of-service taint, so a post-delete hook removes it.
The RBAC objects are hooks too, and are deleted when the Job succeeds. If it fails, they stay until someone deletes them.

The admission policies are gone by then, so the Job's token can patch any Node without restriction. The Job can run on a worker,
and root on that worker can read the token while the pod runs.
*/}}
{{- if kindIs "map" .Values.config.nodeRecovery }}
{{- $name := printf "%s-untaint" (include "unstale.fullname" .) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "unstale.labels" . | nindent 4 }}
  annotations: {helm.sh/hook: post-delete, helm.sh/hook-weight: "-1", "helm.sh/hook-delete-policy": "before-hook-creation,hook-succeeded"}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
  labels: {{- include "unstale.labels" . | nindent 4 }}
  annotations: {helm.sh/hook: post-delete, helm.sh/hook-weight: "-1", "helm.sh/hook-delete-policy": "before-hook-creation,hook-succeeded"}
rules:
- {apiGroups: [""], resources: [nodes], verbs: [get, list, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}
  labels: {{- include "unstale.labels" . | nindent 4 }}
  annotations: {helm.sh/hook: post-delete, helm.sh/hook-weight: "-1", "helm.sh/hook-delete-policy": "before-hook-creation,hook-succeeded"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace }}}]
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "unstale.labels" . | nindent 4 }}
  annotations: {helm.sh/hook: post-delete, "helm.sh/hook-delete-policy": "before-hook-creation,hook-succeeded"}
spec:
  backoffLimit: 3
  template:
    {{- /* Without the selector labels, which would make the pod an endpoint of the agents' Service. */}}
    {{- with .Values.commonLabels }}
    metadata:
      labels: {{- toYaml . | nindent 8 }}
    {{- end }}
    spec:
      serviceAccountName: {{ $name }}
      {{- include "unstale.hookPod" . | nindent 6 }}
        args: [untaint]
{{- end }}
