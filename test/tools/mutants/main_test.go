package main

import (
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/unstale/unstale/test/framework"
)

// TestMutantsAreCurrent fails if a mutant names a missing test, no longer matches the source or no longer compiles.
// Running the tests against each mutant takes too long for every commit; "make mutants" does that.
func TestMutantsAreCurrent(t *testing.T) {
	t.Chdir("../../..")
	for _, m := range mutants {
		t.Run(m.name, func(t *testing.T) {
			test, _, _ := strings.Cut(m.test, "/")
			files, _ := filepath.Glob(m.pkg + "/*_test.go")
			if !slices.ContainsFunc(files, func(file string) bool { return strings.Contains(framework.ReadFile(t, file), "func "+test+"(") }) {
				t.Errorf("%s has no %s", m.pkg, test)
			}
			overlay, err := m.writeOverlay(t.TempDir())
			if err != nil {
				t.Fatal(err)
			}
			if testing.Short() {
				return
			}
			build := exec.CommandContext(t.Context(), "go", "build", "-overlay", overlay, "./"+path.Dir(m.file))
			if out, err := build.CombinedOutput(); err != nil {
				t.Errorf("mutant does not compile: %v\n%s", err, out)
			}
		})
	}
}
