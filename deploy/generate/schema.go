package main

import (
	"maps"
	"reflect"
	"regexp"
	"strings"
	"time"

	apischema "k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/internal/duration"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
)

// schema is a JSON Schema (draft 7).
type schema map[string]any

// property returns the schema of a property of an object. It panics if s has no such property.
func (s schema) property(name string) schema {
	return s["properties"].(schema)[name].(schema)
}

// enumValues lists the valid values of the string types in the configuration.
var enumValues = map[reflect.Type][]string{
	reflect.TypeFor[config.Confirmation](): {string(config.ConfirmInfrastructure), string(config.ConfirmLabel)},
	reflect.TypeFor[scrub.Scope]():         {string(scrub.ScopeNode), string(scrub.ScopeCluster)},
	reflect.TypeFor[config.Writer]():       {string(config.PerSandbox), string(config.AzureNPM)},
}

// requiredFields lists the fields that Helm requires for each type. The agent performs the full validation.
var requiredFields = map[reflect.Type][]string{
	reflect.TypeFor[config.Resource]():    {"version", "resource"},
	reflect.TypeFor[document.EntryPath](): {"path"},
	reflect.TypeFor[config.IPSet]():       {"name", "writer", "scope"},
	reflect.TypeFor[config.BPFMap]():      {"name", "pinPath", "writer", "scope"},
}

// fieldOverrides replaces the schemas of fields from which the chart derives privileges. They are stricter than the Go
// types, so that a value that the agent would reject cannot result in excessive privileges.
var fieldOverrides = map[reflect.Type]schema{
	// These fields are copied into RBAC rules, so they must not be wildcards or subresources.
	reflect.TypeFor[config.Resource](): {
		"group":    schema{"type": "string", "pattern": "^[a-z0-9.-]*$"},
		"resource": schema{"type": "string", "pattern": "^[a-z0-9-]+$"},
	},
	// An empty list of names would result in RBAC rules without resourceNames, which apply to every resource.
	reflect.TypeFor[status.Target](): {
		"names": schema{"type": "array", "minItems": 1, "items": schema{"type": "string"}},
	},
	reflect.TypeFor[config.Kernel](): {
		"stateDir":          hostDirectory,
		"hostLocalNetworks": schema{"type": "array", "items": hostDirectory},
	},
}

// hostDirectory is mounted from the host, so it must not be the root directory or contain "." or ".." segments.
var hostDirectory = schema{
	"type":    "string",
	"pattern": `^(/+|[A-Za-z]:[/\\]+)[^/\\]`,
	"not":     schema{"pattern": `(^|[/\\])\.\.?([/\\]|$)`},
}

// valuesSchema returns the chart's values.schema.json.
func valuesSchema() schema {
	var (
		str     = schema{"type": "string"}
		boolean = schema{"type": "boolean"}
		object  = schema{"type": "object"}
		array   = schema{"type": "array"}
	)
	// The chart's selector labels must not be overridden. The schema false rejects every value.
	labels := schema{"type": "object", "additionalProperties": str, "properties": schema{
		"app.kubernetes.io/name":      false,
		"app.kubernetes.io/instance":  false,
		"app.kubernetes.io/component": false,
	}}
	values := strictObject(schema{
		"fullnameOverride": str,
		"global":           object,  // set by Helm if this is a subchart
		"enabled":          boolean, // the usual condition of a subchart
		"config":           configSchema(),
		"kind":             enumSchema("DaemonSet", "Deployment"),
		"pruner": strictObject(schema{
			"nodeLabels":        schema{"type": "array", "minItems": 1, "items": str},
			"extraVolumes":      array,
			"extraVolumeMounts": array,
		}),
		"image": strictObject(schema{
			"repository": schema{"type": "string", "minLength": 1},
			"tag":        str,
			"digest":     str,
			"pullPolicy": enumSchema("Always", "IfNotPresent", "Never"),
		}),
		"imagePullSecrets":   array,
		"gossip":             strictObject(schema{"existingSecret": str}),
		"admissionPolicies":  strictObject(schema{"enabled": boolean}),
		"logLevel":           enumSchema("debug", "info", "warn", "error"),
		"flowControl":        strictObject(schema{"enabled": boolean}),
		"windows":            strictObject(schema{"enabled": boolean, "image": str}),
		"resources":          object,
		"nodeSelector":       object,
		"affinity":           object,
		"tolerations":        array,
		"podAnnotations":     object,
		"podLabels":          labels,
		"commonLabels":       labels,
		"updateStrategy":     object,
		"podSecurityContext": object,
		"priorityClassName":  str,
		"extraVolumes":       array,
		"extraVolumeMounts":  array,
		"podMonitor":         strictObject(schema{"enabled": boolean, "labels": object}),
		"prometheusRule":     strictObject(schema{"enabled": boolean, "labels": object}),
		"grafanaDashboard":   strictObject(schema{"enabled": boolean, "labels": object}),
	})

	// The templates dereference these values. Requiring them keeps users from deleting them with null.
	values["required"] = []string{
		"kind", "config", "image", "gossip", "admissionPolicies", "flowControl", "windows", "nodeSelector",
		"podSecurityContext", "podMonitor", "prometheusRule", "grafanaDashboard",
	}
	values["$schema"] = "http://json-schema.org/draft-07/schema#"
	values["$comment"] = "Generated by make generate from deploy/generate/schema.go. Do not edit."
	return values
}

