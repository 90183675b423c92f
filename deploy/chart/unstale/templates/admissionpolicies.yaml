{{- /*
What the API server refuses the agents, whatever their rights: so a stolen token does no more harm than this allows. Only what is written to has policies; all targets of one resource share them.
*/}}
{{- if .Values.admissionPolicies.enabled }}
{{- $facts := include "unstale.facts" . | fromJson }}
{{- $name := include "unstale.fullname" . }}
{{- $pods := list (dict "expression" `variables.self != ""` "message" "the token is not that of a pod on a node") }}
{{- $keep := dict "expression" `oldObject.metadata.?annotations[?"unstale.dev/keep"].orValue("") != "true"` "message" "unstale.dev/keep protects it" }}
{{- $compare := include "unstale.looksAtNodes" . }}
{{- $most := $facts.config.maxRemovals | default 50 | int }}

{{- /* Entries of nodes, in the status of a resource or in its metadata. */}}
{{- $resources := dict }}
{{- range $facts.entries }}
{{- if eq .mode "Enforce" }}
{{- $inStatus := hasPrefix "status." (index .paths 0).path }}
{{- $id := printf "%s%s.%s" .resource.resource (ternary "" "-metadata" $inStatus) (.resource.group | default "") | trimSuffix "." }}
{{- $one := index $resources $id | default (dict "resource" .resource "inStatus" $inStatus "namespaces" list "places" dict) }}
{{- $_ := set $one "namespaces" (append $one.namespaces (.namespace | default "")) }}
{{- $target := . }}
{{- range .paths }}
{{- $place := index $one.places .path | default (dict "steps" (include "unstale.steps" .path | fromJson).steps "nodeField" (.nodeField | default "") "live" true) }}
{{- /* What lives with pods, or with the agent, may go from a node that lives. Which part of a text is the node's name only the agents know. */}}
{{- if or ($target.livenessSource).pods $target.clearOnStop .pattern }}{{ $_ := set $place "live" false }}{{ end }}
{{- $_ := set $one.places .path $place }}
{{- end }}
{{- $_ := set $resources $id $one }}
{{- end }}
{{- end }}
{{- range $id, $one := $resources }}
{{- $variables := list }}
{{- $validations := append $pods $keep }}
{{- $inner := dict }}
{{- $live := list }}
{{- range $i, $path := keys $one.places | sortAlpha }}
{{- $place := index $one.places $path }}
{{- $old := printf "variables.old%d" $i }}
{{- $new := printf "variables.new%d" $i }}
{{- range $which, $of := dict "old" "oldObject" "new" "object" }}
{{- $variables = append $variables (dict "name" (printf "%s%d" $which $i) "expression" (include "unstale.at" (dict "of" $of "steps" $place.steps "none" "[]"))) }}
{{- end }}
{{- /* The node's name in an entry v of a list. */}}
{{- $name := "v" }}
{{- if not (has $place.nodeField (list "" ".")) }}{{ $name = include "unstale.at" (dict "of" "v" "steps" (include "unstale.steps" $place.nodeField | fromJson).steps "none" "\"\"") }}{{ end }}
{{- $inMap := printf "type(%s) == map && %s.all(k, k in %s && %s[k] == %s[k])" $new $new $old $new $old }}
{{- /* This work grows with the square of the list's length, and above some 1,000 items the API server refuses it. */}}
{{- $inList := printf "type(%s) == list && %s.all(v, v in %s)" $new $new $old }}
{{- if semverCompare ">=1.33.0-0" $.Capabilities.KubeVersion.Version }}
{{- /* Newer ones can make a map of a list in which no node is twice. Where one is that is an error, which does not count when the other side of || is true. */}}
{{- range $which := list "old" "new" }}
{{- $variables = append $variables (dict "name" (printf "%s%dBy" $which $i) "expression" (printf "variables.%s%d.transformMapEntry(i, v, {%s: v})" $which $i $name)) }}
{{- end }}
{{- $inList = printf "type(%s) == list && %sBy.all(k, k in %sBy && %sBy[k] == %sBy[k]) || %s" $new $new $old $new $old $inList }}
{{- end }}
{{- $validations = append $validations (dict "expression" (printf "%s || %s.size() <= %s.size() && (%s)" $inMap $new $old $inList) "message" (printf "in %s entries may only be removed" $path)) }}
{{- /* Nodes are counted, not entries: a list has as many as before when what goes gives way to copies of something else, and a node may have several. */}}
{{- range $which := list "old" "new" }}
{{- $of := printf "variables.%s%d" $which $i }}
{{- $key := "k" }}
{{- if $place.nodeField }}{{ $key = printf "[%s[k]].map(v, %s)[0]" $of $name }}{{ end }}
{{- $variables = append $variables (dict "name" (printf "%s%dNames" $which $i) "expression" (printf "type(%s) == list ? %s.map(v, %s) : %s.map(k, %s)" $of $of $name $of $key)) }}
{{- end }}
{{- $few := printf "%s.size() - %s.size() <= %d" $old $new $most }}
{{- $fewNodes := "" }}
{{- $fewInList := "" }}
{{- if semverCompare ">=1.33.0-0" $.Capabilities.KubeVersion.Version }}
{{- $fewNodes = printf "%sNames.transformList(i, n, !(n in %sNames) && %sNames.indexOf(n) == i, n).size() <= %d" $old $new $old $most }}
{{- $fewInList = printf "%sBy.size() - %sBy.size() <= %d || %s" $old $new $most $fewNodes }}
{{- else }}
{{- /* Older servers cannot deduplicate a list. Weighting each of a node's k entries by 1/k counts the node once; the 0.5 absorbs rounding. */}}
{{- $variables = append $variables (dict "name" (printf "removed%d" $i) "expression" (printf "%sNames.filter(n, !(n in %sNames))" $old $new)) }}
{{- $fewNodes = printf "%[1]s.size() <= %[2]d || %[1]s.map(n, 1.0 / double(%[1]s.filter(m, m == n).size())).sum() < %[2]d.5" (printf "variables.removed%d" $i) $most }}
{{- $fewInList = $fewNodes }}
{{- end }}
{{- $validations = append $validations (dict "expression" (printf "type(%s) == list ? (%s) : (%s || %s)" $old $fewInList $few $fewNodes) "message" (printf "more than %d nodes of %s at once" $most $path)) }}
{{- if not $place.live }}
{{- else if $place.nodeField }}
{{- /* For each Node all entries are searched, which takes a second for 1,000: of more only the limit above is checked. */}}
{{- $has := dict }}
{{- range $which := list $old $new }}
{{- $_ := set $has $which (printf "(type(%s) == list ? %s.exists(v, %s == params.metadata.name) : %s.exists(k, [%s[k]].exists(v, %s == params.metadata.name)))" $which $which $name $which $which $name) }}
{{- end }}
{{- $live = append $live (printf "%s.size() > 500 || %s || !%s" $old (index $has $new) (index $has $old)) }}
{{- else }}
{{- $live = append $live (printf "!(params.metadata.name in %s) || params.metadata.name in %s" $old $new) }}
{{- end }}
{{- /* Around the place, and around what is around it, nothing may change. */}}
{{- range $depth := until (len $place.steps) }}
{{- if $depth }}
{{- $around := slice $place.steps 0 $depth }}
{{- $at := $around | toJson }}
{{- $level := index $inner $at | default (dict "steps" $around "next" list) }}
{{- $_ := set $level "next" (append $level.next (index $place.steps $depth) | uniq) }}
{{- $_ := set $inner $at $level }}
{{- end }}
{{- end }}
{{- end }}
{{- range $i, $at := keys $inner | sortAlpha }}
{{- $level := index $inner $at }}
{{- $variables = append $variables (dict "name" (printf "oldAround%d" $i) "expression" (include "unstale.at" (dict "of" "oldObject" "steps" $level.steps "none" "{}"))) }}
{{- $variables = append $variables (dict "name" (printf "newAround%d" $i) "expression" (include "unstale.at" (dict "of" "object" "steps" $level.steps "none" "{}"))) }}
{{- $o := printf "variables.oldAround%d" $i }}
{{- $n := printf "variables.newAround%d" $i }}
{{- $next := ternary (append $level.next "managedFields") $level.next (eq (index $level.steps 0) "metadata") | toJson }}
{{- $validations = append $validations (dict "expression" (printf "%s.all(k, k in %s || k in %s && %s[k] == %s[k]) && %s.all(k, k in %s || k in %s)" $n $next $o $n $o $o $next $n) "message" (printf "nothing else in %s may change" (join "." $level.steps))) }}
{{- end }}
{{- $args := dict "root" $ "group" ($one.resource.group | default "") "resource" (printf "%s%s" $one.resource.resource (ternary "/status" "" $one.inStatus)) "operation" "UPDATE" "variables" $variables }}
{{- if not $one.inStatus }}
{{- $validations = append $validations (dict "expression" "dyn(object).all(k, k == \"metadata\" || k in dyn(oldObject) && dyn(object)[k] == dyn(oldObject)[k])" "message" "nothing but the metadata may change") }}
{{- end }}
{{- include "unstale.policy" (merge (dict "name" (printf "%s-keys-%s" $name $id) "validations" $validations) $args) }}
{{- if and $live $compare }}
{{- $expression := printf "(%s)" (join ") && (" $live) }}
{{- include "unstale.policy" (merge (dict "name" (printf "%s-live-keys-%s" $name $id) "perNode" true "namespaces" (include "unstale.limited" $one.namespaces | fromJson).to "validations" (list (dict "expression" $expression "message" "what belongs to a Node that exists may not be removed"))) $args) }}
{{- end }}
{{- end }}

