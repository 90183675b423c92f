{{/*
The templates in this file repeat the logic of the Go package agent/config: they expand the presets, and resolve config.enforce.
The chart needs the result for its RBAC rules, admission policies and mounts, and Helm cannot call the agent to get it.

Change both together. TestChartAndAgentAgree in test/integration/chart checks that they accept the same names in config.enforce,
and give each target the same mode. The rule of Config.MayEnforceLocks is left to the validation Job.
*/}}

{{/*
unstale.settings returns a JSON object that summarizes the configuration for the other templates:

  config            the agent configuration
  entries, objects  all targets, including those of presets, each with a namespace, which may be empty; entries also have
                    patchedResource, such as widgets/status
  tables            the names of the kernel tables, for Linux and Windows
  choices           the targets that each valid item of config.enforce stands for
  enforced          the names of the enforced targets, as in Config.Modes; empty while config.paused is true
  report            the name of the agents' SweepReport, which may be empty
  writesAPI         whether config.enforce has a target of entries or objects, or node recovery, even while it is paused
  kernel            whether any kernel table is configured
  bpf               whether agents need access to BPF maps
  stateDir          the host's directory for the journal of kernel scrubbing
  recovery          whether nodeRecovery is configured
*/}}
{{- define "unstale.settings" -}}
{{- $config := include "unstale.config" . | fromYaml -}}
{{- $presets := .Files.Get "files/presets.yaml" | fromYaml -}}
{{- $targets := include "unstale.targets" (dict "config" $config "presets" $presets) | fromJson -}}
{{- $tables := include "unstale.tables" (dict "config" $config "presets" $presets) | fromJson -}}
{{- $enforcement := include "unstale.enforcement" (dict "config" $config "presets" $presets "targets" $targets "tables" $tables.names) | fromJson -}}
{{- toJson (dict
  "config" $config
  "entries" $targets.entries
  "objects" $targets.objects
  "tables" $tables.names
  "choices" $enforcement.choices
  "enforced" $enforcement.enforced
  "report" (dig "name" "unstale" $config.report)
  "writesAPI" $enforcement.writesAPI
  "kernel" $tables.kernel
  "bpf" $tables.bpf
  "stateDir" (($config.kernel).stateDir | default "/var/lib/unstale")
  "recovery" (kindIs "map" $config.nodeRecovery)) -}}
{{- end -}}

{{/*
unstale.customNames takes the agent configuration, and returns a JSON list of the names of the targets and tables that the user
has defined. Each of them replaces a preset's target or table of the same name.
*/}}
{{- define "unstale.customNames" -}}
{{- $names := list -}}
{{- range $definitions := list .entries .objects (.kernel).ipsets (.kernel).bpfMaps -}}
  {{- range $definitions -}}
    {{- $names = append $names .name -}}
  {{- end -}}
{{- end -}}
{{- toJson $names -}}
{{- end -}}

