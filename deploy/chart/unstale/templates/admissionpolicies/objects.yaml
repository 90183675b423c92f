{{- /*
These policies restrict the targets that delete whole objects, which are those under config.objects and in some presets. There is
one policy for each resource. Once such a target is enforced, RBAC lets agents delete the objects of its resource, in the target's
namespace if it has one.

Without the policy, a stolen token could delete all of those objects, because RBAC knows nothing of label selectors.

With it, the token can still delete every object that matches the namespace and the label selector of a target, even if the object
belongs to a live node. It cannot delete an object that has finalizers or the annotation unstale.dev/keep=true. All targets of the
resource count, whether or not they are enforced, except for those with reportOnly.
*/}}
{{- if .Values.admissionPolicies.enabled }}
{{- $settings := include "unstale.settings" . | fromJson }}

{{- /* Group the targets by resource. */}}
{{- $policies := dict }}
{{- range $target := $settings.objects }}
{{- $name := printf "objects-%s.%s" $target.resource.resource $target.group | trimSuffix "." }}
{{- $policy := index $policies $name | default (dict "group" $target.group "resource" $target.resource.resource "selectors" list) }}
{{- if not $target.reportOnly }}
{{- $_ := set $policy "selectors" (append $policy.selectors (include "unstale.cel.selectsObject" $target) | uniq) }}
{{- end }}
{{- $_ := set $policies $name $policy }}
{{- end }}

{{- range $name, $policy := $policies }}
{{ include "unstale.agentPolicy" (dict "root" $ "name" $name "operation" "DELETE" "group" (quote $policy.group) "resource" (quote $policy.resource)) }}
  validations:
  {{- include "unstale.requireCallerNode" $ | nindent 2 }}
  - expression: oldObject.metadata.?annotations[?"unstale.dev/keep"].orValue("false").lowerAscii() == "false"
    message: the object is protected by the unstale.dev/keep annotation
    reason: Forbidden
  - expression: request.?options.?preconditions.?uid.orValue("") == oldObject.metadata.uid
    message: a deletion requires a UID precondition
    reason: Forbidden
  - expression: oldObject.metadata.?finalizers.orValue([]).size() == 0
    message: cannot delete an object that has finalizers
    reason: Forbidden
  - expression: >-
      {{- join " ||\n" $policy.selectors | default "false" | nindent 6 }}
    message: the object does not match the namespace and label selector of any target
    reason: Forbidden
{{- end }}
{{- end }}
