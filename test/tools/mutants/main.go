// Command mutants verifies that a test covers each safety check. It disables one check at a time with a build overlay,
// and exits with status 1 if the check's test still passes. An optional argument selects the mutants whose name or test
// package contains it. It must run in the repository root.
package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// mutant is a source change that disables one check.
type mutant struct {
	name      string // the guarantee that the change breaks
	pkg, test string // the test or subtest that must fail
	// original must occur exactly once in file.
	file, original, replacement string
}

func main() {
	flag.Parse()
	if err := run(flag.Arg(0)); err != nil {
		fmt.Fprintln(os.Stderr, "mutants:", err)
		os.Exit(1)
	}
}

func run(filter string) error {
	selected := slices.DeleteFunc(slices.Clone(mutants), func(m mutant) bool {
		return !strings.Contains(m.name, filter) && !strings.Contains(m.pkg, filter)
	})
	if len(selected) == 0 {
		return fmt.Errorf("no mutant matches %q", filter)
	}
	patterns := map[string][]string{}
	for _, m := range selected {
		patterns[m.pkg] = append(patterns[m.pkg], m.testPattern())
	}
	for pkg, tests := range patterns {
		if out, err := goTest("-run", strings.Join(tests, "|"), pkg); err != nil {
			return fmt.Errorf("the tests fail without a mutation: %w\n%s", err, out)
		}
	}

	dir, err := os.MkdirTemp("", "mutants")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	var errs []error
	for _, m := range selected {
		start, outcome := time.Now(), "caught"
		if err := m.expectFailure(dir); err != nil {
			outcome, errs = "MISSED", append(errs, fmt.Errorf("%s: %w", m.name, err))
		}
		fmt.Printf("%s  %s (%.0fs)\n", outcome, m.name, time.Since(start).Seconds())
	}
	return errors.Join(errs...)
}

func goTest(args ...string) ([]byte, error) {
	return exec.Command("go", append([]string{"test", "-failfast", "-vet=off"}, args...)...).CombinedOutput()
}

func (m *mutant) testPattern() string { return "^" + strings.ReplaceAll(m.test, "/", "$/^") + "$" }

// expectFailure returns an error unless the mutant compiles and its test fails.
func (m *mutant) expectFailure(dir string) error {
	overlay, err := m.writeOverlay(dir)
	if err != nil {
		return err
	}
	if out, _ := goTest("-overlay", overlay, "-run", m.testPattern(), m.pkg); !bytes.Contains(out, []byte("--- FAIL: "+m.test)) {
		return fmt.Errorf("%s did not fail:\n%s", m.test, out)
	}
	return nil
}

// writeOverlay writes the mutated file to dir, and returns the path to pass to the go command's -overlay flag.
func (m *mutant) writeOverlay(dir string) (string, error) {
	source, err := os.ReadFile(m.file)
	if err != nil {
		return "", err
	}
	if n := strings.Count(string(source), m.original); n != 1 {
		return "", fmt.Errorf("%s contains %q %d times, want once; update test/tools/mutants/mutants.go", m.file, m.original, n)
	}
	mutated, overlay := filepath.Join(dir, "mutant.go"), filepath.Join(dir, "overlay.json")
	if err := os.WriteFile(mutated, []byte(strings.Replace(string(source), m.original, m.replacement, 1)), 0o600); err != nil {
		return "", err
	}
	content, err := json.Marshal(map[string]map[string]string{"Replace": {m.file: mutated}})
	if err != nil {
		return "", err
	}
	return overlay, os.WriteFile(overlay, content, 0o600)
}
