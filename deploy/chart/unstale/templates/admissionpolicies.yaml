{{- /*
These policies restrict the agents beyond RBAC, to limit what a stolen token can do. All targets of a resource share its
policies, to which a target with reportOnly adds no right. Helm applies roles before policies, so the policies do not depend on
config.enforce or config.paused: they must be in effect before an upgrade grants the writes.
*/}}
{{- if .Values.admissionPolicies.enabled }}
{{- $settings := include "unstale.settings" . | fromJson }}
{{- $name := include "unstale.fullname" . }}
{{- $requireBoundToken := list (dict "expression" `variables.callerNode != ""` "message" "the token must be bound to a pod on a node") }}
{{- $requireNotKept := dict "expression" `oldObject.metadata.?annotations[?"unstale.dev/keep"].orValue("") != "true"` "message" "the object is protected by the unstale.dev/keep annotation" }}

{{- /* Entry targets. Group them by resource, keeping status and metadata apart. */}}
{{- $resources := dict }}
{{- range $target := $settings.entries }}
{{- /* Node recovery has its own policy for Nodes, and validation.yaml rejects such a target if it is enforced. */}}
{{- if not (and $settings.recovery (not .resource.group) (eq .patchedResource "nodes")) }}
{{- $inStatus := hasSuffix "/status" .patchedResource }}
{{- $id := printf "%s%s.%s" .resource.resource (ternary "" "-metadata" $inStatus) (.resource.group | default "") | trimSuffix "." }}
{{- $spec := index $resources $id | default (dict "group" (.resource.group | default "") "resource" .patchedResource "paths" dict) }}
{{- range ternary list .paths .reportOnly }}
{{- $field := index $spec.paths .path | default (dict "nodeField" (.nodeField | default "") "selectors" list) }}
{{- if not $inStatus }}
{{- $selector := include "unstale.cel.selectsEntry" (dict "target" $target "path" . "reservedNames" ($.Files.Get "files/reserved-names.txt" | trim)) }}
{{- $_ := set $field "selectors" (append $field.selectors $selector) }}
{{- end }}
{{- $_ := set $spec.paths .path $field }}
{{- end }}
{{- $_ := set $resources $id $spec }}
{{- end }}
{{- end }}
{{- range $id, $spec := $resources }}
{{- $variables := list }}
{{- $validations := append $requireBoundToken $requireNotKept }}
{{- /*
The fields that may change, by the path of their parent as JSON. The API server itself updates managedFields, and raises
the generation of some resources, such as that of a Deployment whose annotations change.
*/}}
{{- $mutable := dict `[]` (list "metadata") `["metadata"]` (list "managedFields" "generation") }}
{{- range $i, $pathText := keys $spec.paths | sortAlpha }}
{{- $field := index $spec.paths $pathText }}
{{- $path := include "unstale.splitPath" $pathText | fromJsonArray }}
{{- range $depth, $child := $path }}
{{- $parent := slice $path 0 $depth | toJson }}
{{- $_ := set $mutable $parent (append (index $mutable $parent | default list) $child | uniq) }}
{{- end }}
{{- range $version, $source := dict "old" "oldObject" "new" "object" }}
{{- $variables = append $variables (dict "name" (printf "%s%d" $version $i) "expression" (include "unstale.cel.fieldOrDefault" (dict "object" $source "path" $path "default" "[]"))) }}
{{- end }}
{{- $old := printf "variables.old%d" $i }}
{{- $new := printf "variables.new%d" $i }}
{{- $mapIsSubset := printf "type(%[2]s) == map && %[2]s.all(k, k in %[1]s && %[2]s[k] == %[1]s[k])" $old $new }}
{{- $listIsSubset := printf "%[2]s.all(v, v in %[1]s)" $old $new }}
{{- $selected := join " || " $field.selectors }}
{{- $onlySelected := printf "%s.all(v, v in %s || %s)" $old $new $selected }}
{{- if semverCompare ">=1.33.0-0" $.Capabilities.KubeVersion.Version }}
{{- /*
Searching a list for each of its items exceeds the CEL cost budget above about 1,000 items. Newer servers can index the
list by node name. That fails if a node appears twice, in which case || falls back to the search.
*/}}
{{- $nodeName := include "unstale.cel.fieldOrDefault" (dict "object" "v" "path" (include "unstale.splitPath" $field.nodeField | fromJsonArray) "default" `""`) }}
{{- range $version := list "old" "new" }}
{{- $variables = append $variables (dict "name" (printf "%s%dByNode" $version $i) "expression" (printf "variables.%s%d.transformMapEntry(i, v, {%s: v})" $version $i $nodeName)) }}
{{- end }}
{{- $listIsSubset = printf "%[2]sByNode.all(k, k in %[1]sByNode && %[2]sByNode[k] == %[1]sByNode[k]) || %[3]s" $old $new $listIsSubset }}
{{- if eq $pathText "metadata.finalizers" }}
{{- $onlySelected = printf "%s.all(v, v in %sByNode || %s) || %s" $old $new $selected $onlySelected }}
{{- end }}
{{- end }}
{{- $validations = append $validations (dict "expression" (printf "%[3]s || type(%[2]s) == list && %[2]s.size() <= %[1]s.size() && (%[4]s)" $old $new $mapIsSubset $listIsSubset) "message" (printf "entries in %s may only be removed, not added or changed" $pathText)) }}
{{- /* Other writers share the metadata. */}}
{{- if $field.selectors }}
{{- $validations = append $validations (dict "expression" $onlySelected "message" (printf "only entries that a target selects may be removed from %s" $pathText)) }}
{{- end }}
{{- end }}
{{- range $i, $parent := keys $mutable | sortAlpha }}
{{- $path := fromJsonArray $parent }}
{{- range $version, $source := dict "old" "oldObject" "new" "object" }}
{{- $variables = append $variables (dict "name" (printf "%sParent%d" $version $i) "expression" (include "unstale.cel.fieldOrDefault" (dict "object" $source "path" $path "default" "{}"))) }}
{{- end }}
{{- $unchanged := printf "%[2]s.all(k, k in %[3]s || k in %[1]s && %[2]s[k] == %[1]s[k]) && %[1]s.all(k, k in %[3]s || k in %[2]s)" (printf "variables.oldParent%d" $i) (printf "variables.newParent%d" $i) (index $mutable $parent | toJson) }}
{{- $validations = append $validations (dict "expression" $unchanged "message" (printf "other fields in %s must not change" (join "." $path | default "the object"))) }}
{{- end }}
{{- include "unstale.admissionPolicy" (dict "root" $ "name" (printf "%s-entries-%s" $name $id) "group" $spec.group "resource" $spec.resource "operation" "UPDATE" "variables" $variables "validations" $validations) }}
{{- end }}

