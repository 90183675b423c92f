{{/*
Root on a node can steal the token of the agent that runs there. RBAC (see ../_rbac_helpers.tpl) decides which requests that
token may send, and the policies in this folder restrict what its writes may contain. They do not restrict reads, or the creation of
Events and of reviews.

  nodes.yaml        tainting and deleting Nodes, for node recovery
  removals.yaml     creating and deleting Removals, which are the history of what the agents have removed
  sweepreport.yaml  writing the SweepReport, in which the agents report their health
  entries.yaml      removing entries from the status or the metadata of a target's objects
  objects.yaml      deleting a target's objects

A request must pass every validation of each policy that matches it. Each policy requires a token that names its node,
as that of a pod does. The variable callerNode holds that name, or is empty for any other token.

No policy depends on config.enforce or config.paused. Helm applies roles before policies, so this lets a policy be in effect
before a later upgrade grants the writes that it restricts. An upgrade that both adds and enforces a target leaves a short gap.
*/}}

{{/* unstale.policyHead renders a binding, and the start of its policy. Their .name follows that of the release. .root is the top-level context. */}}
{{- define "unstale.policyHead" -}}
{{- $name := printf "%s-%s" (include "unstale.fullname" .root) .name -}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ quote $name }}
  labels: {{- include "unstale.labels" .root | nindent 4 }}
spec:
  policyName: {{ quote $name }}
  validationActions: [Deny, Audit]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ quote $name }}
  labels: {{- include "unstale.labels" .root | nindent 4 }}
spec:
  failurePolicy: Fail
{{- end -}}

{{/*
unstale.agentPolicy continues unstale.policyHead up to the first variable, for the requests of agents with an .operation on a
.resource of a .group. The last two are YAML, so quote them if they come from the user.
*/}}
{{- define "unstale.agentPolicy" -}}
{{ include "unstale.policyHead" . }}
  matchConstraints:
    resourceRules:
    - {apiGroups: [{{ .group }}], apiVersions: ["*"], operations: [{{ .operation }}], resources: [{{ .resource }}]}
  matchConditions:
  - name: agents
    expression: request.userInfo.username in {{ include "unstale.agentUsers" .root }}
  variables:
  - name: callerNode
    expression: request.userInfo.?extra[?"authentication.kubernetes.io/node-name"][?0].orValue("")
{{- end -}}

{{- define "unstale.requireCallerNode" -}}
- expression: variables.callerNode != ""
  message: the token must be bound to a pod on a node
  reason: Forbidden
{{- end -}}

{{/* unstale.splitPath splits a field path into a JSON list. For example, status.groups[example.com/a] has three elements. */}}
{{- define "unstale.splitPath" -}}
{{- $elements := list -}}
{{- range regexFindAll "\\[[^\\]]+\\]|[^.\\[\\]]+" . -1 }}{{ $elements = append $elements (. | trimPrefix "[" | trimSuffix "]") }}{{ end -}}
{{- $elements | toJson -}}
{{- end -}}

{{/*
unstale.cel.fieldOrDefault returns a CEL expression for the field at .path in the variable .of, or .default if the field is
unset. An example is dyn(object[?"status"][?"nodes"].orValue([])). Without dyn, the field would get the type of the default, and CEL
would charge each lookup in a map as a search of a list, which exceeds the API server's cost limit at 1,000 keys.
*/}}
{{- define "unstale.cel.fieldOrDefault" -}}
dyn({{ .of }}{{ range .path }}[?{{ toJson . }}]{{ end }}{{ if .path }}.orValue({{ .default }}){{ end }})
{{- end -}}

{{/*
unstale.cel.indexVariables takes the .name of a variable that holds a list, and declares the variables NAMEIndex1 and NAMEIndex2.
These maps together have the .key of each item v. Searching a list for each of its items takes quadratic time, which is too slow
for thousands of nodes. The CEL of Kubernetes 1.30 has no macro that builds a map, so this joins the keys into the query of a URL,
and parses that. It takes two halves, because Go limits a query to 10,000 keys, and CEL the cost of each expression. The final
"&" ensures that there is one after the middle.
*/}}
{{- define "unstale.cel.indexVariables" -}}
{{- $keys := print "variables." .name "Keys" -}}
- name: {{ .name }}Keys
  expression: >-
    (variables.{{ .name }}.map(v, {{ .key }}) + [""]).join("&")
