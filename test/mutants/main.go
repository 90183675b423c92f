// Command mutants shows that the random tests notice each line of what they test: the rule for removal, and what keeps
// the SweepReport right. It leaves out one line after the other, and runs them. It exits with 1 if they pass without
// one. With an argument it tries only lines that have these words.
package main

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// A mutant is the code without one line.
type mutant struct {
	line string // that is left out, in words
	file string
	old  string // what stands there once
	new  string
}

// A suite is a few random tests with the lines that they must notice.
type suite struct {
	tests   []string // arguments of go test
	mutants []mutant
}

// suites are about the rule for removal, with histories of a cluster and of the checks of one node, and about the
// SweepReport.
var suites = []suite{
	{[]string{"-run", "^(TestHistories|TestCandidateAgreesWithPlainWords)$", "./status", "./agent"}, rule},
	{[]string{"-run", "^TestReportHistor", "./agent"}, report},
}

var report = []mutant{
	{"agents that have just left are not added", "agent/sweepreport.go", "ending || m.Generation == 0",
		"ending && false || m.Generation == 0"},
	{"an entry goes with its agent's stop", "agent/sweepreport.go", "delete(s.Nodes, node)", "_ = node"},
	{"an entry without a member goes", "agent/sweepreport.go", "now.Sub(noMember[name]) < absentAfter", "true"},
	{"the owner reads the SweepReport now and then", "agent/sweepreport.go",
		"r.lookAt = now.Add(min(time.Duration(c.SweepInterval), repeatAfter))",
		"r.lookAt = now.Add(time.Duration(c.SweepInterval))"},
	{"a lost answer counts once", "status/sweepreport.go", "bytes.Equal(now, written)", "bytes.Equal(now, nil)"},
	{"young agents are asked last", "agent/owners.go",
		"return append(gossip.Rank(settled, key), gossip.Rank(young, key)...)",
		"_ = young\n\treturn gossip.Rank(settled, key)"},
	{"impostors are not asked", "agent/owners.go", "return o.impostor[addressOf(m)]", "return false"},
	{"new names end nobody's work", "agent/owners.go", "if o.proved != nil {", "if false {"},
	{"a late question clears nothing", "agent/stop.go", "return alive && m.Incarnation == nodes[node].life",
		"return !alive || m.Incarnation == nodes[node].life"},
}

var rule = []mutant{
	{"no live member has the name", "agent/evidence.go", "members := e.liveMembers(names)",
		"members := e.liveMembers(nil)"},
	{"at least four checks", "status/candidate.go", "minChecks = 4", "minChecks = 2"},
	{"checks spread over the grace", "status/candidate.go", ">= wait/minChecks", ">= 0"},
	{"for a whole grace", "status/candidate.go", "at.Sub(c.Since) >= c.Wait", "at.Sub(c.Since) >= c.Wait/2"},
	{"a sign of the Node begins it anew", "status/candidate.go", " || node.LastSeen.After(c.Since)", ""},
	{"an answer that proves nothing begins it anew", "status/candidate.go", "if node.Existence != Gone || node.Agent {",
		"if node.Existence == Unproved {\n\t\treturn c\n\t}\n\tif node.Agent {"},
	{"the entry did not change", "status/candidate.go", " || c.print != print ||", " ||"},
	{"twice as long after a removal", "status/candidate.go", "grace<<min(c.removals, 16)", "grace"},
	{"the write ends within 6 s of the last check", "status/removal.go", "writeTime = time.Second",
		"writeTime = time.Minute"},
	{"the write tests the entry", "status/document/patch.go", `Test(pointer, e.Raw), `, ""},
	{"the write tests the resource's UID", "status/document/patch.go", `Test("/metadata/uid", Quote(r.UID)), `, ""},
	{"only names that were seen as Nodes", "status/verdict.go", "!e.Node.Known && !e.Trusted", "false"},
	{"another Node can be read", "status/nodes.go", "err == nil && len(objects) == 0", "false"},
}

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "mutants:", err)
		os.Exit(1)
	}
}

func run() error {
	folder, err := os.MkdirTemp("", "mutants")
	if err != nil {
		return err
	}
	defer os.RemoveAll(folder)
	var missed []string
	for _, s := range suites {
		failed, err := s.run(folder)
		if err != nil {
			return err
		}
		missed = append(missed, failed...)
	}
	if len(missed) > 0 {
		return fmt.Errorf("the tests pass without: %s", strings.Join(missed, "; "))
	}
	return nil
}

// run returns the lines that the tests do not notice.
func (s *suite) run(folder string) (missed []string, err error) {
	wanted := slices.DeleteFunc(slices.Clone(s.mutants), func(m mutant) bool {
		return len(os.Args) > 1 && !strings.Contains(m.line, os.Args[1])
	})
	if len(wanted) == 0 {
		return nil, nil
	}
	if out, err := test(s.tests); err != nil {
		return nil, fmt.Errorf("the tests fail with all lines: %w\n%s", err, out)
	}
	for i, m := range wanted {
		overlay, err := m.write(folder, i)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", m.line, err)
		}
		begun := time.Now()
		out, err := test(append([]string{"-overlay", overlay}, s.tests...))
		verdict := "noticed"
		switch {
		case err == nil:
			verdict = "MISSED"
			missed = append(missed, m.line)
		case !strings.Contains(string(out), "--- FAIL: Test"):
			return nil, fmt.Errorf("%s: %w\n%s", m.line, err, out)
		}
		fmt.Printf("%-8s without: %s (%.0f s)\n", verdict, m.line, time.Since(begun).Seconds())
	}
	return missed, nil
}

func test(arguments []string) ([]byte, error) {
	cmd := exec.Command("go", append([]string{"test", "-failfast"}, arguments...)...)
	cmd.Env = append(os.Environ(), "UNSTALE_HISTORIES=60") // some lines matter in few of them
	return cmd.CombinedOutput()
}

// write writes the changed file, and the overlay that puts it in the place of the real one.
func (m *mutant) write(folder string, i int) (overlay string, err error) {
	file, err := filepath.Abs(m.file)
	if err != nil {
		return "", err
	}
	text, err := os.ReadFile(file)
	if err != nil {
		return "", err
	}
	if n := strings.Count(string(text), m.old); n != 1 {
		return "", fmt.Errorf("%s has %q %d times, want once; was the rule changed?", m.file, m.old, n)
	}
	changed := filepath.Join(folder, fmt.Sprint(i, ".go"))
	if err := os.WriteFile(changed, []byte(strings.Replace(string(text), m.old, m.new, 1)), 0o600); err != nil {
		return "", err
	}
	replace, err := json.Marshal(map[string]map[string]string{"Replace": {file: changed}})
	if err != nil {
		return "", err
	}
	overlay = filepath.Join(folder, fmt.Sprint(i, ".json"))
	return overlay, os.WriteFile(overlay, replace, 0o600)
}
