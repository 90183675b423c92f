{{- /*
These policies restrict the targets that remove entries from objects, which are those under config.entries and in most presets.
An entry is a key of a map or an item of a list, at a path such as status.nodes or metadata.annotations. A resource has one policy
for its status and one for its metadata. Once a target is enforced, RBAC lets agents patch the status subresource, or the whole
object if the target's paths are in the metadata. RBAC also limits that to the target's namespace and names, if it has any.

Without the policies, a stolen token could write anything into that status. With a target in the metadata, it could rewrite the whole
object. For example, it could replace the image in kured's DaemonSet, and so run its own code on every node.

With them, the token cannot add or change an entry, change any other field, or touch an object that has the annotation
unstale.dev/keep=true. A policy cannot tell which entries are stale, so the token can still do the following:

- In a status, it can remove any or all of the entries at a target's path, including those of live nodes.
- In the metadata, it can remove the labels, annotations and finalizers that a target selects with its keys or its pattern.
- In a list, it can reorder the entries, or replace one that it may remove with a copy of another.
- It can rewrite metadata.managedFields.
- If the resource's schema does not fix the type of the path, it can replace a map with a list of its keys.

All targets of the resource count, whether or not they are enforced, except for those with reportOnly. In a status, all
their paths apply to every object that RBAC lets the token patch, even if a path's own target names another namespace.
*/}}
{{- if .Values.admissionPolicies.enabled }}
{{- $settings := include "unstale.settings" . | fromJson }}
{{- $reservedNames := .Files.Get "files/reserved-names.txt" | trim }}

