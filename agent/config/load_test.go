package config

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/util/sets"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/test/framework"
)

const (
	// header is the smallest valid configuration.
	header = "apiVersion: unstale.dev/v1alpha1\nkind: AgentConfiguration\n"
	// minimalEntryTarget is a valid entries section. Append indented lines to set more fields of its target.
	minimalEntryTarget = `
entries:
- name: a
  resource: {version: v1, resource: things}
  paths: [{path: status.nodes}]
`
	allFieldsFile = "testdata/all-fields.yaml"
)

// mustParse parses header followed by body, and fails the test if the result is invalid.
func mustParse(t *testing.T, body string) *Config {
	t.Helper()
	cfg, err := Parse([]byte(header + body))
	if err != nil {
		t.Fatalf("Parse(%q) failed:\n%v", body, err)
	}
	cfg.hash = Hash{} // so that equivalent files give equal results
	return cfg
}

// assertSingleError parses a file that consists of the standard header and the given body. It expects exactly one
// error, with the given prefix.
func assertSingleError(t *testing.T, body, prefix string) {
	t.Helper()
	_, err := Parse([]byte(header + body))
	if err == nil || !strings.HasPrefix(err.Error(), prefix) || strings.Contains(err.Error(), "\n") {
		t.Errorf("Parse(%q) error = %v, want a single error that starts with %q", body, err, prefix)
	}
}

// TestErrorMessages compares the error for each testdata/errors/NAME.yaml with NAME.txt. Run it with -update to rewrite
// the golden files.
func TestErrorMessages(t *testing.T) {
	for _, file := range mustGlob(t, "testdata/errors/*.yaml") {
		t.Run(filepath.Base(file), func(t *testing.T) {
			cfg, err := Parse([]byte(framework.ReadFile(t, file)))
			if err == nil || cfg != nil {
				t.Fatalf("Parse() = %v, %v, want only an error", cfg, err)
			}
			framework.AssertGolden(t, strings.TrimSuffix(file, ".yaml")+".txt", err.Error()+"\n")
		})
	}
}

// mustGlob returns the files that match pattern, and fails the test if there are none.
func mustGlob(t testing.TB, pattern string) []string {
	t.Helper()
	files, err := filepath.Glob(pattern)
	if err != nil || len(files) == 0 {
		t.Fatalf("no files match %s: %v", pattern, err)
	}
	return files
}

// TestErrorMessageLimits verifies that a file cannot cause an error message of unbounded size, or one with control
// characters.
func TestErrorMessageLimits(t *testing.T) {
	t.Run("many errors", func(t *testing.T) {
		// Each item has the wrong type, and so causes one error.
		body := "presets:\n" + strings.Repeat("- 1\n", maxErrorLines+7)
		_, err := Parse([]byte(header + body))
		if err == nil {
			t.Fatal("Parse() succeeded, want an error")
		}
		lines := strings.Split(err.Error(), "\n")
		if len(lines) != maxErrorLines+1 || lines[maxErrorLines] != "and 7 more" {
			t.Errorf("error = %v, want %d lines followed by a count of the rest", err, maxErrorLines)
		}
	})
	t.Run("long value", func(t *testing.T) {
		_, err := Parse([]byte(header + "paused: " + strings.Repeat("é", 10*maxErrorLineLength)))
		if err == nil || len(err.Error()) > maxErrorLineLength+len("...") {
			t.Errorf("error = %v, want it truncated to %d bytes", err, maxErrorLineLength)
		}
	})
	t.Run("control characters", func(t *testing.T) {
		// The unknown field's name contains a newline and an escape character, so the whole error line is quoted.
		assertSingleError(t, `"a\nb\e": 1`, `"a\nb\x1b: Forbidden: unknown field"`)
	})
}

// TestAllFieldsFileIsComplete fails if a field was added to the types but not to allFieldsFile.
func TestAllFieldsFileIsComplete(t *testing.T) {
	var doc any
	if err := yaml.Unmarshal([]byte(framework.ReadFile(t, allFieldsFile)), &doc); err != nil {
		t.Fatal(err)
	}
	declared := typeFieldPaths(reflect.TypeFor[Config](), "")
	found := documentFieldPaths(doc, "")
	for path := range found.Clone() { // the two lists have the same type
		found.Insert(strings.Replace(path, ".entries.", ".objects.", 1), strings.Replace(path, ".objects.", ".entries.", 1))
	}
	missing := declared.Difference(found)
	if len(missing) > 0 {
		t.Errorf("%s does not set %v", allFieldsFile, sets.List(missing))
	}
}

// typeFieldPaths returns the dotted paths of all fields reachable from typ, without list indexes.
func typeFieldPaths(typ reflect.Type, prefix string) sets.Set[string] {
	if typ.Kind() == reflect.Pointer || typ.Kind() == reflect.Slice {
		return typeFieldPaths(typ.Elem(), prefix)
	}
	paths := sets.New[string]()
	if typ.Kind() != reflect.Struct {
		return paths
	}
	for f := range typ.Fields() {
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		if f.Anonymous {
			paths = paths.Union(typeFieldPaths(f.Type, prefix))
		} else if name != "" && name != "-" {
			paths = paths.Union(typeFieldPaths(f.Type, prefix+"."+name)).Insert(prefix + "." + name)
		}
	}
	return paths
}