{{- /* Objects of nodes. */}}
{{- $resources = dict }}
{{- range $facts.objects }}
{{- if eq .mode "Enforce" }}
{{- $id := printf "%s.%s" .resource.resource (.resource.group | default "") | trimSuffix "." }}
{{- $one := index $resources $id | default (dict "resource" .resource "namespaces" list "names" list "live" true) }}
{{- $_ := set $one "namespaces" (append $one.namespaces (.namespace | default "")) }}
{{- if or (.livenessSource).pods .nodeName.pattern }}{{ $_ := set $one "live" false }}{{ end }}
{{- $_ := set $one "names" (append $one.names (include "unstale.isOfNode" .nodeName) | uniq) }}
{{- $_ := set $resources $id $one }}
{{- end }}
{{- end }}
{{- range $id, $one := $resources }}
{{- $args := dict "root" $ "group" ($one.resource.group | default "") "resource" $one.resource.resource "operation" "DELETE" }}
{{- $validations := append $pods $keep }}
{{- $validations = append $validations (dict "expression" `request.?options.?preconditions.?uid.orValue("") == oldObject.metadata.uid` "message" "a deletion must name the object's UID as its precondition") }}
{{- $validations = append $validations (dict "expression" `oldObject.metadata.?finalizers.orValue([]).size() == 0` "message" "the object has finalizers") }}
{{- include "unstale.policy" (merge (dict "name" (printf "%s-objects-%s" $name $id) "validations" $validations) $args) }}
{{- if and $one.live $compare }}
{{- include "unstale.policy" (merge (dict "name" (printf "%s-live-objects-%s" $name $id) "perNode" true "namespaces" (include "unstale.limited" $one.namespaces | fromJson).to "only" (join " || " $one.names) "validations" (list (dict "expression" "false" "message" "the object is that of a Node that exists"))) $args) }}
{{- end }}
{{- end }}