{{- /* Object targets. */}}
{{- $resources = dict }}
{{- range $settings.objects }}
{{- $id := printf "%s.%s" .resource.resource (.resource.group | default "") | trimSuffix "." }}
{{- $spec := index $resources $id | default (dict "group" (.resource.group | default "") "resource" .resource.resource "selectors" list) }}
{{- if not .reportOnly }}{{ $_ := set $spec "selectors" (append $spec.selectors (include "unstale.cel.selectsObject" .) | uniq) }}{{ end }}
{{- $_ := set $resources $id $spec }}
{{- end }}
{{- range $id, $spec := $resources }}
{{- $validations := append $requireBoundToken $requireNotKept }}
{{- $validations = append $validations (dict "expression" `request.?options.?preconditions.?uid.orValue("") == oldObject.metadata.uid` "message" "a deletion requires a UID precondition") }}
{{- $validations = append $validations (dict "expression" `oldObject.metadata.?finalizers.orValue([]).size() == 0` "message" "cannot delete an object that has finalizers") }}
{{- $validations = append $validations (dict "expression" (join " || " $spec.selectors | default "false") "message" "the object does not match the namespace and label selector of any target") }}
{{- include "unstale.admissionPolicy" (dict "root" $ "name" (printf "%s-objects-%s" $name $id) "group" $spec.group "resource" $spec.resource "operation" "DELETE" "validations" $validations) }}
{{- end }}

