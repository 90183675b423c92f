package config

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation/field"
	kjson "sigs.k8s.io/json"
)

// decode converts a YAML or JSON document to a Config with defaults. The ErrorList has the unknown fields and the values
// that are null or of the wrong type. The error is non-nil if the document is malformed.
func decode(data []byte) (*Config, field.ErrorList, error) {
	data, err := yamlToJSON(data)
	if err != nil {
		return nil, nil, err
	}
	var doc map[string]any
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.UseNumber() // a float64 would round large integers
	if err := decoder.Decode(&doc); err != nil || doc == nil {
		return nil, nil, fmt.Errorf("the file must contain an object with apiVersion: %s and kind: %s", APIVersion, Kind)
	}

	// If the document has another schema, errors about its fields would be noise.
	apiVersion, _ := doc["apiVersion"].(string)
	kind, _ := doc["kind"].(string)
	errs := slices.Concat(
		validateEnum(apiVersion, field.NewPath("apiVersion"), APIVersion),
		validateEnum(kind, field.NewPath("kind"), Kind),
	)
	if len(errs) > 0 {
		return nil, errs, nil
	}

	// Decoding over the defaults keeps an explicit zero value, which may disable a setting or fail validation.
	cfg := defaultConfig()
	cfg.hash = hashOfJSON(data)
	if doc["kernel"] != nil {
		cfg.Kernel = defaultKernel()
	}
	if doc["nodeRecovery"] != nil {
		cfg.NodeRecovery = defaultNodeRecovery()
	}
	if err := decodeStrict(doc, cfg); err != nil {
		return nil, locateErrors(doc, nil, func(value any) error { return decodeStrict(value, &Config{}) }), nil
	}
	if errs := findNulls(doc, nil); len(errs) > 0 {
		return nil, errs, nil
	}
	setRemainingDefaults(cfg)
	return cfg, nil, nil
}

func decodeStrict(value, into any) error {
	data, err := json.Marshal(value)
	if err != nil {
		return err
	}
	strictErrs, err := kjson.UnmarshalStrict(data, into)
	return cmp.Or(err, errors.Join(strictErrs...))
}

// locateErrors returns an error for each innermost part of value that cannot be decoded. The result is empty only if
// value can be decoded. try decodes a document that has nothing but its argument at fldPath.
//
// The decoder's own error is not enough: it has no list indexes, and no field at all for an invalid duration.
func locateErrors(value any, fldPath *field.Path, try func(any) error) field.ErrorList {
	err := try(value)
	if err == nil {
		return nil
	}

	var allErrs field.ErrorList
	if object, ok := value.(map[string]any); ok && try(map[string]any{}) == nil {
		for _, key := range slices.Sorted(maps.Keys(object)) {
			tryField := func(v any) error { return try(map[string]any{key: v}) }
			for _, e := range locateErrors(object[key], fldPath.Child(key), tryField) {
				// An unknown field may only be nested too deeply.
				name := strings.TrimPrefix(e.Field, fldPath.Child(key).String()+".")
				if e.Type == field.ErrorTypeForbidden && try(map[string]any{name: nil}) == nil {
					e.Detail += "; did you mean " + fldPath.Child(name).String() + "?"
				}
				allErrs = append(allErrs, e)
			}
		}
	}
	if list, ok := value.([]any); ok && try([]any{}) == nil {
		for i, item := range list {
			allErrs = append(allErrs, locateErrors(item, fldPath.Index(i), func(v any) error { return try([]any{v}) })...)
		}
	}
	if len(allErrs) > 0 {
		return allErrs
	}

	if _, ok := errors.AsType[kjson.FieldError](err); ok {
		return field.ErrorList{field.Forbidden(fldPath, "unknown field")}
	}
	// A string that was rejected as a path, a pattern or the like needs the reason instead of the type.
	if _, isString := value.(string); !isString || try("text") != nil {
		for _, expected := range valueTypes {
			if try(expected.example) == nil {
				return field.ErrorList{field.TypeInvalid(fldPath, value, "must be "+expected.description)}
			}
		}
	}
	return field.ErrorList{field.Invalid(fldPath, field.OmitValueType{}, err.Error())}
}

// valueTypes describes the type of a field by the first example that the field accepts.
var valueTypes = []struct {
	example     any
	description string
}{
	{"text", "a string; quote numbers and words such as true, yes or off"},
	{"1s", "a duration of at least 1s, such as 90s, 5m or 2d"},
	{"1%", "a whole percentage such as 40%"},
	{true, "true or false"},
	{1, "an integer within the range of the field"},
	{[]any{}, "a list"},
	{map[string]any{}, "an object"},
}
