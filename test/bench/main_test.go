package main

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// TestSelectBenchmarks verifies which benchmarks run, and in which order, for the names on the command line.
func TestSelectBenchmarks(t *testing.T) {
	all := []benchmark{{name: "one"}, {name: "long", slow: true}, {name: "two"}}
	for name, tc := range map[string]struct {
		names   []string
		want    []string
		wantErr bool
	}{
		"all but the slow ones by default": {names: nil, want: []string{"one", "two"}},
		"slow one by name":                 {names: []string{"long"}, want: []string{"long"}},
		"in the given order":               {names: []string{"two", "one"}, want: []string{"two", "one"}},
		"unknown name":                     {names: []string{"one", "three"}, wantErr: true},
	} {
		t.Run(name, func(t *testing.T) {
			selected, err := selectBenchmarks(all, tc.names)
			var got []string
			for _, b := range selected {
				got = append(got, b.name)
			}
			if !slices.Equal(got, tc.want) || (err != nil) != tc.wantErr {
				t.Errorf("selectBenchmarks(%q) = %q, %v; want %q, error: %t", tc.names, got, err, tc.want, tc.wantErr)
			}
		})
	}
}

// TestCommandLine verifies the exit status and the output of invocations that end before any benchmark runs.
func TestCommandLine(t *testing.T) {
	for name, tc := range map[string]struct {
		envB       string // value of the environment variable B
		args       []string
		wantStatus int
		wantOutput string // substring
	}{
		"list": {
			args:       []string{"-list"},
			wantStatus: exitOK,
			wantOutput: "stop-owner-dies",
		},
		"unknown argument": {
			args:       []string{"size", "nonsense"},
			wantStatus: exitUsage,
			wantOutput: `unknown benchmark "nonsense"`,
		},
		"unknown name in B": {
			envB:       "size,nonsense",
			wantStatus: exitUsage,
			wantOutput: `unknown benchmark "nonsense"`,
		},
		"unknown flag": {
			args:       []string{"-nonsense"},
			wantStatus: exitUsage,
			wantOutput: "-nonsense",
		},
		"too few runs": {
			args:       []string{"-runs", "0"},
			wantStatus: exitUsage,
			wantOutput: "-runs must be at least 1",
		},
		"missing binary": {
			args:       []string{"-unstale", "/nonexistent/unstale"},
			wantStatus: exitFailed,
			wantOutput: "find the unstale binary",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Setenv("B", tc.envB)
			var out bytes.Buffer
			status := run(t.Context(), tc.args, &out, &out)
			if status != tc.wantStatus || !strings.Contains(out.String(), tc.wantOutput) {
				t.Errorf("got exit status %d and output %q, want %d and %q", status, &out, tc.wantStatus, tc.wantOutput)
			}
		})
	}
}

// TestOnlyCorrectnessGoalsSetExitStatus verifies that the command fails if any run of unstale leaves keys behind. The
// command must succeed if only the baseline leaves keys behind, or if unstale only misses a performance goal. The
// command must write the metrics in every case.
func TestOnlyCorrectnessGoalsSetExitStatus(t *testing.T) {
	original := benchmarks
	t.Cleanup(func() { benchmarks = original })
	for name, tc := range map[string]struct {
		runs []burstResult
		want int
	}{
		// A zero burstResult is a run that meets all goals.
		"no keys left":                  {runs: []burstResult{{}, {}, {}}, want: exitOK},
		"keys left in one run of three": {runs: []burstResult{{}, {keysLeft: 1}, {}}, want: exitFailed},
		"missed performance goal":       {runs: []burstResult{{patches: burstPatchesGoal + 1}}, want: exitOK},
	} {
		t.Run(name, func(t *testing.T) {
			recordResults := func(_ context.Context, r *runner) error {
				// The baseline leaves keys behind in every case.
				r.addBurstMetrics("fake", tc.runs, "baseline", burstResult{keysLeft: 5})
				return nil
			}
			benchmarks = []benchmark{{name: "fake", run: recordResults}}

			// The fake benchmark never runs unstale, so any existing file will do and saves building it.
			jsonFile := filepath.Join(t.TempDir(), "bench.json")
			args := []string{"-unstale", os.Args[0], "-o", jsonFile, "fake"}
			var out bytes.Buffer
			got := run(t.Context(), args, &out, &out)

			if got != tc.want {
				t.Errorf("got exit status %d, want %d:\n%s", got, tc.want, &out)
			}
			if _, err := os.Stat(jsonFile); err != nil {
				t.Errorf("the metrics were not written: %v", err)
			}
		})
	}
}
