{{- define "unstale.podAnnotations" -}}
{{- $settings := include "unstale.settings" . | fromJson -}}
# Restarts the pods when a setting changes that agents read only at startup. Agents reload all other settings.
checksum/startup-config: {{ list $settings.config.gossip $settings.config.http $settings.stateDir | toJson | sha256sum | trunc 16 | quote }}
{{- with .Values.podAnnotations }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{- define "unstale.env" -}}
- name: NODE_NAME
  valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
- name: HOST_IP
  valueFrom: {fieldRef: {fieldPath: status.hostIP}}
{{- /* Without a CPU limit, Go sizes its threads and caches for all CPUs of the node. */}}
- {name: GOMAXPROCS, value: "2"}
{{- end -}}

{{/*
unstale.probes renders the probes of an agent's container. Arguments:

  address        the host:port address to probe; without a specific host, the kubelet uses the pod's IP
  https          whether the agent serves HTTPS there
  readinessPath  the path of the readiness probe
*/}}
{{- define "unstale.probes" -}}
{{- $httpGet := dict "port" (regexFind "[0-9]+$" .address | atoi) "scheme" (ternary "HTTPS" "HTTP" (not (empty .https))) -}}
{{- $host := regexReplaceAll ":[0-9]+$" .address "" | trimPrefix "[" | trimSuffix "]" -}}
{{- if not (has $host (list "" "0.0.0.0" "::")) }}{{ $_ := set $httpGet "host" $host }}{{ end -}}
readinessProbe:
  httpGet: {{ merge (dict "path" .readinessPath) $httpGet | toJson }}
  periodSeconds: 10
  timeoutSeconds: 3
livenessProbe:
  httpGet: {{ merge (dict "path" "/healthz") $httpGet | toJson }}
  initialDelaySeconds: 10
  periodSeconds: 20
  timeoutSeconds: 5
  failureThreshold: 6
{{- end -}}

{{/*
unstale.runtimeHostPath takes config.kernel, and returns the hostPath for the container runtime's socket as YAML, which
is empty without a runtimeEndpoint. It mounts the socket's directory, because the runtime recreates the socket when it restarts.
If that directory is /run, it mounts only the socket, to avoid exposing those of other daemons.
*/}}
{{- define "unstale.runtimeHostPath" -}}
{{- with .runtimeEndpoint }}
  {{- $socket := trimPrefix "unix://" . }}
  {{- if has (dir $socket) (list "/run" "/var/run") }}
{path: {{ quote $socket }}, type: Socket}
  {{- else }}
{path: {{ dir $socket | quote }}, type: Directory}
  {{- end }}
{{- end }}
{{- end -}}

{{/*
unstale.roleAffinity renders .values.affinity, restricted to the nodes of .role. If .hasPruners, pruners run on nodes with any of
pruner.nodeLabels, and agents on all other nodes. Node selector terms are ORed, so each of the user's terms is combined
with each of the role's.

Neither role runs on virtual nodes. A pod would stay pending there and count as unavailable, which can stall a rollout.
*/}}
{{- define "unstale.roleAffinity" -}}
{{- $notVirtual := list
  (dict "key" "eks.amazonaws.com/compute-type" "operator" "NotIn" "values" (list "fargate"))
  (dict "key" "type" "operator" "NotIn" "values" (list "virtual-kubelet")) -}}
{{- $roleTerms := list -}}
{{- $noPrunerLabel := list -}}
{{- range ternary (.values.pruner).nodeLabels list .hasPruners -}}
{{- $roleTerms = append $roleTerms (list (dict "key" . "operator" "Exists")) -}}
{{- $noPrunerLabel = append $noPrunerLabel (dict "key" . "operator" "DoesNotExist") -}}
{{- end -}}
{{- if ne .role "pruner" }}{{ $roleTerms = list $noPrunerLabel }}{{ end -}}
{{- $affinity := deepCopy (.values.affinity | default dict) -}}
{{- $nodeAffinity := $affinity.nodeAffinity | default dict -}}
{{- $required := $nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution -}}
{{- $terms := list -}}
{{- range $roleTerms -}}
{{- $expressions := concat $notVirtual . -}}
{{- /* A required affinity without terms is a mistake. It gets none, so that the API server rejects it. */ -}}
{{- if not (kindIs "map" $required) }}{{ $terms = append $terms (dict "matchExpressions" $expressions) }}{{ end -}}
{{- range ($required).nodeSelectorTerms -}}
{{- /* An empty term matches no node, so it must stay empty. */ -}}
{{- $term := deepCopy (. | default dict) -}}
{{- if or $term.matchExpressions $term.matchFields -}}
{{- $_ := set $term "matchExpressions" (concat ($term.matchExpressions | default list) $expressions) -}}
{{- end -}}
{{- $terms = append $terms $term -}}
{{- end -}}
{{- end -}}
{{- $_ := set $nodeAffinity "requiredDuringSchedulingIgnoredDuringExecution" (dict "nodeSelectorTerms" $terms) -}}
{{- set $affinity "nodeAffinity" $nodeAffinity | toYaml -}}
{{- end -}}
