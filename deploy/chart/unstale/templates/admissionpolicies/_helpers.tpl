{{/* unstale.splitPath splits a field path into a JSON list. For example, status.groups[example.com/a] has three elements. */}}
{{- define "unstale.splitPath" -}}
{{- $elements := list -}}
{{- range regexFindAll "\\[[^\\]]+\\]|[^.\\[\\]]+" . -1 }}{{ $elements = append $elements (. | trimPrefix "[" | trimSuffix "]") }}{{ end -}}
{{- $elements | toJson -}}
{{- end -}}

{{/* unstale.cel.fieldOrDefault returns a CEL expression for the field at .path in .object, or .default if it is unset. */}}
{{- define "unstale.cel.fieldOrDefault" -}}
{{- if .path }}{{ .object }}{{ range .path }}[?{{ toJson . }}]{{ end }}.orValue({{ .default }}){{ else }}dyn({{ .object }}){{ end -}}
{{- end -}}

{{/*
unstale.cel.selectsEntry takes a .target and one of its paths in the metadata as .path. It returns a CEL expression that
is true if the target may remove v, which is a finalizer or the key of a label or annotation. A pattern never selects a
name that belongs to Kubernetes, which is one that the regular expression .reservedNames matches.
*/}}
{{- define "unstale.cel.selectsEntry" -}}
{{- with .target.namespace }}oldObject.metadata.?namespace.orValue("") == {{ toJson . }} && {{ end -}}
{{- with .target.names }}oldObject.metadata.name in {{ toJson . }} && {{ end -}}
{{- if .path.keys -}}
v in {{ toJson .path.keys }}
{{- else if .path.pattern -}}
v.matches({{ .path.pattern | toJson | replace "'" "\\u0027" }}) && !v.matches({{ toJson .reservedNames }})
{{- else -}}
false{{/* the target is invalid, which validate-job.yaml explains */}}
{{- end -}}
{{- end -}}

{{/*
unstale.cel.selectsObject takes an object target, and returns a CEL expression that is true if oldObject is in the
target's namespace and matches its label selector. The syntax is that of k8s.io/apimachinery/pkg/labels. For the
operators < and >, the expression requires only that the label exists.
*/}}
{{- define "unstale.cel.selectsObject" -}}
{{- $terms := list -}}
{{- with .namespace }}{{ $terms = append $terms (printf "request.namespace == %s" (toJson .)) }}{{ end -}}
{{- range regexFindAll `[^,(]+(\([^)]*\))?` (.labelSelector | default "" | trim) -1 -}}
{{- $key := regexFind `[\w./-]+` . -}}
{{- $label := printf "oldObject.metadata.?labels[?%s]" (toJson $key) -}}
{{- $rest := regexReplaceAll `\s` (regexReplaceAll `^[\s!]*[\w./-]+` . "") "" -}}
{{- $operator := regexFind `^(notin|in|!=|==|=)` $rest -}}
{{- $values := $rest | trimPrefix $operator | trimAll "()" | splitList "," -}}
{{- if not $operator -}}
{{- $terms = append $terms (printf "%s%s.hasValue()" (ternary "!" "" (contains "!" .)) $label) -}}
{{- else -}}
{{- $terms = append $terms (printf "%[1]s(%[2]s.hasValue() && %[2]s.value() in %[3]s)" (ternary "!" "" (has $operator (list "notin" "!="))) $label (toJson $values)) -}}
{{- end -}}
{{- end -}}
{{- join " && " $terms | default "true" -}}
{{- end -}}

{{/*
unstale.admissionPolicy renders a ValidatingAdmissionPolicy and its binding. Arguments:

  root                        the top-level context
  name                        the name of both objects
  group, resource, operation  the requests to match
  object                      if set, match only the object of this name, but the requests of all users, not only the agents
  variables                   a list of {name, expression}
  validations                 a list of {expression, message}
*/}}
{{- define "unstale.admissionPolicy" -}}
{{- $labels := include "unstale.labels" .root }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ .name }}
  labels: {{- $labels | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - {apiGroups: [{{ .group | quote }}], apiVersions: ["*"], operations: [{{ .operation }}], resources: [{{ .resource | quote }}]{{ with .object }}, resourceNames: [{{ quote . }}]{{ end }}}
  {{- if not .object }}
  matchConditions:
  - name: agents
    expression: {{ printf "request.userInfo.username in %s" (include "unstale.agentUsers" .root) | squote }}
  {{- end }}
  variables:
  # The node name claim of a pod-bound token, or empty.
  - name: callerNode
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
{{- end -}}
