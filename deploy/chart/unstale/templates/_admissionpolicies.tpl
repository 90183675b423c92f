{{/* The steps of a field's path, as a JSON object with a list: status.groups[example.com/a] has three. */}}
{{- define "unstale.steps" -}}
{{- $steps := list -}}
{{- range regexFindAll "\\[[^\\]]+\\]|[^.\\[\\]]+" . -1 }}{{ $steps = append $steps (. | trimPrefix "[" | trimSuffix "]") }}{{ end -}}
{{- dict "steps" $steps | toJson -}}
{{- end -}}

{{/* The value at a path, in CEL: of an object, its steps, and what stands for none. */}}
{{- define "unstale.at" -}}
{{- .of }}{{ range .steps }}[?{{ toJson . }}]{{ end }}.orValue({{ .none }})
{{- end -}}

{{/* The namespaces of all targets of a resource, as a JSON object with a list; an empty one when a target is in all of them. */}}
{{- define "unstale.limited" -}}
{{- dict "to" (ternary list (uniq .) (has "" .)) | toJson -}}
{{- end -}}

{{/*
The name of the node that an object is about, compared with that of the Node params, in CEL. A label holds 63 characters of it at most.
*/}}
{{- define "unstale.isOfNode" -}}
{{- $label := .label | default "" -}}
{{- if $label -}}
{{- $value := include "unstale.at" (dict "of" "oldObject" "steps" (list "metadata" "labels" $label) "none" "\"\"") -}}
({{ $value }} == params.metadata.name || {{ $value }}.size() == 63 && params.metadata.name.startsWith({{ $value }}))
{{- else if eq (.field | default "") "metadata.ownerReferences.Node" -}}
oldObject.metadata.?ownerReferences.orValue([]).exists(o, o.apiVersion == "v1" && o.kind == "Node" && o.name == params.metadata.name)
{{- else if .field -}}
{{ include "unstale.at" (dict "of" "oldObject" "steps" (include "unstale.steps" .field | fromJson).steps "none" "\"\"") }} == params.metadata.name
{{- else -}}
oldObject.metadata.name == params.metadata.name
{{- end -}}
{{- end -}}

{{/*
A ValidatingAdmissionPolicy for requests of the agents, with its binding. perNode evaluates it once for each Node, which is params: that is how the API server
knows who lives. Each of validations has an expression and a message. namespaces limits it to these; empty: all.
only is another condition, which spares the API server the rest where it does not hold.
*/}}
{{- define "unstale.policy" -}}
{{- $labels := include "unstale.labels" .root }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ .name }}
  labels: {{- $labels | nindent 4 }}
spec:
  {{- if .perNode }}
  {{- /* The Nodes are looked up before anybody asks whose request it is. While that fails, as in an API server's first moments, nobody else may be refused for it. */}}
  failurePolicy: Ignore
  paramKind: {apiVersion: v1, kind: Node}
  {{- else }}
  failurePolicy: Fail
  {{- end }}
  matchConstraints:
    resourceRules:
    - {apiGroups: [{{ .group | quote }}], apiVersions: ["*"], operations: [{{ .operation }}], resources: [{{ .resource | quote }}]}
    {{- with .namespaces }}
    namespaceSelector:
      matchExpressions: [{key: kubernetes.io/metadata.name, operator: In, values: {{ toJson . }}}]
    {{- end }}
  {{- if not .everybody }}
  matchConditions:
  - name: agents
    expression: {{ printf "request.userInfo.username in %s" (include "unstale.users" .root) | squote }}
  {{- with .only }}
  - name: only
    expression: {{ . | squote }}
  {{- end }}
  {{- end }}
  variables:
  # The name of the node in the token of a pod.
  - name: self
    expression: request.userInfo.?extra[?"authentication.kubernetes.io/node-name"][?0].orValue("")
  {{- range .variables }}
  - name: {{ .name }}
    expression: {{ .expression | squote }}
  {{- end }}
  validations:
  {{- range .validations }}
  - expression: {{ .expression | squote }}
    message: {{ .message | quote }}
    reason: Forbidden
  {{- end }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ .name }}
  labels: {{- $labels | nindent 4 }}
spec:
  policyName: {{ .name }}
  validationActions: [Deny, Audit]
  {{- if .perNode }}
  paramRef: {selector: {}, parameterNotFoundAction: Allow}
  {{- end }}
{{- end -}}
