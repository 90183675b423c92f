package config

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/unstale/unstale/internal/textfile"
)

const (
	// maxFileMiB is the size limit of a ConfigMap.
	maxFileMiB = 1
	// maxErrorLines and maxErrorLineLength limit an error message, which quotes the file and is written to the log. A line
	// has room for the names of all presets and their targets.
	maxErrorLines      = 100
	maxErrorLineLength = 4000
)

// Load reads and parses the configuration file at path.
func Load(path string) (*Config, error) {
	data, err := ReadFile(path)
	if err != nil {
		return nil, err
	}
	return ParseFile(path, data)
}

// ReadFile returns the content of a configuration file, which must not exceed 1 MiB.
func ReadFile(path string) ([]byte, error) {
	data, err := textfile.ReadFile(path, maxFileMiB)
	if err != nil {
		return nil, fmt.Errorf("read configuration file: %w", err)
	}
	return data, nil
}

// ParseFile is like Parse, but its error names the file.
func ParseFile(path string, data []byte) (*Config, error) {
	cfg, err := Parse(data)
	if err != nil {
		return nil, fmt.Errorf("invalid configuration file %s:\n%w", path, err)
	}
	return cfg, nil
}

// Parse decodes a YAML or JSON configuration, applies defaults, validates it, and adds the targets of its presets. The
// error has one line for each field that cannot be decoded or, if all can, for each invalid field.
func Parse(data []byte) (*Config, error) {
	if len(data) > maxFileMiB<<20 {
		return nil, fmt.Errorf("the configuration is larger than %d MiB", maxFileMiB)
	}
	cfg, errs, err := decode(data)
	if err != nil {
		return nil, joinErrorLines(strings.Split(err.Error(), "\n"))
	}
	if cfg != nil {
		errs = slices.Concat(validateConfig(cfg), addPresets(cfg), validateEnforce(cfg), validateEnforcedLocks(cfg), validateEnforcedTables(cfg))
		if len(errs) == 0 {
			return cfg, nil
		}
	}

	lines := make([]string, len(errs))
	for i, err := range errs {
		lines[i] = err.Error()
	}
	return nil, joinErrorLines(lines)
}

// joinErrorLines limits the number and the length of the lines, and escapes control characters.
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
