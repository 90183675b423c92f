{{- /*
These policies restrict the agents beyond RBAC, to limit what a stolen token can do. Only enforced targets get policies,
because agents cannot write to the others. All targets of a resource share its policies.
*/}}
{{- if .Values.admissionPolicies.enabled }}
{{- $settings := include "unstale.settings" . | fromJson }}
{{- $name := include "unstale.fullname" . }}
{{- $requireBoundToken := list (dict "expression" `variables.callerNode != ""` "message" "the token must be bound to a pod on a node") }}
{{- $requireNotKept := dict "expression" `oldObject.metadata.?annotations[?"unstale.dev/keep"].orValue("") != "true"` "message" "the object is protected by the unstale.dev/keep annotation" }}
{{- $protectExistingNodes := include "unstale.protectExistingNodes" . }}
{{- $maxRemovals := $settings.config.maxRemovals | default 50 | int }}

{{- /* Entry targets. Group them by resource, keeping status and metadata apart. */}}
{{- $resources := dict }}
{{- range $settings.entries }}
{{- if eq .mode "Enforce" }}
{{- $inStatus := hasPrefix "status." (index .paths 0).path }}
{{- $id := printf "%s%s.%s" .resource.resource (ternary "" "-metadata" $inStatus) (.resource.group | default "") | trimSuffix "." }}
{{- $spec := index $resources $id | default (dict "resource" .resource "inStatus" $inStatus "namespaces" list "paths" dict) }}
{{- $_ := set $spec "namespaces" (append $spec.namespaces (.namespace | default "")) }}
{{- $target := . }}
{{- range .paths }}
{{- $field := index $spec.paths .path | default (dict "path" (include "unstale.splitPath" .path | fromJsonArray) "nodeField" (.nodeField | default "") "protectExisting" true "selectors" list) }}
{{- /* Entries tied to the agent may be removed while their Node exists, and the policy does not evaluate patterns. */}}
{{- if or $target.clearOnStop .pattern }}{{ $_ := set $field "protectExisting" false }}{{ end }}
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
{{- $parents := dict }}
{{- $existingNodeChecks := list }}
{{- range $i, $path := keys $spec.paths | sortAlpha }}
{{- $field := index $spec.paths $path }}
{{- $old := printf "variables.old%d" $i }}
{{- $new := printf "variables.new%d" $i }}
{{- range $version, $source := dict "old" "oldObject" "new" "object" }}
{{- $variables = append $variables (dict "name" (printf "%s%d" $version $i) "expression" (include "unstale.cel.fieldOrDefault" (dict "object" $source "path" $field.path "default" "[]"))) }}
{{- end }}
{{- /* A CEL expression for the node name of the entry v. */}}
{{- $nodeName := "v" }}
{{- if not (has $field.nodeField (list "" ".")) }}{{ $nodeName = include "unstale.cel.fieldOrDefault" (dict "object" "v" "path" (include "unstale.splitPath" $field.nodeField | fromJsonArray) "default" "\"\"") }}{{ end }}
{{- $mapIsSubset := printf "type(%s) == map && %s.all(k, k in %s && %s[k] == %s[k])" $new $new $old $new $old }}
{{- /* This check is quadratic, and exceeds the API server's CEL cost budget above about 1,000 items. */}}
{{- $listIsSubset := printf "type(%s) == list && %s.all(v, v in %s)" $new $new $old }}
{{- if semverCompare ">=1.33.0-0" $.Capabilities.KubeVersion.Version }}
{{- /*
Newer servers can index the list by node name. That fails if a node appears twice, in which case || falls back to
the quadratic check.
*/}}
{{- range $version := list "old" "new" }}
{{- $variables = append $variables (dict "name" (printf "%s%dByNode" $version $i) "expression" (printf "variables.%s%d.transformMapEntry(i, v, {%s: v})" $version $i $nodeName)) }}
{{- end }}
{{- $listIsSubset = printf "type(%s) == list && %sByNode.all(k, k in %sByNode && %sByNode[k] == %sByNode[k]) || %s" $new $new $old $new $old $listIsSubset }}
{{- end }}
{{- $validations = append $validations (dict "expression" (printf "%s || %s.size() <= %s.size() && (%s)" $mapIsSubset $new $old $listIsSubset) "message" (printf "entries in %s may only be removed, not added or changed" $path)) }}
{{- /*
Enforce maxRemovals by counting nodes, not entries. A node may have several entries, and replacing entries with
copies of another one would leave the length unchanged.
*/}}
{{- range $version := list "old" "new" }}
{{- $source := printf "variables.%s%d" $version $i }}
{{- $key := "k" }}
{{- if $field.nodeField }}{{ $key = printf "[%s[k]].map(v, %s)[0]" $source $nodeName }}{{ end }}
{{- $variables = append $variables (dict "name" (printf "%s%dNames" $version $i) "expression" (printf "type(%s) == list ? %s.map(v, %s) : %s.map(k, %s)" $source $source $nodeName $source $key)) }}
{{- end }}
{{- $entriesWithinLimit := printf "%s.size() - %s.size() <= %d" $old $new $maxRemovals }}
{{- $nodesWithinLimit := "" }}
{{- $listWithinLimit := "" }}
{{- if semverCompare ">=1.33.0-0" $.Capabilities.KubeVersion.Version }}
{{- $nodesWithinLimit = printf "%sNames.transformList(i, n, !(n in %sNames) && %sNames.indexOf(n) == i, n).size() <= %d" $old $new $old $maxRemovals }}
{{- $listWithinLimit = printf "%sByNode.size() - %sByNode.size() <= %d || %s" $old $new $maxRemovals $nodesWithinLimit }}
{{- else }}
{{- /* Older servers cannot deduplicate a list. Weighting each of a node's k entries by 1/k counts the node once; the 0.5 absorbs rounding. */}}
{{- $variables = append $variables (dict "name" (printf "removed%d" $i) "expression" (printf "%sNames.filter(n, !(n in %sNames))" $old $new)) }}
{{- $nodesWithinLimit = printf "%[1]s.size() <= %[2]d || %[1]s.map(n, 1.0 / double(%[1]s.filter(m, m == n).size())).sum() < %[2]d.5" (printf "variables.removed%d" $i) $maxRemovals }}
{{- $listWithinLimit = $nodesWithinLimit }}
{{- end }}
{{- $validations = append $validations (dict "expression" (printf "type(%s) == list ? (%s) : (%s || %s)" $old $listWithinLimit $entriesWithinLimit $nodesWithinLimit) "message" (printf "cannot remove more than %d nodes from %s in one request" $maxRemovals $path)) }}
{{- /* Other writers share the metadata, so only the entries that a target selects may be removed. */}}
{{- with $field.selectors }}
{{- $selected := join " || " . }}
{{- $onlySelected := printf "%s.all(v, v in %s || %s)" $old $new $selected }}
{{- if and (eq $path "metadata.finalizers") (semverCompare ">=1.33.0-0" $.Capabilities.KubeVersion.Version) }}
{{- $onlySelected = printf "%s.all(v, v in %sByNode || %s) || %s" $old $new $selected $onlySelected }}
{{- end }}
{{- $validations = append $validations (dict "expression" $onlySelected "message" (printf "only entries that a target selects may be removed from %s" $path)) }}
{{- end }}
{{- if not $field.protectExisting }}
{{- else if $field.nodeField }}
{{- /* The check scans all entries for each Node, which takes a second for 1,000 entries. It is skipped above 500. */}}
{{- $containsNode := dict }}
{{- range $version := list $old $new }}
{{- $_ := set $containsNode $version (printf "(type(%s) == list ? %s.exists(v, %s == params.metadata.name) : %s.exists(k, [%s[k]].exists(v, %s == params.metadata.name)))" $version $version $nodeName $version $version $nodeName) }}
{{- end }}
{{- $existingNodeChecks = append $existingNodeChecks (printf "%s.size() > 500 || %s || !%s" $old (index $containsNode $new) (index $containsNode $old)) }}
{{- else }}
{{- $existingNodeChecks = append $existingNodeChecks (printf "!(params.metadata.name in %s) || params.metadata.name in %s" $old $new) }}
{{- end }}
{{- /* Record the parents of the path. Their other fields must not change. */}}
{{- range $depth := until (len $field.path) }}
{{- if $depth }}
{{- $parentPath := slice $field.path 0 $depth }}
{{- $parentKey := $parentPath | toJson }}
{{- $parent := index $parents $parentKey | default (dict "path" $parentPath "children" list) }}
{{- $_ := set $parent "children" (append $parent.children (index $field.path $depth) | uniq) }}
{{- $_ := set $parents $parentKey $parent }}
{{- end }}
{{- end }}
{{- end }}
{{- range $i, $parentKey := keys $parents | sortAlpha }}
{{- $parent := index $parents $parentKey }}
{{- $variables = append $variables (dict "name" (printf "oldParent%d" $i) "expression" (include "unstale.cel.fieldOrDefault" (dict "object" "oldObject" "path" $parent.path "default" "{}"))) }}
{{- $variables = append $variables (dict "name" (printf "newParent%d" $i) "expression" (include "unstale.cel.fieldOrDefault" (dict "object" "object" "path" $parent.path "default" "{}"))) }}
{{- $oldParent := printf "variables.oldParent%d" $i }}
{{- $newParent := printf "variables.newParent%d" $i }}
{{- $children := ternary (append $parent.children "managedFields") $parent.children (eq (index $parent.path 0) "metadata") | toJson }}
{{- $validations = append $validations (dict "expression" (printf "%s.all(k, k in %s || k in %s && %s[k] == %s[k]) && %s.all(k, k in %s || k in %s)" $newParent $children $oldParent $newParent $oldParent $oldParent $children $newParent) "message" (printf "other fields in %s must not change" (join "." $parent.path))) }}
{{- end }}
{{- $args := dict "root" $ "group" ($spec.resource.group | default "") "resource" (printf "%s%s" $spec.resource.resource (ternary "/status" "" $spec.inStatus)) "operation" "UPDATE" "variables" $variables }}
{{- if not $spec.inStatus }}
{{- $validations = append $validations (dict "expression" "dyn(object).all(k, k == \"metadata\" || k in dyn(oldObject) && dyn(object)[k] == dyn(oldObject)[k]) && dyn(oldObject).all(k, k in dyn(object))" "message" "only metadata may change") }}
{{- end }}
{{- include "unstale.admissionPolicy" (merge (dict "name" (printf "%s-entries-%s" $name $id) "validations" $validations) $args) }}
{{- if and $existingNodeChecks $protectExistingNodes }}
{{- $expression := printf "(%s)" (join ") && (" $existingNodeChecks) }}
{{- include "unstale.admissionPolicy" (merge (dict "name" (printf "%s-live-entries-%s" $name $id) "perNode" true "namespaces" (include "unstale.policyNamespaces" $spec.namespaces | fromJsonArray) "validations" (list (dict "expression" $expression "message" "cannot remove the entry of an existing Node"))) $args) }}
{{- end }}
{{- end }}

