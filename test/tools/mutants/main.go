// Command mutants verifies that a test covers each safety check. It disables one check at a time with a build overlay,
// and exits with status 1 if the check's test still passes. An optional argument selects the mutants whose name or test
// package contains it. Without root, it skips the mutants whose test has the build tag kernel. It must run in the repository root.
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
	"regexp"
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

var (
	isRoot           = os.Geteuid() == 0
	kernelConstraint = regexp.MustCompile(`^//go:build (.* )?kernel\n`)
)

func main() {
	check := flag.Bool("check", false, "only verify that each mutant applies to the source, and that its test exists")
	flag.Parse()
	var err error
	if *check {
		for _, m := range mutants {
			_, applyErr := m.apply()
			_, findErr := m.findTest()
			err = errors.Join(err, applyErr, findErr)
		}
	} else {
		err = run(flag.Arg(0))
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "mutants:", err)
		os.Exit(1)
	}
}

// run tests the selected mutants, and prints the outcome of each. A mutant is selected if its name or its test package
// contains the filter string. run returns an error if a test does not catch its mutant.
func run(filter string) error {
	var selected []mutant
	for _, m := range mutants {
		if !strings.Contains(m.name, filter) && !strings.Contains(m.pkg, filter) {
			continue
		}
		source, err := m.findTest()
		if err != nil {
			return err
		}
		if kernelConstraint.Match(source) && !isRoot {
			fmt.Printf("skipped  %s (requires root)\n", m.name)
			continue
		}
		selected = append(selected, m)
	}
	if len(selected) == 0 {
		return fmt.Errorf("no mutant that can run here matches %q", filter)
	}
	if err := checkBaseline(selected); err != nil {
		return err
	}

	dir, err := os.MkdirTemp("", "mutants")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	var errs []error
	for _, m := range selected {
		start := time.Now()
		outcome := "caught"
		if err := m.expectFailure(dir); err != nil {
			outcome = "MISSED"
			errs = append(errs, fmt.Errorf("%s: %w", m.name, err))
		}
		fmt.Printf("%s  %s (%.0fs)\n", outcome, m.name, time.Since(start).Seconds())
	}
	return errors.Join(errs...)
}

// checkBaseline returns an error unless the tests of the selected mutants pass on the unmodified source. A test that
// already fails would appear to catch its mutant.
func checkBaseline(selected []mutant) error {
	patternsByPackage := map[string][]string{}
	for _, m := range selected {
		patternsByPackage[m.pkg] = append(patternsByPackage[m.pkg], m.testPattern())
	}
	for pkg, patterns := range patternsByPackage {
		if out, err := goTest("-run", strings.Join(patterns, "|"), pkg); err != nil {
			return fmt.Errorf("the tests fail without a mutation: %w\n%s", err, out)
		}
	}
	return nil
}

// goTest runs go test until the first failure, and returns its combined output.
func goTest(args ...string) ([]byte, error) {
	flags := []string{"test", "-failfast", "-vet=off"}
	if isRoot {
		flags = append(flags, "-tags=grpcnotrace,kernel")
	}
	return exec.Command("go", append(flags, args...)...).CombinedOutput()
}

// testPattern returns a -run pattern that matches exactly the mutant's test. go test matches each level of a subtest's
// name separately, so each level is anchored.
func (m *mutant) testPattern() string {
	return "^" + strings.ReplaceAll(m.test, "/", "$/^") + "$"
}

// expectFailure returns an error unless the mutant compiles and its test fails. It writes the overlay to dir.
func (m *mutant) expectFailure(dir string) error {
	overlay, err := m.writeOverlay(dir)
	if err != nil {
		return err
	}

	// The exit status cannot tell a failed test from a failed build, so check the output instead.
	out, _ := goTest("-overlay", overlay, "-run", m.testPattern(), m.pkg)
	if !bytes.Contains(out, []byte("--- FAIL: "+m.test)) {
		return fmt.Errorf("%s did not fail:\n%s", m.test, out)
	}
	return nil
}

// findTest returns the content of the file that declares the mutant's top-level test.
func (m *mutant) findTest() ([]byte, error) {
	name, _, _ := strings.Cut(m.test, "/")
	files, _ := filepath.Glob(filepath.Join(m.pkg, "*_test.go"))
	for _, file := range files {
		source, err := os.ReadFile(file)
		if err != nil || bytes.Contains(source, []byte("\nfunc "+name+"(")) {
			return source, err
		}
	}
	return nil, fmt.Errorf("%s has no %s; update the mutant in test/tools/mutants", m.pkg, name)
}

// apply returns the mutated content of the file.
func (m *mutant) apply() (string, error) {
	source, err := os.ReadFile(m.file)
	if err != nil {
		return "", err
	}
	if n := strings.Count(string(source), m.original); n != 1 {
		return "", fmt.Errorf("%s contains %q %d times, want once; update the mutant in test/tools/mutants", m.file, m.original, n)
	}
	return strings.Replace(string(source), m.original, m.replacement, 1), nil
}

// writeOverlay writes the mutated file to dir, and returns the path to pass to the go command's -overlay flag.
func (m *mutant) writeOverlay(dir string) (string, error) {
	mutated, err := m.apply()
	if err != nil {
		return "", err
	}
	mutatedPath := filepath.Join(dir, "mutant.go")
	if err := os.WriteFile(mutatedPath, []byte(mutated), 0o600); err != nil {
		return "", err
	}

	content, err := json.Marshal(map[string]map[string]string{"Replace": {m.file: mutatedPath}})
	if err != nil {
		return "", err
	}
	overlayPath := filepath.Join(dir, "overlay.json")
	return overlayPath, os.WriteFile(overlayPath, content, 0o600)
}