{{- /*
The SweepReport. One agent reports on behalf of all, so any agent may write any node's entry. Only pruners may write
status.recovery. Other users may only delete status.recovery, which resets the recorded cluster size after a scale-down.
*/}}
{{- if $settings.report }}
{{- $isAgent := printf "request.userInfo.username in %s" (include "unstale.agentUsers" .) }}
{{- $statusVariables := list (dict "name" "oldStatus" "expression" "dyn(oldObject).?status.orValue({})") (dict "name" "newStatus" "expression" "dyn(object).?status.orValue({})") }}
{{- /* Iterating over the keys also guards fields that are added to the API later. */}}
{{- $onlyRemovesRecovery := `variables.newStatus.all(k, k != "recovery" && k in variables.oldStatus && variables.newStatus[k] == variables.oldStatus[k]) && variables.oldStatus.all(k, k == "recovery" || k in variables.newStatus)` }}
{{- $validations := list (dict "expression" (printf "%s || %s" $isAgent $onlyRemovesRecovery) "message" "only unstale's agents may write the SweepReport status; other users may only remove status.recovery") }}
{{- range $requireBoundToken }}{{ $validations = append $validations (dict "expression" (printf "!(%s) || %s" $isAgent .expression) "message" .message) }}{{ end }}
{{- $recoveryAllowed := printf "!(%s) || object.?status.?recovery == oldObject.?status.?recovery" $isAgent }}
{{- if $settings.recovery }}{{ $recoveryAllowed = printf "%s || request.userInfo.username == %s" $recoveryAllowed (include "unstale.prunerUser" . | toJson) }}{{ end }}
{{- $validations = append $validations (dict "expression" $recoveryAllowed "message" "only pruners may write status.recovery") }}
{{- include "unstale.admissionPolicy" (dict "root" . "name" (printf "%s-reports" $name) "group" "unstale.dev" "resource" "sweepreports/status" "operation" "UPDATE" "object" $settings.report "variables" $statusVariables "validations" $validations) }}

{{- /* The history. A Removal must name its true author and the size of its records, and must not be able to escape pruning. */}}
{{- $hasLabel := printf `.metadata.?labels[?"unstale.dev/report"].orValue("") == %s` (toJson $settings.report) }}
{{- $otherRelease := "the label unstale.dev/report must name the SweepReport of this release" }}
{{- $validations = append $requireBoundToken (dict "expression" (print "object" $hasLabel) "message" $otherRelease) }}
{{- $validations = append $validations (dict "expression" `object.?agent.orValue("") == variables.callerNode` "message" "agent must be the node of the token's pod") }}
{{- $validations = append $validations (dict "expression" `object.metadata.?annotations[?"unstale.dev/size"].orValue("") == string(object.?records.orValue("").size())` "message" "the annotation unstale.dev/size must be the length of records") }}
{{- $validations = append $validations (dict "expression" `object.metadata.?finalizers.orValue([]).size() == 0 && object.metadata.?ownerReferences.orValue([]).size() == 0` "message" "a Removal must have no finalizers or owners") }}
{{- /* Pruning counts only the records. The CRD limits the other fields, but not the metadata or the digits of a time. */}}
{{- $validations = append $validations (dict "expression" `bytes("%s %s".format([dyn(object.metadata), dyn(object).?time.orValue("")])).size() <= 4096` "message" "the metadata and the time of a Removal must not exceed 4 KiB") }}
{{- include "unstale.admissionPolicy" (dict "root" . "name" (printf "%s-removals-create" $name) "group" "unstale.dev" "resource" "removals" "operation" "CREATE" "validations" $validations) }}
{{- $validations = append $requireBoundToken (dict "expression" (print "oldObject" $hasLabel) "message" $otherRelease) }}
{{- include "unstale.admissionPolicy" (dict "root" . "name" (printf "%s-removals-delete" $name) "group" "unstale.dev" "resource" "removals" "operation" "DELETE" "validations" $validations) }}
{{- end }}