{{- /*
The SweepReport: one agent writes for all, so any may write any key; only pruners write what pruners remember. Nobody else may, but for an operator who has them forget it.
So a cluster that was made smaller need not wait until its former size is forgotten.
*/}}
{{- $agents := printf "request.userInfo.username in %s" (include "unstale.users" .) }}
{{- $statuses := list (dict "name" "oldStatus" "expression" "dyn(oldObject).?status.orValue({})") (dict "name" "newStatus" "expression" "dyn(object).?status.orValue({})") }}
{{- /* Iterating over the keys also guards fields that are added to the API later. */}}
{{- $forgets := `variables.newStatus.all(k, k != "recovery" && k in variables.oldStatus && variables.newStatus[k] == variables.oldStatus[k]) && variables.oldStatus.all(k, k == "recovery" || k in variables.newStatus)` }}
{{- $validations := list (dict "expression" (printf "%s || %s" $agents $forgets) "message" "only unstale's agents write a SweepReport's status; others may only take status.recovery out") }}
{{- range $pods }}{{ $validations = append $validations (dict "expression" (printf "!(%s) || %s" $agents .expression) "message" .message) }}{{ end }}
{{- $remember := printf "!(%s) || object.?status.?recovery == oldObject.?status.?recovery" $agents }}
{{- if $facts.recovery }}{{ $remember = printf "%s || request.userInfo.username == %s" $remember (include "unstale.pruner" . | toJson) }}{{ end }}
{{- $validations = append $validations (dict "expression" $remember "message" "only a pruner writes status.recovery") }}
{{- include "unstale.policy" (dict "root" . "name" (printf "%s-reports" $name) "group" "unstale.dev" "resource" "sweepreports/status" "operation" "UPDATE" "everybody" true "variables" $statuses "validations" $validations) }}

