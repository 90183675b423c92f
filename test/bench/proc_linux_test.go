package main

import (
	"os"
	"testing"
	"time"
)

// TestParseStat verifies that the CPU time and the RSS are found whatever the command name is, and that malformed input
// is rejected.
func TestParseStat(t *testing.T) {
	const pageSize = 4096
	// The fields after the command name, with 120 ticks of user time, 35 ticks of system time and 6000 resident pages.
	const rest = " S 1 10 10 0 -1 4194560 1000 0 3 0 120 35 0 0 20 0 9 0 5000 1300000000 6000 18446744073709551615 1 1 0 0 0\n"
	parsed := usage{cpu: 1550 * time.Millisecond, memory: 6000 * pageSize} // 155 ticks of 10 ms

	for name, tc := range map[string]struct {
		stat   string
		want   usage
		wantOK bool
	}{
		"plain":                 {stat: "10 (unstale)" + rest, want: parsed, wantOK: true},
		"name with parentheses": {stat: "10 (a) S (b c)" + rest, want: parsed, wantOK: true},
		"truncated":             {stat: "10 (unstale) S 1 10"},
		"empty":                 {stat: ""},
		"not a number":          {stat: "10 (unstale) S 1 10 10 0 -1 4194560 1000 0 3 0 x 35 0 0 20 0 9 0 5000 1300000000 6000\n"},
	} {
		got, ok := parseStat([]byte(tc.stat), pageSize)
		if got != tc.want || ok != tc.wantOK {
			t.Errorf("%s: got %+v, %t; want %+v, %t", name, got, ok, tc.want, tc.wantOK)
		}
	}
}

// TestReadUsage verifies that readUsage returns plausible values for this process, and none for a nonexistent one.
func TestReadUsage(t *testing.T) {
	u, ok := readUsage(os.Getpid())
	if !ok || u.memory < 1<<20 || u.cpu < 0 {
		t.Errorf("got %+v, %t for this process; want an RSS of at least 1 MiB", u, ok)
	}

	const nonexistentPID = 1 << 30 // above the highest PID that Linux allows
	if _, ok := readUsage(nonexistentPID); ok {
		t.Error("got a usage for a nonexistent process")
	}
}
