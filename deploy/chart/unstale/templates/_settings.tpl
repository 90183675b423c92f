{{/*
unstale.settings returns a JSON object that summarizes the configuration for the other templates:

  config            the agent configuration
  entries, objects  all targets, including those of presets; see unstale.targets
  report            the name of the agents' SweepReport, which may be empty
  recovery          whether nodeRecovery is configured
  recoveryEnforced  whether it is also enforced, and the agents are not paused
  writesAPI         whether config.enforce has a target of entries or objects, or node recovery, even while it is paused
  kernel            whether any kernel table is configured
  bpf               whether agents need access to BPF maps
  stateDir          the host's directory for the journal of kernel scrubbing
*/}}
{{- define "unstale.settings" -}}
{{- $config := include "unstale.config" . | fromYaml -}}
{{- $presets := .Files.Get "files/presets.yaml" | fromYaml -}}
{{- $entries := include "unstale.targets" (dict "config" $config "presets" $presets "kind" "entries") | fromJsonArray -}}
{{- $objects := include "unstale.targets" (dict "config" $config "presets" $presets "kind" "objects") | fromJsonArray -}}
{{- $recoveryListed := and (kindIs "map" $config.nodeRecovery) (has "nodeRecovery" $config.enforce) -}}
{{- $settings := dict
  "config" $config
  "entries" $entries
  "objects" $objects
  "report" (dig "name" "unstale" $config.report)
  "recovery" (kindIs "map" $config.nodeRecovery)
  "recoveryEnforced" (and $recoveryListed (not $config.paused))
  "writesAPI" $recoveryListed
  "kernel" (kindIs "map" $config.kernel)
  "bpf" (not (empty ($config.kernel).bpfMaps))
  "stateDir" (($config.kernel).stateDir | default "/var/lib/unstale") -}}
{{- range concat $entries $objects -}}
  {{- if .listed }}{{ $_ := set $settings "writesAPI" true }}{{ end -}}
{{- end -}}
{{- range $config.presets -}}
  {{- if index $presets . "tables" }}{{ $_ := set $settings "kernel" true }}{{ end -}}
  {{- if index $presets . "bpf" }}{{ $_ := set $settings "bpf" true }}{{ end -}}
{{- end -}}
{{- toJson $settings -}}
{{- end -}}

{{/*
unstale.targets returns a JSON list of the targets of a .kind, which is "entries" or "objects". It takes the agent configuration
as .config, and the definitions of all presets as .presets. Each target has these fields in addition to those of the configuration:

  group, namespace  those of its resource, which may be empty
  patchedResource   for entries, what agents patch, such as widgets/status
  presets           the enabled presets that have a target or table of its name
  listed            whether config.enforce has its name, one of its presets or "*", and it is not reportOnly
  enforced          whether it is listed, and the agents are not paused

TestChartAndAgentAgree checks that the last field agrees with Config.Modes. Any other name in config.enforce grants nothing.
*/}}
{{- define "unstale.targets" -}}
{{- /* A target or table that the user has defined replaces a preset's target of the same name. */ -}}
{{- $customNames := list -}}
{{- range list .config.entries .config.objects (.config.kernel).ipsets (.config.kernel).bpfMaps -}}
  {{- range . }}{{ $customNames = append $customNames .name }}{{ end -}}
{{- end -}}
{{- $fromPresets := list -}}
{{- range .config.presets -}}
  {{- range index $.presets . $.kind -}}
    {{- if not (has .name $customNames) }}{{ $fromPresets = append $fromPresets . }}{{ end -}}
  {{- end -}}
{{- end -}}

{{- $targets := list -}}
{{- range $target := concat (uniq $fromPresets) (index .config .kind | default list) -}}
  {{- $presetNames := list -}}
  {{- range $.config.presets -}}
    {{- if has $target.name (index $.presets . "names") }}{{ $presetNames = append $presetNames . }}{{ end -}}
  {{- end -}}
  {{- $listed := false -}}
  {{- range concat (list .name "*") $presetNames -}}
    {{- if and (has . $.config.enforce) (not $target.reportOnly) }}{{ $listed = true }}{{ end -}}
  {{- end -}}
  {{- $subresource := "" -}}
  {{- range .paths }}{{ $subresource = ternary "/status" "" (hasPrefix "status" .path) }}{{ end -}}
  {{- $targets = append $targets (merge (dict
    "group" (.resource.group | default "")
    "namespace" (.namespace | default "")
    "patchedResource" (print .resource.resource $subresource)
    "presets" $presetNames
    "listed" $listed
    "enforced" (and $listed (not $.config.paused))) $target) -}}
{{- end -}}
{{- toJson $targets -}}
{{- end -}}