// configSchema returns the schema of the chart's config value: a configuration file without apiVersion and kind, which
// the chart adds.
func configSchema() schema {
	cfg := schemaForType(reflect.TypeFor[config.Config]())
	properties := cfg["properties"].(schema)
	delete(properties, "apiVersion")
	delete(properties, "kind")

	properties["presets"] = schema{"type": "array", "uniqueItems": true, "items": enumSchema(config.PresetNames()...)}
	properties["maxRemovals"] = schema{"type": "integer", "minimum": 1, "maximum": status.MaxRemovalsLimit}

	// Both lists have the same Go type.
	entryTarget := cfg.property("entries")["items"].(schema)
	entryTarget["required"] = []string{"name", "resource", "paths"}
	for _, name := range []string{"nodeName", "labelSelector", "matchAnnotations", "keepIfAnnotated", "ignoreOwnerKinds"} {
		delete(entryTarget["properties"].(schema), name)
	}
	objectTarget := cfg.property("objects")["items"].(schema)
	objectTarget["required"] = []string{"name", "resource", "nodeName"}
	for _, name := range []string{"paths", "names", "clearOnStop"} {
		delete(objectTarget["properties"].(schema), name)
	}

	// An object target for Nodes would allow every agent to delete them.
	nodesResource := schema{"properties": schema{"group": schema{"const": ""}, "resource": schema{"const": "nodes"}}}
	objectTarget.property("resource")["not"] = nodesResource
	return cfg
}

func strictObject(properties schema) schema {
	return schema{"type": "object", "additionalProperties": false, "properties": properties}
}

func enumSchema(values ...string) schema {
	return schema{"enum": values}
}

// schemaForType returns the schema of a Go type that is used in the configuration. Durations and percentages are
// written as strings. Any kind that is not listed here is assumed to be an integer.
func schemaForType(t reflect.Type) schema {
	if values, ok := enumValues[t]; ok {
		return enumSchema(values...)
	}
	switch t {
	case reflect.TypeFor[duration.Duration](), reflect.TypeFor[time.Duration]():
		return schema{"type": "string", "pattern": duration.Pattern}
	case reflect.TypeFor[config.Percent]():
		return schema{"type": "string", "pattern": `^[0-9]+%$`}
	case reflect.TypeFor[document.FieldPath](), reflect.TypeFor[regexp.Regexp]():
		return schema{"type": "string"}
	case reflect.TypeFor[status.Flag]():
		return strictObject(schema{})
	case reflect.TypeFor[apischema.GroupVersionResource]():
		return schemaForStruct(reflect.TypeFor[config.Resource]())
	}

	switch t.Kind() {
	case reflect.Pointer:
		return schemaForType(t.Elem())
	case reflect.Slice:
		return schema{"type": "array", "items": schemaForType(t.Elem())}
	case reflect.Map:
		return schema{"type": "object", "additionalProperties": schemaForType(t.Elem())}
	case reflect.Bool:
		return schema{"type": "boolean"}
	case reflect.String:
		return schema{"type": "string"}
	case reflect.Struct:
		return schemaForStruct(t)
	}
	return schema{"type": "integer"}
}

// schemaForStruct returns the schema of an object that allows only the fields of the struct type t, with fieldOverrides
// and requiredFields applied.
func schemaForStruct(t reflect.Type) schema {
	properties := schema{}
	for _, field := range reflect.VisibleFields(t) {
		if field.Anonymous {
			continue // its fields are listed next
		}
		if name, _, _ := strings.Cut(field.Tag.Get("json"), ","); name != "-" && field.IsExported() {
			properties[name] = schemaForType(field.Type)
		}
	}
	maps.Copy(properties, fieldOverrides[t])

	object := strictObject(properties)
	if required, ok := requiredFields[t]; ok {
		object["required"] = required
	}
	return object
}