{{- /* Node recovery. */}}
{{- if $settings.recovery }}
{{- $recovery := $settings.config.nodeRecovery }}
{{- $label := $recovery.label | default "unstale.dev/removable" }}
{{- $variables := list (dict "name" "labels" "expression" "oldObject.metadata.?labels.orValue({})") }}
{{- $variables = append $variables (dict "name" "readyUnknown" "expression" `oldObject.?status.?conditions.orValue([]).exists(c, c.type == "Ready" && c.status == "Unknown")`) }}
{{- $isOwnTaint := `t.key == "node.kubernetes.io/out-of-service" && t.?value.orValue("") == "unstale"` }}
{{- range $version, $source := dict "old" "oldObject" "new" "object" }}
{{- $variables = append $variables (dict "name" (printf "%sOwnTaints" $version) "expression" (printf "%s.spec.?taints.orValue([]).filter(t, %s)" $source $isOwnTaint)) }}
{{- $variables = append $variables (dict "name" (printf "%sOtherTaints" $version) "expression" (printf "%s.spec.?taints.orValue([]).filter(t, !(%s))" $source $isOwnTaint)) }}
{{- end }}
{{- $optedIn := printf "variables.labels[?%s].orValue(\"\") == \"true\"" (toJson $label) }}
{{- $validations := $requireBoundToken }}
{{- range $field := list "labels" "annotations" "finalizers" "ownerReferences" }}
{{- $validations = append $validations (dict "expression" (printf "object.metadata.?%s == oldObject.metadata.?%s" $field $field) "message" (printf "metadata.%s of a Node must not change" $field)) }}
{{- end }}
{{- $validations = append $validations (dict "expression" `dyn(object.spec).all(k, k == "taints" || k in dyn(oldObject.spec) && dyn(object.spec)[k] == dyn(oldObject.spec)[k]) && dyn(oldObject.spec).all(k, k == "taints" || k in dyn(object.spec))` "message" "only taints may change in a Node's spec") }}
{{- $validations = append $validations (dict "expression" "variables.oldOtherTaints == variables.newOtherTaints" "message" "only the taint node.kubernetes.io/out-of-service=unstale may change") }}
{{- $addsNoTaint := "variables.newOwnTaints.size() <= variables.oldOwnTaints.size()" }}
{{- if ($recovery.taint).after }}
{{- $selected := list }}
{{- $selector := ($recovery.taint).nodeSelector }}
{{- if kindIs "map" $selector }}
{{- range $key, $value := $selector }}{{ $selected = append $selected (printf "%[1]s in variables.labels && variables.labels[%[1]s] == %[2]s" (toJson $key) (toJson ($value | default ""))) }}{{ end }}
{{- else }}
{{- $selected = list $optedIn }}
{{- end }}
{{- $validations = append $validations (dict "expression" (printf "%s || variables.readyUnknown && variables.callerNode != oldObject.metadata.name" $addsNoTaint) "message" "cannot taint the pruner's own Node, or a Node whose Ready condition is not Unknown") }}
{{- $validations = append $validations (dict "expression" (join " && " $selected | default "true" | printf "%s || %s" $addsNoTaint) "message" "the Node is not opted in") }}
{{- $validations = append $validations (dict "expression" (printf "%s || %s" $addsNoTaint $requireNotKept.expression) "message" $requireNotKept.message) }}
{{- else }}
{{- $validations = append $validations (dict "expression" $addsNoTaint "message" "cannot add the taint, because config.nodeRecovery.taint is disabled") }}
{{- end }}
{{- include "unstale.admissionPolicy" (dict "root" $ "name" (printf "%s-node-taint" $name) "group" "" "resource" "nodes" "operation" "UPDATE" "variables" $variables "validations" $validations) }}
{{- $validations = append $requireBoundToken $requireNotKept }}
{{- $validations = append $validations (dict "expression" $optedIn "message" "the Node is not opted in") }}
{{- $validations = append $validations (dict "expression" "variables.readyUnknown" "message" "cannot delete a Node whose Ready condition is not Unknown") }}
{{- $validations = append $validations (dict "expression" `!["control-plane", "master", "controlplane", "etcd"].exists(r, "node-role.kubernetes.io/" + r in variables.labels)` "message" "cannot delete a control plane or etcd Node") }}
{{- $validations = append $validations (dict "expression" "variables.callerNode != oldObject.metadata.name" "message" "a pruner cannot delete its own Node") }}
{{- $validations = append $validations (dict "expression" `request.?options.?preconditions.?uid.orValue("") == oldObject.metadata.uid && request.?options.?preconditions.?resourceVersion.orValue("") == oldObject.metadata.resourceVersion` "message" "a Node deletion requires UID and resourceVersion preconditions") }}
{{- /* A DELETE request has no new object, so drop the taint variables. */}}
{{- include "unstale.admissionPolicy" (dict "root" $ "name" (printf "%s-node-delete" $name) "group" "" "resource" "nodes" "operation" "DELETE" "variables" (slice $variables 0 2) "validations" $validations) }}
{{- end }}
{{- end }}