{{- /*
Group the targets' paths by policy. In the metadata, each path also gets the selectors of its targets. With node recovery,
nodes.yaml decides how a Node may be patched, and ../validation.yaml refuses to enforce a target in the metadata of Nodes.
*/}}
{{- $policies := dict }}
{{- range $target := $settings.entries }}
{{- if not (and $settings.recovery (eq $target.group "") (eq $target.patchedResource "nodes")) }}
{{- $inStatus := hasSuffix "/status" $target.patchedResource }}
{{- $name := printf "entries-%s%s.%s" $target.resource.resource (ternary "" "-metadata" $inStatus) $target.group | trimSuffix "." }}
{{- $policy := index $policies $name | default (dict "group" $target.group "resource" $target.patchedResource "fields" dict) }}
{{- $_ := set $policies $name $policy }}
{{- if not $target.reportOnly }}
{{- range $path := $target.paths }}
{{- $field := index $policy.fields $path.path | default (dict "nodeFields" list "selectors" list) }}
{{- $_ := set $policy.fields $path.path $field }}
{{- $_ := set $field "nodeFields" (append $field.nodeFields ($path.nodeField | default "")) }}
{{- if not $inStatus }}
{{- $selector := include "unstale.cel.selectsEntry" (dict "target" $target "path" $path "reservedNames" $reservedNames) }}
{{- $_ := set $field "selectors" (append $field.selectors $selector) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- range $name, $policy := $policies }}
{{- $paths := keys $policy.fields | sortAlpha }}
{{- /*
$mayChange maps each parent on the way to a path, as a JSON list, to those of its fields that may change. For status.nodes, status
may change in the object, and nodes may change in the status. The API server itself updates managedFields, and raises the
generation of some resources, such as that of a Deployment whose annotations change.
*/}}
{{- $mayChange := dict `[]` (list "metadata") `["metadata"]` (list "managedFields" "generation") }}
{{- range $paths }}
{{- $elements := include "unstale.splitPath" . | fromJsonArray }}
{{- range $depth, $child := $elements }}
{{- $parent := slice $elements 0 $depth | toJson }}
{{- $_ := set $mayChange $parent (append (index $mayChange $parent | default list) $child | uniq) }}
{{- end }}
{{- end }}
{{- $parents := keys $mayChange | sortAlpha }}
{{ include "unstale.agentPolicy" (dict "root" $ "name" $name "operation" "UPDATE" "group" (quote $policy.group) "resource" (quote $policy.resource)) }}
  # The entries at each path, after and before the request.
  {{- range $i, $path := $paths }}
  {{- $elements := include "unstale.splitPath" $path | fromJsonArray }}
  - name: new{{ $i }}
    expression: >-
      {{ include "unstale.cel.fieldOrDefault" (dict "of" "object" "path" $elements "default" "[]") }}
  - name: old{{ $i }}
    expression: >-
      {{ include "unstale.cel.fieldOrDefault" (dict "of" "oldObject" "path" $elements "default" "[]") }}
  {{- $key := include "unstale.cel.indexKey" (index $policy.fields $path).nodeFields }}
  {{- include "unstale.cel.indexVariables" (dict "name" (print "new" $i) "key" $key) | nindent 2 }}
  {{- end }}
  # The object, its metadata, and every other parent of those paths.
  {{- range $i, $parent := $parents }}
  - name: newParent{{ $i }}
    expression: >-
      {{ include "unstale.cel.fieldOrDefault" (dict "of" "object" "path" (fromJsonArray $parent) "default" "{}") }}
  - name: oldParent{{ $i }}
    expression: >-
      {{ include "unstale.cel.fieldOrDefault" (dict "of" "oldObject" "path" (fromJsonArray $parent) "default" "{}") }}
  {{- end }}
  validations:
  {{- include "unstale.requireCallerNode" $ | nindent 2 }}
  - expression: oldObject.metadata.?annotations[?"unstale.dev/keep"].orValue("false").lowerAscii() == "false"
    message: the object is protected by the unstale.dev/keep annotation
    reason: Forbidden
  # A path or a parent can be null, because that is how Go encodes a nil list or map, and some CRDs keep it.
  # The index makes the check of a list linear: the new list must be the old one without the items of some nodes. The slow search
  # serves for a list that cannot be indexed.
  {{- range $i, $path := $paths }}
  {{- $key := include "unstale.cel.indexKey" (index $policy.fields $path).nodeFields }}
  {{- $old := print "variables.old" $i }}
  {{- $new := print "variables.new" $i }}
  - expression: >-
      {{ $new }} == null && {{ $old }} == null ||
      type({{ $new }}) == map &&
        {{ $new }}.all(k, k in {{ $old }} && {{ $new }}[k] == {{ $old }}[k]) ||
      type({{ $new }}) == list && {{ $new }}.size() <= {{ $old }}.size() && (
        {{ $old }}.filter(v,
          {{ $key }} in {{ $new }}Index1 ||
          {{ $key }} in {{ $new }}Index2) == {{ $new }} ||
        {{ $new }}.all(v, v in {{ $old }}))
    message: {{ printf "entries in %s may only be removed, not added or changed" $path | quote }}
    reason: Forbidden
  {{- with (index $policy.fields $path).selectors }}
  # Other writers share the metadata, so each entry must either remain or be selected by a target.
  - expression: >-
      {{ $old }}.all(v, v in {{ $new }} ||
        {{- join " ||\n" . | nindent 8 }})
    message: {{ printf "only entries that a target selects may be removed from %s" $path | quote }}
    reason: Forbidden
  {{- end }}
  {{- end }}
  {{- range $i, $parent := $parents }}
  {{- $old := print "variables.oldParent" $i }}
  {{- $new := print "variables.newParent" $i }}
  {{- $exempt := index $mayChange $parent | toJson }}
  - expression: >-
      {{ $new }} == null && {{ $old }} == null ||
      {{ $new }}.all(k, k in {{ $exempt }} ||
        k in {{ $old }} && {{ $new }}[k] == {{ $old }}[k]) &&
      {{ $old }}.all(k, k in {{ $exempt }} || k in {{ $new }})
    message: {{ printf "other fields in %s must not change" (fromJsonArray $parent | join "." | default "the object") | quote }}
    reason: Forbidden
  {{- end }}
{{- end }}
{{- end }}