{{/*
unstale.targets returns a JSON object with the fields entries and objects of unstale.settings. Like the next two helpers, it takes
the agent configuration as .config, and the definitions of all presets as .presets.
*/}}
{{- define "unstale.targets" -}}
{{- $customNames := include "unstale.customNames" .config | fromJsonArray -}}
{{- $targetsByKind := dict -}}
{{- range $kind := list "entries" "objects" -}}
  {{- $fromPresets := list -}}
  {{- range $preset := $.config.presets -}}
    {{- range $target := index $.presets $preset $kind -}}
      {{- if not (has $target.name $customNames) -}}
        {{- $fromPresets = append $fromPresets $target -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}

  {{- /* The defaults go into a copy, so that they do not appear in the configuration. */ -}}
  {{- $targets := concat (uniq $fromPresets) (index $.config $kind | default list) | deepCopy | default list -}}
  {{- range $target := $targets -}}
    {{- $_ := set $target "reportOnly" ($target.reportOnly | default false) -}}
    {{- $_ := set $target "namespace" ($target.namespace | default "") -}}
    {{- range $target.paths -}}
      {{- $subresource := ternary "/status" "" (hasPrefix "status" .path) -}}
      {{- $_ := set $target "patchedResource" (print $target.resource.resource $subresource) -}}
    {{- end -}}
  {{- end -}}
  {{- $_ := set $targetsByKind $kind $targets -}}
{{- end -}}
{{- toJson $targetsByKind -}}
{{- end -}}

{{/* unstale.tables returns a JSON object with the names of the kernel tables, and the fields kernel and bpf of unstale.settings. */}}
{{- define "unstale.tables" -}}
{{- $customNames := include "unstale.customNames" .config | fromJsonArray -}}
{{- $kernel := .config.kernel | default dict -}}
{{- $scrubs := kindIs "map" .config.kernel -}}
{{- $needsBPF := not (empty $kernel.bpfMaps) -}}
{{- $names := list -}}
{{- range .config.presets -}}
  {{- $preset := index $.presets . -}}
  {{- if $preset.tables }}{{ $scrubs = true }}{{ end -}}
  {{- if $preset.bpf }}{{ $needsBPF = true }}{{ end -}}
  {{- range $name := $preset.tables -}}
    {{- if not (has $name $customNames) -}}
      {{- $names = append $names $name -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- range concat ($kernel.ipsets | default list) ($kernel.bpfMaps | default list) -}}
  {{- $names = append $names .name -}}
{{- end -}}

{{- /* The remaining tables are built in. */ -}}
{{- if and $scrubs (dig "conntrack" "enabled" true $kernel) -}}
  {{- $names = concat $names (list "conntrack" "service-backends") -}}
{{- end -}}
{{- if $kernel.hostLocalNetworks -}}
  {{- $names = append $names "host-local" -}}
{{- end -}}
{{- if and $scrubs (dig "hns" "enabled" true $kernel) -}}
  {{- $names = concat $names (list "hns" "hns-sets") -}}
{{- end -}}
{{- toJson (dict "names" $names "kernel" $scrubs "bpf" $needsBPF) -}}
{{- end -}}

{{/*
unstale.enforcement returns a JSON object with the fields choices, enforced and writesAPI of unstale.settings. It also takes the
result of unstale.targets as .targets, and the names of the kernel tables as .tables.
*/}}
{{- define "unstale.enforcement" -}}
{{- $enforceable := .tables -}}
{{- range $target := concat .targets.entries .targets.objects -}}
  {{- if not $target.reportOnly -}}
    {{- $enforceable = append $enforceable $target.name -}}
  {{- end -}}
{{- end -}}
{{- if kindIs "map" .config.nodeRecovery -}}
  {{- $enforceable = append $enforceable "nodeRecovery" -}}
{{- end -}}

{{- /* An item of config.enforce is "*", the name of one target, or the name of a preset. */ -}}
{{- $choices := dict "*" (without $enforceable "nodeRecovery" "hns-sets") -}}
{{- range $name := $enforceable -}}
  {{- $_ := set $choices $name (list $name) -}}
{{- end -}}
{{- range $presetName := .config.presets -}}
  {{- $preset := index $.presets $presetName -}}
  {{- $names := $preset.tables | default list -}}
  {{- range concat ($preset.entries | default list) ($preset.objects | default list) -}}
    {{- $names = append $names .name -}}
  {{- end -}}
  {{- range $name := $names -}}
    {{- if has $name $enforceable -}}
      {{- $_ := set $choices $presetName (append (index $choices $presetName | default list) $name) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- $enforced := list -}}
{{- $writesAPI := false -}}
{{- range $item := .config.enforce -}}
  {{- range $name := index $choices $item -}}
    {{- $enforced = append $enforced $name -}}
    {{- if not (has $name $.tables) }}{{ $writesAPI = true }}{{ end -}}
  {{- end -}}
{{- end -}}
{{- if .config.paused }}{{ $enforced = list }}{{ end -}}
{{- toJson (dict "choices" $choices "enforced" $enforced "writesAPI" $writesAPI) -}}
{{- end -}}