{{- /* Object targets. */}}
{{- $resources = dict }}
{{- range $settings.objects }}
{{- if eq .mode "Enforce" }}
{{- $id := printf "%s.%s" .resource.resource (.resource.group | default "") | trimSuffix "." }}
{{- $spec := index $resources $id | default (dict "resource" .resource "namespaces" list "nodeMatchers" list "selectors" list "protectExisting" true) }}
{{- $_ := set $spec "namespaces" (append $spec.namespaces (.namespace | default "")) }}
{{- if .nodeName.pattern }}{{ $_ := set $spec "protectExisting" false }}{{ end }}
{{- $_ := set $spec "selectors" (append $spec.selectors (include "unstale.cel.selectsObject" .) | uniq) }}
{{- $_ := set $spec "nodeMatchers" (append $spec.nodeMatchers (include "unstale.cel.belongsToNode" .nodeName) | uniq) }}
{{- $_ := set $resources $id $spec }}
{{- end }}
{{- end }}
{{- range $id, $spec := $resources }}
{{- $args := dict "root" $ "group" ($spec.resource.group | default "") "resource" $spec.resource.resource "operation" "DELETE" }}
{{- $validations := append $requireBoundToken $requireNotKept }}
{{- $validations = append $validations (dict "expression" `request.?options.?preconditions.?uid.orValue("") == oldObject.metadata.uid` "message" "a deletion requires a UID precondition") }}
{{- $validations = append $validations (dict "expression" `oldObject.metadata.?finalizers.orValue([]).size() == 0` "message" "cannot delete an object that has finalizers") }}
{{- if not (has "true" $spec.selectors) }}
{{- $validations = append $validations (dict "expression" (join " || " $spec.selectors) "message" "the object does not match the namespace and label selector of any target") }}
{{- end }}
{{- include "unstale.admissionPolicy" (merge (dict "name" (printf "%s-objects-%s" $name $id) "validations" $validations) $args) }}
{{- if and $spec.protectExisting $protectExistingNodes }}
{{- include "unstale.admissionPolicy" (merge (dict "name" (printf "%s-live-objects-%s" $name $id) "perNode" true "namespaces" (include "unstale.policyNamespaces" $spec.namespaces | fromJsonArray) "matchCondition" (join " || " $spec.nodeMatchers) "validations" (list (dict "expression" "false" "message" "cannot delete an object that belongs to an existing Node"))) $args) }}
{{- end }}
{{- end }}

