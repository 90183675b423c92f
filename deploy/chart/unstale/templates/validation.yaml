{{- /*
Rejects the values that only the chart cannot support, and those that would grant more than the user has reviewed, because hooks
can be skipped. The schema and validate-job.yaml check the rest.
*/}}
{{- $settings := include "unstale.settings" . | fromJson }}
{{- $config := $settings.config }}

{{- /* Helm does not render a subchart whose condition is false, so this value would stop nothing. */}}
{{- if and (hasKey .Values "enabled") (not .Values.enabled) }}
{{- fail "enabled: false works only as the condition of a dependency in a parent chart; to stop removals, set config.paused: true" }}
{{- end }}

{{- /* Detection runs on every upgrade, so "*" would enforce the preset of a new product without a review. */}}
{{- if and $config.enforce (not (hasKey .Values.config "presets")) }}
{{- fail (print "config.enforce requires an explicit config.presets list, which may be empty; "
  "to select the presets detected in this cluster, pass " (include "unstale.presetsFlag" .) "; "
  "enforce a new preset only in a later upgrade, so that its admission policies precede its permissions") }}
{{- end }}

{{- range concat $settings.entries $settings.objects (($config.kernel).ipsets | default list) (($config.kernel).bpfMaps | default list) }}
{{- if has .name $config.presets }}
{{- fail (printf "target %s has the name of an enabled preset, so config.enforce could not tell them apart; rename it" .name) }}
{{- end }}
{{- end }}

{{- /*
A wrong name in config.enforce must fail here, because a failed hook leaves a revision that a rollback would install. A pause must work
even so. The Job checks whether the built-in names are enabled.
*/}}
{{- $presets := .Files.Get "files/presets.yaml" | fromYaml }}
{{- $valid := list }}
{{- $reportOnly := list }}
{{- range concat $settings.entries $settings.objects (($config.kernel).ipsets | default list) (($config.kernel).bpfMaps | default list) }}
  {{- if .reportOnly }}{{ $reportOnly = append $reportOnly .name }}{{ else }}{{ $valid = append $valid .name }}{{ end }}
{{- end }}
{{- range $preset := $config.presets }}
  {{- range index $presets $preset "names" }}
    {{- if has . $reportOnly }}{{ $reportOnly = append $reportOnly $preset }}{{ else }}{{ $valid = concat $valid (list . $preset) }}{{ end }}
  {{- end }}
{{- end }}
{{- range without $config.enforce "*" "nodeRecovery" "conntrack" "service-backends" "host-local" "hns" "hns-sets" }}
  {{- if or $config.paused (has . $valid) }}
  {{- else if has . $reportOnly }}{{ fail (printf "config.enforce: %q can only report, because of reportOnly: true; remove it from this list" .) }}
  {{- else }}{{ fail (printf "config.enforce: %q is neither an enabled preset nor a configured target; those are %s" . ($valid | uniq | sortAlpha | toJson)) }}
  {{- end }}
{{- end }}

{{- /* The policy of such a target and the policy for node recovery's taint would each deny what the other allows. */}}
{{- range $settings.entries }}
{{- if and $settings.recovery $.Values.admissionPolicies.enabled .enforced (not .group) (eq .patchedResource "nodes") }}
{{- fail (print "target " .name " patches Nodes, which the admission policies cannot allow together with config.nodeRecovery; "
  "do not enforce the target, or move it to a second release with its own config.report.name and ports") }}
{{- end }}
{{- end }}

{{- /* The container runtime cannot create a mount point in the read-only ConfigMap, so no pod would start. */}}
{{- range concat (.Values.extraVolumeMounts | default list) ((.Values.pruner).extraVolumeMounts | default list) }}
{{- if hasPrefix "/etc/unstale/" (printf "%s/" .mountPath) }}
{{- fail (print "the volume " .name " cannot be mounted at " .mountPath ", because /etc/unstale holds the configuration; "
  "choose a path outside it, such as /etc/unstale-" .name) }}
{{- end }}
{{- end }}

{{- if eq .Values.kind "Deployment" }}
{{- $needsDaemonSet := dict
  "config.kernel, or a preset with kernel tables," $settings.kernel
  "config.nodeRecovery" $settings.recovery
  "config.gossip" .Values.config.gossip
  "gossip.existingSecret" .Values.gossip.existingSecret
  "windows.enabled" .Values.windows.enabled }}
{{- /* The agent would clear the entries of whichever node it runs on. */}}
{{- range $settings.entries }}{{ $_ := set $needsDaemonSet (printf "clearOnStop in target %s" .name) .clearOnStop }}{{ end }}
{{- range $setting, $isSet := $needsDaemonSet }}
{{- if $isSet }}{{ fail (printf "%s requires an agent on every node, which kind=Deployment does not run; remove it, or set kind=DaemonSet" $setting) }}{{ end }}
{{- end }}
{{- if include "unstale.isPrivate" ($config.http.metricsAddress | default "") }}
{{- fail "kind=Deployment requires a config.http.metricsAddress that the kubelet can probe; unset it, or use an address such as :7951" }}
{{- end }}
{{- end }}
