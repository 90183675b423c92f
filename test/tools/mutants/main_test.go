package main

import (
	"os/exec"
	"path"
	"path/filepath"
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
			if !hasTest(t, m.pkg, test) {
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

// hasTest reports whether the package in dir declares the named top-level test.
func hasTest(t *testing.T, dir, test string) bool {
	t.Helper()
	files, _ := filepath.Glob(dir + "/*_test.go")
	for _, file := range files {
		if strings.Contains(framework.ReadFile(t, file), "func "+test+"(") {
			return true
		}
	}
	return false
}
