{{- /*
These two policies restrict what node recovery may do to Nodes. It runs in the pruners, which are the agents on the nodes that
pruner.nodeLabels selects. The pruners have a ServiceAccount of their own, and node recovery gives the other agents no permission
to write to a Node. Once nodeRecovery is enforced, RBAC lets a pruner patch Nodes, and also delete them if prune.after is set.
pruner.nodeLabels must have keys that a kubelet cannot set, as it does by default, or root on a worker can get a pruner's token.

Without these policies, a pruner's stolen token could cordon, relabel, taint or delete every Node, and so stop the whole cluster.

With them, the token can still do the following:

- It can add the taint node.kubernetes.io/out-of-service=unstale to a Node that is opted in and whose Ready condition is Unknown,
  provided that taint.after is set. That includes control plane Nodes. If taint.nodeSelector is set, it replaces the opt-in
  label for the taint, and an empty selector matches every Node.
- On any Node that has that taint, it can remove the taint or change its effect.
- It can delete a Node that has the opt-in label and whose Ready condition is Unknown, unless that is a control plane or etcd Node.
- It can rewrite metadata.managedFields and metadata.generateName of any Node.

It cannot add the taint to its own Node or to one with the annotation unstale.dev/keep=true, and cannot delete those or opt a Node in.
The policies do not check how long a Node has been Unknown, whether its machine is gone, or how many Nodes are affected.
If the preset kubernetes is enforced, any agent's token can also delete the Leases of Nodes (see objects.yaml), which can make them Unknown.
*/}}
{{- $settings := include "unstale.settings" . | fromJson }}
{{- if and .Values.admissionPolicies.enabled $settings.recovery }}
{{- $taint := $settings.config.nodeRecovery.taint | default dict }}
{{- $optInLabel := $settings.config.nodeRecovery.label | default "unstale.dev/removable" }}

{{ include "unstale.agentPolicy" (dict "root" . "name" "node-taint" "operation" "UPDATE" "group" (quote "") "resource" "nodes") }}
  - name: labels
    expression: oldObject.metadata.?labels.orValue({})
  - name: readyUnknown
    expression: oldObject.?status.?conditions.orValue([]).exists(c, c.type == "Ready" && c.status == "Unknown")
  - name: newOwnTaints
    expression: >-
      object.spec.?taints.orValue([]).filter(t,
        t.key == "node.kubernetes.io/out-of-service" && t.?value.orValue("") == "unstale")
  - name: newOtherTaints
    expression: >-
      object.spec.?taints.orValue([]).filter(t,
        !(t.key == "node.kubernetes.io/out-of-service" && t.?value.orValue("") == "unstale"))
  - name: oldOwnTaints
    expression: >-
      oldObject.spec.?taints.orValue([]).filter(t,
        t.key == "node.kubernetes.io/out-of-service" && t.?value.orValue("") == "unstale")
  - name: oldOtherTaints
    expression: >-
      oldObject.spec.?taints.orValue([]).filter(t,
        !(t.key == "node.kubernetes.io/out-of-service" && t.?value.orValue("") == "unstale"))
  validations:
  {{- include "unstale.requireCallerNode" $ | nindent 2 }}
  {{- range list "labels" "annotations" "finalizers" "ownerReferences" }}
  - expression: object.metadata.?{{ . }} == oldObject.metadata.?{{ . }}
    message: metadata.{{ . }} of a Node must not change
    reason: Forbidden
  {{- end }}
  - expression: >-
      dyn(object.spec).all(k, k == "taints" || k in dyn(oldObject.spec) && dyn(object.spec)[k] == dyn(oldObject.spec)[k]) &&
      dyn(oldObject.spec).all(k, k == "taints" || k in dyn(object.spec))
    message: only taints may change in a Node's spec
    reason: Forbidden
  - expression: variables.oldOtherTaints == variables.newOtherTaints
    message: only the taint node.kubernetes.io/out-of-service=unstale may change
    reason: Forbidden
  {{- if $taint.after }}
  # The remaining validations restrict only the adding of the taint: their first line passes every other request.
  - expression: >-
      variables.newOwnTaints.size() <= variables.oldOwnTaints.size() ||
      variables.readyUnknown && variables.callerNode != oldObject.metadata.name
    message: cannot taint the pruner's own Node, or a Node whose Ready condition is not Unknown
    reason: Forbidden
  - expression: >-
      variables.newOwnTaints.size() <= variables.oldOwnTaints.size() ||
      {{- /* For the taint, taint.nodeSelector replaces the opt-in label. An empty selector opts in every Node. */}}
      {{- if not (kindIs "map" $taint.nodeSelector) }}
      variables.labels[?{{ toJson $optInLabel }}].orValue("") == "true"
      {{- else }}
      {{- range $i, $key := keys $taint.nodeSelector | sortAlpha }}{{ if $i }} &&{{ end }}
      {{ toJson $key }} in variables.labels &&
      variables.labels[{{ toJson $key }}] == {{ index $taint.nodeSelector $key | default "" | toJson }}
      {{- else }}
      true
      {{- end }}
      {{- end }}
    message: the Node is not opted in
    reason: Forbidden
  - expression: >-
      variables.newOwnTaints.size() <= variables.oldOwnTaints.size() ||
      oldObject.metadata.?annotations[?"unstale.dev/keep"].orValue("false").lowerAscii() == "false"
    message: the object is protected by the unstale.dev/keep annotation
    reason: Forbidden
  {{- else }}
  - expression: variables.newOwnTaints.size() <= variables.oldOwnTaints.size()
    message: cannot add the taint, because config.nodeRecovery.taint is disabled
    reason: Forbidden
  {{- end }}

{{ include "unstale.agentPolicy" (dict "root" . "name" "node-delete" "operation" "DELETE" "group" (quote "") "resource" "nodes") }}
  - name: labels
    expression: oldObject.metadata.?labels.orValue({})
  - name: readyUnknown
    expression: oldObject.?status.?conditions.orValue([]).exists(c, c.type == "Ready" && c.status == "Unknown")
  validations:
  {{- include "unstale.requireCallerNode" $ | nindent 2 }}
  - expression: oldObject.metadata.?annotations[?"unstale.dev/keep"].orValue("false").lowerAscii() == "false"
    message: the object is protected by the unstale.dev/keep annotation
    reason: Forbidden
  - expression: >-
      variables.labels[?{{ toJson $optInLabel }}].orValue("") == "true"
    message: the Node is not opted in
    reason: Forbidden
  - expression: variables.readyUnknown
    message: cannot delete a Node whose Ready condition is not Unknown
    reason: Forbidden
  - expression: >-
      !["control-plane", "master", "controlplane", "etcd"].exists(r, "node-role.kubernetes.io/" + r in variables.labels) &&
      !("node.kubernetes.io/microk8s-controlplane" in variables.labels)
    message: cannot delete a control plane or etcd Node
    reason: Forbidden
  - expression: variables.callerNode != oldObject.metadata.name
    message: a pruner cannot delete its own Node
    reason: Forbidden
  - expression: >-
      request.?options.?preconditions.?uid.orValue("") == oldObject.metadata.uid &&
      request.?options.?preconditions.?resourceVersion.orValue("") == oldObject.metadata.resourceVersion
    message: a Node deletion requires UID and resourceVersion preconditions
    reason: Forbidden
{{- end }}
