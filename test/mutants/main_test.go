package main

import (
	"os/exec"
	"path"
	"testing"
)

// TestMutantsAreCurrent fails if a mutant no longer matches the source or no longer compiles. Running the tests against
// each mutant takes too long for every commit; "make mutants" does that.
func TestMutantsAreCurrent(t *testing.T) {
	t.Chdir("../..")
	for _, s := range suites {
		for i, m := range s.mutants {
			t.Run(m.line, func(t *testing.T) {
				overlay, err := m.write(t.TempDir(), i)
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
}
