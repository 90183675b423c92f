package main

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestSelectBenchmarks(t *testing.T) {
	all := []benchmark{{name: "one"}, {name: "long", slow: true}, {name: "two"}}
	for _, tc := range []struct {
		names   []string
		want    string
		wantErr bool
	}{
		{names: nil, want: "one two"},
		{names: []string{"long"}, want: "long"},
		{names: []string{"two", "one"}, want: "two one"},
		{names: []string{"one", "three"}, wantErr: true},
	} {
		selected, err := selectBenchmarks(all, tc.names)
		var names []string
		for _, b := range selected {
			names = append(names, b.name)
		}
		if got := strings.Join(names, " "); got != tc.want || (err != nil) != tc.wantErr {
			t.Errorf("selectBenchmarks(%q) = %q, %v; want %q, error: %t", tc.names, got, err, tc.want, tc.wantErr)
		}
	}
}

func TestCommandLine(t *testing.T) {
	for name, tc := range map[string]struct {
		envB       string
		args       []string
		wantStatus int
		wantOutput string // substring
	}{
		"list":              {"", []string{"-list"}, exitOK, "stop-owner-dies"},
		"unknown argument":  {"", []string{"size", "nonsense"}, exitUsage, `unknown benchmark "nonsense"`},
		"unknown name in B": {"size,nonsense", nil, exitUsage, `unknown benchmark "nonsense"`},
		"unknown flag":      {"", []string{"-nonsense"}, exitUsage, "-nonsense"},
		"too few runs":      {"", []string{"-runs", "0"}, exitUsage, "-runs must be at least 1"},
		"missing binary":    {"", []string{"-unstale", "/nonexistent/unstale"}, exitFailed, "find the unstale binary"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Setenv("B", tc.envB)
			var out bytes.Buffer
			if status := run(t.Context(), tc.args, &out, &out); status != tc.wantStatus || !strings.Contains(out.String(), tc.wantOutput) {
				t.Errorf("got exit status %d and output %q, want %d and %q", status, &out, tc.wantStatus, tc.wantOutput)
			}
		})
	}
}

func TestOnlyCorrectnessGoalsSetExitStatus(t *testing.T) {
	original := benchmarks
	t.Cleanup(func() { benchmarks = original })
	for name, tc := range map[string]struct {
		runs []burstResult
		want int
	}{
		"no keys left":                  {[]burstResult{{}, {}, {}}, exitOK},
		"keys left in one run of three": {[]burstResult{{}, {keysLeft: 81}, {}}, exitFailed},
		"missed performance goal":       {[]burstResult{{patches: burstPatchesGoal + 1}}, exitOK},
	} {
		t.Run(name, func(t *testing.T) {
			benchmarks = []benchmark{{name: "fake", run: func(_ context.Context, r *runner) error {
				r.addBurstMetrics("fake", tc.runs, "baseline", burstResult{keysLeft: 5})
				return nil
			}}}
			jsonFile := filepath.Join(t.TempDir(), "bench.json")
			var out bytes.Buffer
			if got := run(t.Context(), []string{"-unstale", os.Args[0], "-o", jsonFile, "fake"}, &out, &out); got != tc.want {
				t.Errorf("got exit status %d, want %d:\n%s", got, tc.want, &out)
			}
			if _, err := os.Stat(jsonFile); err != nil {
				t.Errorf("the metrics were not written: %v", err)
			}
		})
	}
}