// documentFieldPaths returns the dotted paths of all keys in a decoded JSON value, without list indexes.
func documentFieldPaths(value any, prefix string) sets.Set[string] {
	paths := sets.New[string]()
	switch value := value.(type) {
	case []any:
		for _, item := range value {
			paths = paths.Union(documentFieldPaths(item, prefix))
		}
	case map[string]any:
		for key, child := range value {
			path := prefix + "." + key
			paths.Insert(path)
			paths = paths.Union(documentFieldPaths(child, path))
		}
	}
	return paths
}

// TestJSONRoundTrip checks that the effective configuration, which the agent serves as JSON, is itself a valid and
// equivalent configuration file.
func TestJSONRoundTrip(t *testing.T) {
	for name, text := range map[string]string{
		"all fields":          framework.ReadFile(t, allFieldsFile),
		"presets":             header + "presets: [nri-plugins, nfd]",
		"empty node selector": header + "nodeRecovery: {taint: {nodeSelector: {}}}",
	} {
		t.Run(name, func(t *testing.T) {
			original, err := Parse([]byte(text))
			if err != nil {
				t.Fatal(err)
			}
			data, err := json.Marshal(original)
			if err != nil {
				t.Fatal(err)
			}
			decoded, err := Parse(data)
			if err != nil {
				t.Fatalf("Parse(%s) failed:\n%v", data, err)
			}
			if encode(t, decoded) != string(data) {
				t.Errorf("the configuration changed after a round trip through %s", data)
			}
		})
	}
}

// encode returns the effective configuration as JSON, for comparisons.
func encode(t *testing.T, cfg *Config) string {
	t.Helper()
	data, err := json.Marshal(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

// writeTempFile creates a temporary file with the given content and returns its path.
func writeTempFile(t *testing.T, content string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "config.yaml")
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// padWithComment appends a comment to text so that the result is size bytes long.
func padWithComment(text string, size int) string {
	return text + strings.Repeat("#", size-len(text))
}

func TestLoadFileOfMaximumSize(t *testing.T) {
	cfg, err := Load(writeTempFile(t, padWithComment(header+"gracePeriod: 30s\n", maxFileMiB<<20)))
	if err != nil {
		t.Fatal(err)
	}
	framework.Equal(t, cfg.GracePeriod.Duration, 30*time.Second)
}

// TestLoadErrors verifies that each error of Load names the file, and that a missing file can be detected with
// errors.Is.
func TestLoadErrors(t *testing.T) {
	missing := filepath.Join(t.TempDir(), "missing")
	for _, test := range []struct{ name, path, wantErr string }{
		{name: "missing file", path: missing, wantErr: "read configuration file"},
		{name: "directory", path: t.TempDir(), wantErr: "read configuration file"},
		{
			name:    "file too large",
			path:    writeTempFile(t, padWithComment(header, maxFileMiB<<20+1)),
			wantErr: "larger than 1 MiB",
		},
		{name: "invalid field", path: writeTempFile(t, header+"gracePeriod: 0s"), wantErr: "\ngracePeriod: Invalid value"},
	} {
		t.Run(test.name, func(t *testing.T) {
			cfg, err := Load(test.path)
			if err == nil || cfg != nil {
				t.Fatalf("Load() = %v, %v, want only an error", cfg, err)
			}
			if !strings.Contains(err.Error(), test.wantErr) || !strings.Contains(err.Error(), test.path) {
				t.Errorf("error = %q, want it to contain the path and %q", err, test.wantErr)
			}
		})
	}
	if _, err := Load(missing); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("error = %v, want it to wrap fs.ErrNotExist", err)
	}
}

// FuzzParse checks that Parse never panics, that its errors are bounded, and that an accepted configuration is
// deterministic and can be converted.
func FuzzParse(f *testing.F) {
	for _, pattern := range []string{"testdata/*.yaml", "testdata/errors/*.yaml"} {
		for _, file := range mustGlob(f, pattern) {
			f.Add([]byte(framework.ReadFile(f, file)))
		}
	}
	for _, preset := range Presets() {
		f.Add([]byte(preset.YAML))
	}
	// This seed has the YAML features that Parse rejects: an anchor, a merge key, a complex key, a tag and a second document.
	f.Add([]byte("a: &a [x]\nb: {<<: {c: *a}, ? [d] : !!binary eA==}\n---\n"))

	f.Fuzz(func(t *testing.T, data []byte) {
		cfg, err := Parse(data)
		if err != nil {
			if cfg != nil || err.Error() == "" || strings.Count(err.Error(), "\n") > maxErrorLines {
				t.Fatalf("Parse() = %v, %q, want only a non-empty, bounded error", cfg, err)
			}
			return
		}

		second, err := Parse(data)
		if err != nil || encode(t, second) != encode(t, cfg) {
			t.Errorf("second Parse() = %v, %v, want %v", second, err, cfg)
		}

		for _, target := range cfg.StatusTargets() {
			if err := target.Complete(); err != nil {
				t.Errorf("the library rejects a target of a valid file: %v", err)
			}
		}
		// The conversions panic on a malformed value that validation has missed.
		if cfg.Kernel != nil {
			cfg.Kernel.Targets(cfg.Modes(), "linux", nil)
		}
		if cfg.NodeRecovery != nil {
			cfg.RecoveryOptions("test")
		}
	})
}
