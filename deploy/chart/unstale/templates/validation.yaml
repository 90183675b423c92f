{{- /* Rejects combinations of values that only the chart cannot support. The schema and validate-job.yaml check the rest. */}}
{{- $settings := include "unstale.settings" . | fromJson }}

{{- /* Detection runs on every upgrade, so it would enforce the preset of a new product without a review. */}}
{{- if and (eq $settings.mode "Enforce") (not (hasKey .Values.config "presets")) }}
{{- fail (printf "config.mode=Enforce requires an explicit config.presets list, which may be empty; to select the presets detected in this cluster, pass %s; select a new preset in Report mode first, so that its admission policies precede its permissions" (include "unstale.presetsFlag" .)) }}
{{- end }}

{{- /* Each of the two policies for Nodes would deny what the other allows. */}}
{{- range $settings.entries }}
{{- if and $settings.recovery $.Values.admissionPolicies.enabled (eq .mode "Enforce") (not .resource.group) (eq .patchedResource "nodes") }}
{{- fail (printf "target %s patches Nodes, which the admission policies cannot allow together with config.nodeRecovery; set mode: Report on the target, or move it to a second release with its own config.report.name and ports" .name) }}
{{- end }}
{{- end }}

{{- /* The container runtime cannot create a mount point in the read-only ConfigMap, so no pod would start. */}}
{{- range concat (.Values.extraVolumeMounts | default list) ((.Values.pruner).extraVolumeMounts | default list) }}
{{- if hasPrefix "/etc/unstale/" (printf "%s/" .mountPath) }}
{{- fail (printf "the volume %s cannot be mounted at %s, because /etc/unstale holds the configuration; choose a path outside it, such as /etc/unstale-%s" .name .mountPath .name) }}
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
{{- if include "unstale.isPrivate" ($settings.config.http.metricsAddress | default "") }}
{{- fail "kind=Deployment requires a config.http.metricsAddress that the kubelet can probe; unset it, or use an address such as :9811" }}
{{- end }}
{{- end }}
