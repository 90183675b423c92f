package config

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/validation/field"
	kjson "sigs.k8s.io/json"
)

var durationType = reflect.TypeFor[metav1.Duration]()

// decode converts a YAML or JSON document to a Config with defaults. Unknown fields and values of the wrong type are
// skipped and returned in the ErrorList. The error is non-nil if the document cannot be decoded at all.
func decode(data []byte) (*Config, field.ErrorList, error) {
	doc, err := parseDocument(data)
	if err != nil {
		return nil, nil, err
	}

	// Defaults are applied to the untyped document, where an absent field still differs from a zero value.
	allErrs := normalizeObject(doc, reflect.TypeFor[Config](), nil)
	normalized, err := json.Marshal(doc)
	if err != nil {
		return nil, nil, err
	}

	cfg := &Config{}
	strictErrs, err := kjson.UnmarshalStrict(normalized, cfg, kjson.DisallowUnknownFields)
	if err != nil {
		return nil, nil, err
	}
	for _, strictErr := range strictErrs {
		fieldErr, ok := errors.AsType[kjson.FieldError](strictErr)
		if !ok {
			return nil, nil, strictErr
		}
		allErrs = append(allErrs, field.Forbidden(field.NewPath(fieldErr.FieldPath()), "unknown field"))
	}

	setDependentDefaults(cfg)
	return cfg, allErrs, nil
}

// parseDocument converts a YAML or JSON document to an untyped JSON object. It fails if the document is not an object.
func parseDocument(data []byte) (map[string]any, error) {
	jsonData, err := yamlToJSON(data)
	if err != nil {
		return nil, err
	}

	var doc map[string]any
	decoder := json.NewDecoder(bytes.NewReader(jsonData))
	decoder.UseNumber() // a float64 cannot hold a 64-bit mask
	if err := decoder.Decode(&doc); err != nil || doc == nil {
		return nil, fmt.Errorf("the file must contain an object with apiVersion: %s and kind: %s", APIVersion, Kind)
	}
	return doc, nil
}

// normalizeObject prepares obj for decoding into the struct type t. It replaces absent and null fields with their
// defaults, and reports and removes values of the wrong type. Unknown fields are left for UnmarshalStrict to report.
//
// Types are checked here because UnmarshalStrict returns only the first type error, without list indexes, and does not
// name the field of an invalid duration.
func normalizeObject(obj map[string]any, t reflect.Type, fldPath *field.Path) field.ErrorList {
	var allErrs field.ErrorList
	for f := range t.Fields() {
		name := jsonName(f)
		value := obj[name]
		if value == nil && isObjectType(f.Type) {
			value = map[string]any{} // an omitted struct still gets the defaults of its fields
		}
		if value != nil {
			var errs field.ErrorList
			value, errs = normalizeValue(value, f.Type, fldPath.Child(name))
			allErrs = append(allErrs, errs...)
		}

		// At this point, value is nil if the field is absent, null or of the wrong type.
		if value == nil {
			value = fieldDefaults[t][name]
		}
		if value == nil {
			delete(obj, name)
		} else {
			obj[name] = value
		}
	}
	return allErrs
}

// normalizeValue checks that a value can be decoded into t, and applies normalizeObject to every nested object. It
// modifies maps and lists in place. It returns the value and the errors of the nested values. If the value itself has
// the wrong type, normalizeValue returns nil and a type error.
func normalizeValue(value any, t reflect.Type, fldPath *field.Path) (any, field.ErrorList) {
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	obj, isObject := value.(map[string]any)
	list, isList := value.([]any)
	switch {
	case isObject && isObjectType(t):
		return obj, normalizeObject(obj, t, fldPath)
	case isObject && t.Kind() == reflect.Map:
		return obj, normalizeMap(obj, t.Elem(), fldPath)
	case isList && t.Kind() == reflect.Slice:
		return list, normalizeList(list, t.Elem(), fldPath)
	case !canDecode(value, t):
		return nil, field.ErrorList{newTypeError(fldPath, value, t)}
	}
	return value, nil
}

// normalizeMap applies normalizeValue to each value of obj. It sorts the keys so that the errors have a stable order.
func normalizeMap(obj map[string]any, valueType reflect.Type, fldPath *field.Path) field.ErrorList {
	var allErrs field.ErrorList
	for _, key := range slices.Sorted(maps.Keys(obj)) {
		value, errs := normalizeValue(obj[key], valueType, fldPath.Key(key))
		obj[key] = value
		allErrs = append(allErrs, errs...)
	}
	return allErrs
}

// normalizeList applies normalizeValue to each item of a list, and reports null items. It replaces an item of the wrong
// type with null. Removing the item would shift the indexes in the errors about later items.
func normalizeList(list []any, itemType reflect.Type, fldPath *field.Path) field.ErrorList {
	var allErrs field.ErrorList
	for i, item := range list {
		if item == nil {
			allErrs = append(allErrs, newTypeError(fldPath.Index(i), item, itemType))
			continue
		}
		normalized, errs := normalizeValue(item, itemType, fldPath.Index(i))
		list[i] = normalized
		allErrs = append(allErrs, errs...)
	}
	return allErrs
}

// isObjectType reports whether t is a struct that is encoded as a JSON object. metav1.Duration is encoded as a string.
func isObjectType(t reflect.Type) bool {
	return t.Kind() == reflect.Struct && t != durationType
}

// jsonName returns the name in a field's json tag, without options such as omitempty.
func jsonName(f reflect.StructField) string {
	name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
	return name
}

// canDecode reports whether the JSON form of value can be decoded into t.
func canDecode(value any, t reflect.Type) bool {
	data, err := json.Marshal(value)
	if err != nil {
		return false
	}
	into := reflect.New(t).Interface()
	return kjson.UnmarshalCaseSensitivePreserveInts(data, into) == nil
}

// newTypeError returns the error for a value that cannot be decoded into t. The message describes the expected value in
// the user's terms, such as "a list", instead of naming the Go type.
func newTypeError(fldPath *field.Path, value any, t reflect.Type) *field.Error {
	var want string
	switch {
	case t == durationType:
		want = "a duration such as 90s or 5m"
	case t == reflect.TypeFor[Percent]():
		want = "a whole percentage such as 40%"
	case t.Kind() == reflect.String:
		want = "a string"
		switch value.(type) {
		case bool, json.Number:
			want += "; quote numbers and words such as true, yes or off"
		}
	case t.Kind() == reflect.Bool:
		want = "true or false"
	case t.Kind() == reflect.Slice:
		want = "a list"
	case reflect.Zero(t).CanInt():
		want = "an integer"
	case reflect.Zero(t).CanUint():
		want = fmt.Sprintf("an integer between 0 and %d", maxUint(t.Bits()))
	default:
		want = "an object"
	}
	return field.TypeInvalid(fldPath, value, "must be "+want)
}

// maxUint returns the largest unsigned integer of the given width, which must be between 1 and 64 bits.
func maxUint(bits int) uint64 {
	return ^uint64(0) >> (64 - bits)
}
