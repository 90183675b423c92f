{{- /*
This policy protects the status of the SweepReport, in which the agents report their health and their results. RBAC always lets
them patch it. The field status.recovery holds the state behind the limits of node recovery: the largest number of Nodes that a
pruner has seen, and the time of the last deletion.

Without this policy, a token that was stolen on any node could rewrite status.recovery, and so loosen those limits.

With it, only a pruner's token can change status.recovery. The token of any agent can still falsify the rest of the status,
including what it says about other nodes, because one agent reports on behalf of all.

Unlike the other policies, this one applies to all users. Those who are not agents may only remove status.recovery, which is how an
administrator resets the recorded number of Nodes after a scale-down.
*/}}
{{- $settings := include "unstale.settings" . | fromJson }}
{{- if and .Values.admissionPolicies.enabled $settings.report }}
{{- $agents := include "unstale.agentUsers" . }}
{{ include "unstale.policyHead" (dict "root" . "name" "reports") }}
  matchConstraints:
    resourceRules:
    - apiGroups: [unstale.dev]
      apiVersions: ["*"]
      operations: [UPDATE]
      resources: [sweepreports/status]
      resourceNames: [{{ quote $settings.report }}]
  variables:
  - name: callerNode
    expression: request.userInfo.?extra[?"authentication.kubernetes.io/node-name"][?0].orValue("")
  - name: oldStatus
    expression: dyn(oldObject).?status.orValue({})
  - name: newStatus
    expression: dyn(object).?status.orValue({})
  validations:
  # Iterating over the keys also guards the fields that are added to the API later.
  - expression: >-
      request.userInfo.username in {{ $agents }} ||
      variables.newStatus.all(k, k != "recovery" && k in variables.oldStatus && variables.newStatus[k] == variables.oldStatus[k]) &&
      variables.oldStatus.all(k, k == "recovery" || k in variables.newStatus)
    message: only unstale's agents may write the SweepReport status; other users may only remove status.recovery
    reason: Forbidden
  - expression: >-
      !(request.userInfo.username in {{ $agents }}) ||
      variables.callerNode != ""
    message: the token must be bound to a pod on a node
    reason: Forbidden
  - expression: >-
      !(request.userInfo.username in {{ $agents }}) ||
      object.?status.?recovery == oldObject.?status.?recovery
      {{- if $settings.recovery }} ||
      request.userInfo.username == {{ include "unstale.prunerUser" . | toJson }}
      {{- end }}
    message: only pruners may write status.recovery
    reason: Forbidden
{{- end }}