{{- /*
The SweepReport. One agent reports on behalf of all, so any agent may write any node's entry. Only pruners may write
status.recovery. Other users may only delete status.recovery, which resets the recorded cluster size after a scale-down.
*/}}
{{- if eq .Values.kind "DaemonSet" }}
{{- $isAgent := printf "request.userInfo.username in %s" (include "unstale.agentUsers" .) }}
{{- $statusVariables := list (dict "name" "oldStatus" "expression" "dyn(oldObject).?status.orValue({})") (dict "name" "newStatus" "expression" "dyn(object).?status.orValue({})") }}
{{- /* Iterating over the keys also guards fields that are added to the API later. */}}
{{- $onlyRemovesRecovery := `variables.newStatus.all(k, k != "recovery" && k in variables.oldStatus && variables.newStatus[k] == variables.oldStatus[k]) && variables.oldStatus.all(k, k == "recovery" || k in variables.newStatus)` }}
{{- $validations := list (dict "expression" (printf "%s || %s" $isAgent $onlyRemovesRecovery) "message" "only unstale's agents may write the SweepReport status; other users may only remove status.recovery") }}
{{- range $requireBoundToken }}{{ $validations = append $validations (dict "expression" (printf "!(%s) || %s" $isAgent .expression) "message" .message) }}{{ end }}
{{- $recoveryAllowed := printf "!(%s) || object.?status.?recovery == oldObject.?status.?recovery" $isAgent }}
{{- if $settings.recovery }}{{ $recoveryAllowed = printf "%s || request.userInfo.username == %s" $recoveryAllowed (include "unstale.prunerUser" . | toJson) }}{{ end }}
{{- $validations = append $validations (dict "expression" $recoveryAllowed "message" "only pruners may write status.recovery") }}
{{- include "unstale.admissionPolicy" (dict "root" . "name" (printf "%s-reports" $name) "group" "unstale.dev" "resource" "sweepreports/status" "operation" "UPDATE" "allUsers" true "variables" $statusVariables "validations" $validations) }}
{{- end }}