- name: {{ .name }}Middle
  expression: {{ $keys }}.indexOf("&", {{ $keys }}.size() / 2)
- name: {{ .name }}Index1
  expression: url("/?" + {{ $keys }}.substring(0, variables.{{ .name }}Middle)).getQuery()
- name: {{ .name }}Index2
  expression: url("/?" + {{ $keys }}.substring(variables.{{ .name }}Middle)).getQuery()
{{- end -}}

{{/*
unstale.cel.indexKey takes the nodeFields of a list's targets, and returns a CEL expression for their text in the item v. It is
hexadecimal and never empty, as a URL needs it. An agent removes all items with the same key, or none of them.
*/}}
{{- define "unstale.cel.indexKey" -}}
{{- $values := list -}}
{{- range uniq . -}}
{{- $path := include "unstale.splitPath" . | fromJsonArray -}}
{{- $values = append $values (include "unstale.cel.fieldOrDefault" (dict "of" "v" "path" $path "default" `""`)) -}}
{{- end -}}
"{{ repeat (len $values) "%x-" }}".format([{{ join ", " $values }}])
{{- end -}}

{{/*
unstale.cel.selectsEntry takes a .target and one of its paths in the metadata as .path. It returns a CEL expression that
is true if the target may remove v, which is a finalizer or the key of a label or annotation. A pattern never selects a
name that belongs to Kubernetes, which is one that the regular expression .reservedNames matches.
*/}}
{{- define "unstale.cel.selectsEntry" -}}
{{- with .target.namespace -}}
oldObject.metadata.?namespace.orValue("") == {{ toJson . }} &&
{{ end -}}
{{- with .target.names -}}
oldObject.metadata.name in {{ toJson . }} &&
{{ end -}}
{{- if .path.keys -}}
v in {{ toJson .path.keys }}
{{- else if .path.pattern -}}
v.matches({{ .path.pattern | toJson | replace "'" "\\u0027" }}) &&
!v.matches({{ toJson .reservedNames }})
{{- else -}}
false{{/* the target is invalid, which validate-job.yaml explains */}}
{{- end -}}
{{- end -}}

{{/*
unstale.cel.selectsObject takes an object target, and returns a CEL expression that is true if oldObject is in the
target's namespace and matches its label selector. The syntax is that of k8s.io/apimachinery/pkg/labels. For the
operators < and >, the expression requires only that the label exists. For example, the namespace ns and the selector "app=a,!b" yield:

  request.namespace == "ns" &&
  (oldObject.metadata.?labels[?"app"].hasValue() &&
    oldObject.metadata.?labels[?"app"].value() in ["a"]) &&
  !oldObject.metadata.?labels[?"b"].hasValue()
*/}}
{{- define "unstale.cel.selectsObject" -}}
{{- $requirements := regexFindAll `[^,(]+(\([^)]*\))?` (.labelSelector | default "" | trim) -1 -}}
{{- if .namespace -}}
request.namespace == {{ toJson .namespace }}
{{- else if not $requirements -}}
true
{{- end -}}
{{- range $i, $requirement := $requirements -}}
{{- $key := regexFind `[\w./-]+` $requirement -}}
{{- $rest := regexReplaceAll `\s` (regexReplaceAll `^[\s!]*[\w./-]+` $requirement "") "" -}}
{{- $operator := regexFind `^(notin|in|!=|==|=)` $rest -}}
{{- $values := $rest | trimPrefix $operator | trimAll "()" | splitList "," -}}
{{- if or $i $.namespace }} &&
{{ end -}}
{{- if $operator -}}
{{ if has $operator (list "notin" "!=") }}!{{ end }}(oldObject.metadata.?labels[?{{ toJson $key }}].hasValue() &&
  oldObject.metadata.?labels[?{{ toJson $key }}].value() in {{ toJson $values }})
{{- else -}}
{{ if contains "!" $requirement }}!{{ end }}oldObject.metadata.?labels[?{{ toJson $key }}].hasValue()
{{- end -}}
{{- end -}}
{{- end -}}
