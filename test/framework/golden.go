package framework

import (
	"flag"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

var update = flag.Bool("update", false, "rewrite golden files instead of comparing against them")

// Equal reports a test error, with a diff, unless the values are deeply equal.
func Equal[T any](t testing.TB, got, want T) {
	t.Helper()
	if reflect.DeepEqual(got, want) {
		return
	}
	diff := cmp.Diff(want, got, cmp.Exporter(func(reflect.Type) bool { return true }))
	if diff == "" { // an Equal method, such as that of time.Time, hides the difference
		t.Errorf("got\n%#v\nwant\n%#v", got, want)
		return
	}
	t.Errorf("unexpected value (-want +got):\n%s", diff)
}

// AssertGolden reports a test error unless got equals the contents of a golden file. With the -update flag, it rewrites
// the file instead.
func AssertGolden(t testing.TB, file, got string) {
	t.Helper()
	if *update {
		if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if want := ReadFile(t, file); got != want {
		t.Errorf("%s differs (run go test -update to rewrite it) (-want +got):\n%s", file,
			cmp.Diff(strings.Split(want, "\n"), strings.Split(got, "\n")))
	}
}

// ReadMarkdownFiles returns the contents of the documentation files under the repository's root directory. The keys are
// paths relative to that directory. ReadMarkdownFiles fails the test if it finds implausibly few files, because a wrong
// directory would otherwise make documentation checks pass.
func ReadMarkdownFiles(t testing.TB, root string) map[string]string {
	t.Helper()
	const minFiles = 20

	contents := map[string]string{}
	for _, pattern := range []string{"*.md", "docs/*.md", "docs/*/*.md", "examples/*.md"} {
		files, err := filepath.Glob(filepath.Join(root, pattern))
		if err != nil {
			t.Fatal(err)
		}
		for _, file := range files {
			relativePath := strings.TrimPrefix(file, root+"/")
			contents[relativePath] = ReadFile(t, file)
		}
	}
	if len(contents) < minFiles {
		t.Fatalf("found only %d Markdown files; is %s the root of the repository?", len(contents), root)
	}
	return contents
}

// ReadFile returns the contents of a file, or fails the test.
func ReadFile(t testing.TB, file string) string {
	t.Helper()
	data, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}