{{- /* Node recovery. */}}
{{- if and $settings.recovery (eq $settings.mode "Enforce") }}
{{- $recovery := $settings.config.nodeRecovery }}
{{- $label := ($recovery.prune).label | default "unstale.dev/removable" }}
{{- $variables := list (dict "name" "labels" "expression" "oldObject.metadata.?labels.orValue({})") }}
{{- $variables = append $variables (dict "name" "readyUnknown" "expression" `oldObject.?status.?conditions.orValue([]).exists(c, c.type == "Ready" && c.status == "Unknown")`) }}
{{- $variables = append $variables (dict "name" "controlPlane" "expression" `["control-plane", "master", "controlplane", "etcd"].exists(r, "node-role.kubernetes.io/" + r in variables.labels)`) }}
{{- $isOwnTaint := `t.key == "node.kubernetes.io/out-of-service" && t.?value.orValue("") == "unstale"` }}
{{- range $version, $source := dict "old" "oldObject" "new" "object" }}
{{- $variables = append $variables (dict "name" (printf "%sOwnTaints" $version) "expression" (printf "%s.spec.?taints.orValue([]).filter(t, %s)" $source $isOwnTaint)) }}
{{- $variables = append $variables (dict "name" (printf "%sOtherTaints" $version) "expression" (printf "%s.spec.?taints.orValue([]).filter(t, !(%s))" $source $isOwnTaint)) }}
{{- end }}
{{- $optedIn := printf "variables.labels[?%s].orValue(\"\") == \"true\"" (toJson $label) }}
{{- $args := dict "root" $ "group" "" "resource" "nodes" "variables" $variables }}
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
{{- $validations = append $validations (dict "expression" (printf "%s || variables.readyUnknown && !variables.controlPlane && variables.callerNode != oldObject.metadata.name" $addsNoTaint) "message" "cannot taint a control plane Node, the pruner's own Node, or a Node whose Ready condition is not Unknown") }}
{{- $validations = append $validations (dict "expression" (join " && " $selected | default "true" | printf "%s || %s" $addsNoTaint) "message" "the Node is not opted in") }}
{{- else }}
{{- $validations = append $validations (dict "expression" $addsNoTaint "message" "cannot add the taint, because config.nodeRecovery.taint is disabled") }}
{{- end }}
{{- include "unstale.admissionPolicy" (merge (dict "name" (printf "%s-node-taint" $name) "operation" "UPDATE" "validations" $validations) $args) }}
{{- if ($recovery.prune).after }}
{{- $validations := append $requireBoundToken $requireNotKept }}
{{- $validations = append $validations (dict "expression" $optedIn "message" "the Node is not opted in") }}
{{- $validations = append $validations (dict "expression" "variables.readyUnknown" "message" "the Node must have Ready=Unknown") }}
{{- $validations = append $validations (dict "expression" "!variables.controlPlane" "message" "cannot delete a control plane or etcd Node") }}
{{- $validations = append $validations (dict "expression" "variables.callerNode != oldObject.metadata.name" "message" "a pruner cannot delete its own Node") }}
{{- $validations = append $validations (dict "expression" `request.?options.?preconditions.?uid.orValue("") == oldObject.metadata.uid && request.?options.?preconditions.?resourceVersion.orValue("") == oldObject.metadata.resourceVersion` "message" "a Node deletion requires UID and resourceVersion preconditions") }}
{{- /* A DELETE request has no new object, so drop the taint variables. */}}
{{- $args := set (deepCopy (omit $args "root")) "root" $ }}
{{- $_ := set $args "variables" (slice $variables 0 3) }}
{{- include "unstale.admissionPolicy" (merge (dict "name" (printf "%s-node-delete" $name) "operation" "DELETE" "validations" $validations) $args) }}
{{- end }}
{{- end }}
{{- end }}
