package framework

import (
	"encoding/json"
	"flag"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "write the golden files instead of comparing with them")

// Equal compares two values, and shows them as JSON where they differ.
func Equal[T any](t testing.TB, got, want T) {
	t.Helper()
	if reflect.DeepEqual(got, want) {
		return
	}
	g, _ := json.MarshalIndent(got, "", " ")
	w, _ := json.MarshalIndent(want, "", " ")
	t.Errorf("got\n%s\nwant\n%s", g, w)
}

// AssertGolden compares a text with a golden file. With the flag -update it writes the file first.
func AssertGolden(t testing.TB, file, got string) {
	t.Helper()
	if *update {
		if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if want := ReadFile(t, file); got != want {
		t.Errorf("%s differs (go test -update writes it anew): got\n%s\nwant\n%s", file, got, want)
	}
}

// ReadMarkdownFiles returns the texts of all Markdown files for readers, by their paths from the module's folder; root leads
// there.
func ReadMarkdownFiles(t testing.TB, root string) map[string]string {
	t.Helper()
	all := map[string]string{}
	for _, pattern := range []string{"*.md", "docs/*.md", "docs/*/*.md", "examples/*.md", "examples/*/*.md"} {
		files, err := filepath.Glob(filepath.Join(root, pattern))
		if err != nil {
			t.Fatal(err)
		}
		for _, file := range files {
			all[strings.TrimPrefix(file, root+"/")] = ReadFile(t, file)
		}
	}
	if len(all) < 25 {
		t.Fatalf("only %d documents were found", len(all))
	}
	return all
}

// ReadFile returns what a file says.
func ReadFile(t testing.TB, file string) string {
	t.Helper()
	data, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}
