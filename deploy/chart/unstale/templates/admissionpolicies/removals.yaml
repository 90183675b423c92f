{{- /*
These two policies protect the history. It consists of Removals, in which agents save what they have removed, so that
"unstale undo" can restore it. Once anything other than a kernel table is enforced, RBAC lets agents create, list and delete
Removals, but never change one. Agents delete old Removals to limit the size of the history. While they are paused, they can only create them.

Without these policies, a stolen token could create a Removal in the name of another node, erase the history of another release,
or create Removals that the agents never delete, because they have a finalizer or hide their size.

With them, the token can still do the following:

- It can create any number of Removals for this release, as long as their field agent names the token's own node. It can forge
  the records in them, which an administrator who runs "unstale undo" is then asked to restore.
- It can delete every Removal of this release, whichever node created it.
- It can read the Removals of all releases.
*/}}
{{- $settings := include "unstale.settings" . | fromJson }}
{{- if and .Values.admissionPolicies.enabled $settings.report }}

{{ include "unstale.agentPolicy" (dict "root" . "name" "removals-create" "operation" "CREATE" "group" "unstale.dev" "resource" "removals") }}
  validations:
  {{- include "unstale.requireCallerNode" $ | nindent 2 }}
  - expression: >-
      object.metadata.?labels[?"unstale.dev/report"].orValue("") == {{ toJson $settings.report }}
    message: the label unstale.dev/report must name the SweepReport of this release
    reason: Forbidden
  - expression: object.?agent.orValue("") == variables.callerNode
    message: agent must be the node of the token's pod
    reason: Forbidden
  - expression: object.metadata.?annotations[?"unstale.dev/size"].orValue("") == string(object.?records.orValue("").size())
    message: the annotation unstale.dev/size must be the length of records
    reason: Forbidden
  - expression: object.metadata.?finalizers.orValue([]).size() == 0 && object.metadata.?ownerReferences.orValue([]).size() == 0
    message: a Removal must have no finalizers or owners
    reason: Forbidden
  # Only the records count toward the size of the history. The CRD limits the other fields, except for these two.
  - expression: bytes("%s %s".format([dyn(object.metadata), dyn(object).?time.orValue("")])).size() <= 4096
    message: the metadata and the time of a Removal must not exceed 4 KiB
    reason: Forbidden

{{ include "unstale.agentPolicy" (dict "root" . "name" "removals-delete" "operation" "DELETE" "group" "unstale.dev" "resource" "removals") }}
  validations:
  {{- include "unstale.requireCallerNode" $ | nindent 2 }}
  - expression: >-
      oldObject.metadata.?labels[?"unstale.dev/report"].orValue("") == {{ toJson $settings.report }}
    message: the label unstale.dev/report must name the SweepReport of this release
    reason: Forbidden
{{- end }}