{{- /* Nodes. */}}
{{- if and $facts.recovery (eq $facts.mode "Enforce") }}
{{- $recovery := $facts.config.nodeRecovery }}
{{- $label := ($recovery.prune).label | default "unstale.dev/removable" }}
{{- $variables := list (dict "name" "labels" "expression" "oldObject.metadata.?labels.orValue({})") }}
{{- $variables = append $variables (dict "name" "unknown" "expression" `oldObject.?status.?conditions.orValue([]).exists(c, c.type == "Ready" && c.status == "Unknown")`) }}
{{- $variables = append $variables (dict "name" "controls" "expression" `["control-plane", "master", "controlplane", "etcd"].exists(r, "node-role.kubernetes.io/" + r in variables.labels)`) }}
{{- $ours := `t.key == "node.kubernetes.io/out-of-service" && t.?value.orValue("") == "unstale"` }}
{{- range $which, $of := dict "old" "oldObject" "new" "object" }}
{{- $variables = append $variables (dict "name" (printf "%sOurs" $which) "expression" (printf "%s.spec.?taints.orValue([]).filter(t, %s)" $of $ours)) }}
{{- $variables = append $variables (dict "name" (printf "%sOthers" $which) "expression" (printf "%s.spec.?taints.orValue([]).filter(t, !(%s))" $of $ours)) }}
{{- end }}
{{- $opted := printf "variables.labels[?%s].orValue(\"\") == \"true\"" (toJson $label) }}
{{- $args := dict "root" $ "group" "" "resource" "nodes" "variables" $variables }}
{{- $validations := $pods }}
{{- range $field := list "labels" "annotations" "finalizers" "ownerReferences" }}
{{- $validations = append $validations (dict "expression" (printf "object.metadata.?%s == oldObject.metadata.?%s" $field $field) "message" (printf "metadata.%s of a Node may not change" $field)) }}
{{- end }}
{{- $validations = append $validations (dict "expression" `dyn(object.spec).all(k, k == "taints" || k in dyn(oldObject.spec) && dyn(object.spec)[k] == dyn(oldObject.spec)[k]) && dyn(oldObject.spec).all(k, k == "taints" || k in dyn(object.spec))` "message" "nothing but taints may change in a Node's spec") }}
{{- $validations = append $validations (dict "expression" "variables.oldOthers == variables.newOthers" "message" "only the taint node.kubernetes.io/out-of-service=unstale may change") }}
{{- $adds := "variables.newOurs.size() <= variables.oldOurs.size()" }}
{{- if ($recovery.taint).after }}
{{- $selected := list }}
{{- $selector := ($recovery.taint).nodeSelector }}
{{- if kindIs "map" $selector }}
{{- range $key, $value := $selector }}{{ $selected = append $selected (printf "variables.labels[?%s].orValue(\"\") == %s" (toJson $key) (toJson $value)) }}{{ end }}
{{- else }}
{{- $selected = list $opted }}
{{- end }}
{{- $validations = append $validations (dict "expression" (printf "%s || variables.unknown && !variables.controls && variables.self != oldObject.metadata.name" $adds) "message" "only a Node whose Ready is Unknown may be tainted, no control plane, and not the pruner's own") }}
{{- $validations = append $validations (dict "expression" (join " && " $selected | default "true" | printf "%s || %s" $adds) "message" "the Node is not opted in") }}
{{- else }}
{{- $validations = append $validations (dict "expression" $adds "message" "config.nodeRecovery.taint is off") }}
{{- end }}
{{- include "unstale.policy" (merge (dict "name" (printf "%s-node-taint" $name) "operation" "UPDATE" "validations" $validations) $args) }}
{{- if ($recovery.prune).after }}
{{- $validations := append $pods $keep }}
{{- $validations = append $validations (dict "expression" $opted "message" "the Node is not opted in") }}
{{- $may := list "variables.unknown" }}
{{- range ($recovery.prune).unhealthyConditions }}
{{- $may = append $may (printf "oldObject.?status.?conditions.orValue([]).exists(c, c.type == %s && c.status == %s)" (toJson .type) (toJson .status)) }}
{{- end }}
{{- $validations = append $validations (dict "expression" (join " || " $may) "message" "the Node's Ready is not Unknown, nor has it one of config.nodeRecovery.prune.unhealthyConditions") }}
{{- $validations = append $validations (dict "expression" "!variables.controls" "message" "the Node has the role of a control plane or of etcd") }}
{{- $validations = append $validations (dict "expression" "variables.self != oldObject.metadata.name" "message" "it is the pruner's own Node") }}
{{- $validations = append $validations (dict "expression" `request.?options.?preconditions.?uid.orValue("") == oldObject.metadata.uid && request.?options.?preconditions.?resourceVersion.orValue("") == oldObject.metadata.resourceVersion` "message" "a deletion must name the Node's UID and resourceVersion as its preconditions") }}
{{- $args := set (deepCopy (omit $args "root")) "root" $ }}
{{- $_ := set $args "variables" (slice $variables 0 3) }}
{{- include "unstale.policy" (merge (dict "name" (printf "%s-node-delete" $name) "operation" "DELETE" "validations" $validations) $args) }}
{{- end }}
{{- end }}
{{- end }}
