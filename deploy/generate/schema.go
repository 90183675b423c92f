package main

import (
	"encoding"
	"maps"
	"reflect"
	"strings"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/status"
)

// A schema is a JSON schema.
type schema map[string]any

// words are the values that types of strings may have.
var words = map[reflect.Type][]string{
	reflect.TypeFor[status.Mode]():          {string(status.Enforce), string(status.Report)},
	reflect.TypeFor[config.OnSandboxLoss](): {string(config.SandboxLossReport), string(config.SandboxLossScrub)},
	reflect.TypeFor[config.Confirmation]():  {string(config.ConfirmInfrastructure), string(config.ConfirmLabel)},
	reflect.TypeFor[scrub.Scope]():          {string(scrub.ScopeNode), string(scrub.ScopeCluster)},
	reflect.TypeFor[scrub.Behavior]():       {string(scrub.PerSandbox), string(scrub.Resyncing), string(scrub.Caching)},
	reflect.TypeFor[scrub.Contents]():       {string(scrub.ContentsPods), string(scrub.ContentsAllowedPods), string(scrub.ContentsCIDRs)},
	reflect.TypeFor[scrub.Membership]():     {string(scrub.AzureNPM)},
}

// required are fields without which a value is surely wrong. The agent checks the rest.
var required = map[reflect.Type][]string{
	reflect.TypeFor[config.EntryTarget]():  {"name", "resource", "paths"},
	reflect.TypeFor[config.ObjectTarget](): {"name", "resource", "nodeName"},
	reflect.TypeFor[config.Resource]():     {"version", "resource"},
	reflect.TypeFor[config.EntryPath]():    {"path"},
	reflect.TypeFor[config.PodSelector]():  {"labelSelector"},
	reflect.TypeFor[config.IPSet]():        {"name", "scope"},
	reflect.TypeFor[config.BPFMap]():       {"name", "pinPath", "scope"},
}

// forms are those of fields that the chart makes rights from: it must not give any for what agents refuse, least of all
// for everything.
var forms = map[reflect.Type]schema{
	reflect.TypeFor[config.Resource](): {
		"group":    schema{"type": "string", "pattern": "^[a-z0-9.-]*$"},
		"resource": schema{"type": "string", "pattern": "^[a-z0-9-]+$"},
	},
	// The chart gives agents this directory of the node, so it must not be all of it.
	reflect.TypeFor[config.Kernel](): {"stateDir": schema{"type": "string", "pattern": `^(/+|[A-Za-z]:[/\\]+)[^/\\]`,
		"not": schema{"pattern": `(^|[/\\])\.\.?([/\\]|$)`}}},
}

// valuesSchema is the schema of the chart's values: config is what the agents' configuration file takes.
func valuesSchema() schema {
	text, flag, object := schema{"type": "string"}, schema{"type": "boolean"}, schema{"type": "object"}
	list := schema{"type": "array"}
	podLabels := schema{"type": "object", "properties": schema{ // by these the chart finds its own pods
		"app.kubernetes.io/name": false, "app.kubernetes.io/instance": false, "app.kubernetes.io/component": false}}
	switched := func(more schema) schema {
		fields := schema{"enabled": flag}
		for name, field := range more {
			fields[name] = field
		}
		return closed(fields)
	}
	file := schemaOf(reflect.TypeFor[config.Config]())
	fields := file["properties"].(schema)
	delete(fields, "apiVersion") // the chart's
	delete(fields, "kind")
	var names []string
	for _, p := range config.Presets() {
		names = append(names, p.Name)
	}
	fields["presets"] = schema{"type": "array", "uniqueItems": true, "items": schema{"enum": names}}
	fields["activeAgents"] = schema{"type": "integer", "minimum": 1, "maximum": 10}
	fields["maxRemovals"] = schema{"type": "integer", "minimum": 1, "maximum": status.MaxRemovalsLimit}
	deleted := fields["objects"].(schema)["items"].(schema)["properties"].(schema)["resource"].(schema)
	// only nodeRecovery deletes Nodes
	deleted["not"] = schema{"properties": schema{"group": schema{"const": ""}, "resource": schema{"const": "nodes"}}}
	all := closed(schema{
		"nameOverride": text, "fullnameOverride": text,
		"global": object, // Helm's own
		"config": file,
		"image": closed(schema{"repository": schema{"type": "string", "minLength": 1}, "tag": text, "digest": text,
			"pullPolicy": schema{"enum": []string{"Always", "IfNotPresent", "Never"}}}),
		"imagePullSecrets":  list,
		"gossip":            closed(schema{"existingSecret": text}),
		"admissionPolicies": switched(schema{"protectExistingNodes": schema{"enum": []string{"Auto", "Always", "Never"}}}),
		"logLevel":          schema{"enum": []string{"debug", "info", "warn", "error"}},
		"bpfAccess":         schema{"enum": []string{"Auto", "Never"}},
		"flowControl":       switched(nil),
		"windows":           switched(schema{"image": text}),
		"resources":         object, "nodeSelector": object, "tolerations": list, "podAnnotations": object,
		"podLabels": podLabels, "podSecurityContext": object,
		"priorityClassName": text, "extraVolumes": list, "extraVolumeMounts": list,
		"pruner":           closed(schema{"nodeLabels": schema{"type": "array", "minItems": 1, "items": text}}),
		"podMonitor":       switched(schema{"labels": object, "interval": text}),
		"prometheusRule":   switched(schema{"labels": object}),
		"grafanaDashboard": switched(schema{"labels": object}),
	})
	// A null takes the chart's own value away, and the templates look into these.
	all["required"] = []string{"config", "image", "gossip", "admissionPolicies", "flowControl", "windows", "nodeSelector",
		"podSecurityContext", "podMonitor", "prometheusRule", "grafanaDashboard"}
	all["$schema"] = "http://json-schema.org/draft-07/schema#"
	return all
}

// closed is an object with these fields and no others.
func closed(fields schema) schema {
	return schema{"type": "object", "additionalProperties": false, "properties": fields}
}

// schemaOf is the schema of a type of the configuration.
func schemaOf(t reflect.Type) schema {
	if allowed := words[t]; allowed != nil {
		return schema{"enum": allowed}
	}
	if reflect.PointerTo(t).Implements(reflect.TypeFor[encoding.TextUnmarshaler]()) {
		return schema{"type": "string"}
	}
	switch t.Kind() {
	case reflect.Pointer:
		return schemaOf(t.Elem())
	case reflect.Slice:
		return schema{"type": "array", "items": schemaOf(t.Elem())}
	case reflect.Map:
		return schema{"type": "object", "additionalProperties": schemaOf(t.Elem())}
	case reflect.Bool:
		return schema{"type": "boolean"}
	case reflect.String:
		return schema{"type": "string"}
	case reflect.Struct:
		fields := schema{}
		for i := range t.NumField() {
			name, _, _ := strings.Cut(t.Field(i).Tag.Get("json"), ",")
			fields[name] = schemaOf(t.Field(i).Type)
		}
		maps.Copy(fields, forms[t])
		s := closed(fields)
		if names := required[t]; names != nil {
			s["required"] = names
		}
		return s
	}
	return schema{"type": "integer"}
}
