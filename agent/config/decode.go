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
	data, err := yamlToJSON(data)
	if err != nil {
		return nil, nil, err
	}
	var doc map[string]any
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.UseNumber() // a float64 cannot hold a 64-bit mask
	if err := decoder.Decode(&doc); err != nil || doc == nil {
		return nil, nil, fmt.Errorf("the file must contain an object with apiVersion: %s and kind: %s", APIVersion, Kind)
	}
	allErrs := normalizeObject(doc, reflect.TypeFor[Config](), nil)
	if data, err = json.Marshal(doc); err != nil {
		return nil, nil, err
	}

	cfg := &Config{}
	strictErrs, err := kjson.UnmarshalStrict(data, cfg, kjson.DisallowUnknownFields)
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

// normalizeValue applies normalizeObject to every object in value. It returns the updated value, or nil and an error if
// value cannot be decoded into t.
func normalizeValue(value any, t reflect.Type, fldPath *field.Path) (any, field.ErrorList) {
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	obj, isObject := value.(map[string]any)
	list, isList := value.([]any)
	var allErrs, errs field.ErrorList
	switch {
	case isObject && isObjectType(t):
		allErrs = normalizeObject(obj, t, fldPath)
	case isObject && t.Kind() == reflect.Map:
		for _, key := range slices.Sorted(maps.Keys(obj)) {
			obj[key], errs = normalizeValue(obj[key], t.Elem(), fldPath.Key(key))
			allErrs = append(allErrs, errs...)
		}
	case isList && t.Kind() == reflect.Slice:
		for i, item := range list {
			if item == nil {
				allErrs = append(allErrs, newTypeError(fldPath.Index(i), item, t.Elem()))
				continue
			}
			list[i], errs = normalizeValue(item, t.Elem(), fldPath.Index(i))
			allErrs = append(allErrs, errs...)
		}
	case !canDecode(value, t):
		return nil, field.ErrorList{newTypeError(fldPath, value, t)}
	}
	return value, allErrs
}

// isObjectType reports whether t is a struct that is encoded as a JSON object.
func isObjectType(t reflect.Type) bool {
	return t.Kind() == reflect.Struct && t != durationType
}

func jsonName(f reflect.StructField) string {
	name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
	return name
}

// canDecode reports whether the JSON form of value can be decoded into t.
func canDecode(value any, t reflect.Type) bool {
	data, err := json.Marshal(value)
	return err == nil && kjson.UnmarshalCaseSensitivePreserveInts(data, reflect.New(t).Interface()) == nil
}

// newTypeError returns the error for a value that cannot be decoded into t.
func newTypeError(fldPath *field.Path, value any, t reflect.Type) *field.Error {
	var want string
	switch zero := reflect.Zero(t); {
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
	case zero.CanInt():
		want = "an integer"
	case zero.CanUint():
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
