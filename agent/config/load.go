package config

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/util/validation/field"
)

const (
	// maxFileSize is the size limit of a ConfigMap, in bytes. It keeps a wrong path, such as /dev/zero, from exhausting
	// memory.
	maxFileSize = 1 << 20
	// maxErrorLines and maxErrorLineLength limit an error message, which quotes the file and is written to the log.
	maxErrorLines      = 100
	maxErrorLineLength = 1000
)

// Load reads the configuration file at path and parses it with Parse. The file must not exceed 1 MiB.
func Load(path string) (*Config, error) {
	data, err := readFile(path)
	if err != nil {
		return nil, fmt.Errorf("read configuration file: %w", err)
	}
	cfg, err := Parse(data)
	if err != nil {
		return nil, fmt.Errorf("invalid configuration file %s:\n%w", path, err)
	}
	return cfg, nil
}

// readFile is like os.ReadFile, but fails if the file exceeds maxFileSize.
func readFile(path string) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	// Reading one extra byte reveals whether the file exceeds the limit.
	data, err := io.ReadAll(io.LimitReader(file, maxFileSize+1))
	if err != nil {
		return nil, err
	}
	if len(data) > maxFileSize {
		return nil, fmt.Errorf("%s is larger than %d bytes", path, maxFileSize)
	}
	return data, nil
}

// Parse decodes a YAML or JSON configuration, applies defaults, validates it, and adds the targets of its presets. If
// the document is well-formed but invalid, the error lists every invalid field with its path, one per line.
func Parse(data []byte) (*Config, error) {
	cfg, decodeErrs, err := decode(data)
	if err != nil {
		// A YAML error can have many lines that quote the file, so limit and escape the lines as for field errors.
		return nil, joinErrorLines(strings.Split(err.Error(), "\n"))
	}
	if errs := validateTypeMeta(cfg); len(errs) > 0 {
		// The document has another schema, so errors about its fields would be noise.
		return nil, joinFieldErrors(errs)
	}

	validationErrs := validateConfig(cfg)
	presetErrs := addPresets(cfg, loadPreset)
	allErrs := mergeErrors(decodeErrs, slices.Concat(validationErrs, presetErrs))
	if len(allErrs) > 0 {
		return nil, joinFieldErrors(allErrs)
	}
	return cfg, nil
}

// mergeErrors concatenates the decoding errors and the validation errors. It omits a validation error if the same field
// or one of its ancestors failed to decode. Validation saw a zero value there instead of the value in the file.
func mergeErrors(decodeErrs, validationErrs field.ErrorList) field.ErrorList {
	undecoded := sets.New[string]()
	for _, err := range decodeErrs {
		undecoded.Insert(err.Field)
	}

	merged := slices.Clone(decodeErrs)
	for _, err := range validationErrs {
		if !hasPathOrAncestor(undecoded, err.Field) {
			merged = append(merged, err)
		}
	}
	return merged
}

// hasPathOrAncestor reports whether paths contains a field path or one of its ancestors. For example, the ancestors of
// entries[0].name are entries and entries[0].
func hasPathOrAncestor(paths sets.Set[string], path string) bool {
	for i, char := range path {
		startsSegment := char == '.' || char == '['
		if startsSegment && paths.Has(path[:i]) {
			return true
		}
	}
	return paths.Has(path)
}

// joinFieldErrors returns an error with one line per field error, so that a long list stays readable.
// ErrorList.ToAggregate would put all errors on a single line.
func joinFieldErrors(errs field.ErrorList) error {
	lines := make([]string, len(errs))
	for i, err := range errs {
		lines[i] = err.Error()
	}
	return joinErrorLines(lines)
}

// joinErrorLines joins the given lines into one error. It limits the number and the length of the lines, and escapes
// control characters.
func joinErrorLines(lines []string) error {
	var out []string
	for _, line := range lines[:min(len(lines), maxErrorLines)] {
		if strings.ContainsFunc(line, unicode.IsControl) {
			line = strconv.Quote(line)
		}
		if len(line) > maxErrorLineLength {
			// The cut may split a multi-byte character. ToValidUTF8 drops the leftover bytes.
			line = strings.ToValidUTF8(line[:maxErrorLineLength], "") + "..."
		}
		out = append(out, line)
	}
	if omitted := len(lines) - len(out); omitted > 0 {
		out = append(out, fmt.Sprintf("and %d more", omitted))
	}
	return errors.New(strings.Join(out, "\n"))
}
