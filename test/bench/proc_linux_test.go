package main

import (
	"os"
	"testing"
	"time"
)

func TestParseStat(t *testing.T) {
	const rest = " S 1 10 10 0 -1 4194560 1000 0 3 0 120 35 0 0 20 0 9 0 5000 1300000000 6000 18446744073709551615 1 1 0 0 0\n"
	for name, tc := range map[string]struct {
		stat string
		want usage
		ok   bool
	}{
		"plain":                 {"10 (unstale)" + rest, usage{cpu: 1550 * time.Millisecond, memory: 6000 * 4096}, true},
		"name with parentheses": {"10 (a) S (b c)" + rest, usage{cpu: 1550 * time.Millisecond, memory: 6000 * 4096}, true},
		"truncated":             {"10 (unstale) S 1 10", usage{}, false},
		"empty":                 {"", usage{}, false},
		"not a number": {"10 (unstale) S 1 10 10 0 -1 4194560 1000 0 3 0 x 35 0 0 20 0 9 0 5000 1300000000 6000\n",
			usage{}, false},
	} {
		if got, ok := parseStat([]byte(tc.stat), 4096); got != tc.want || ok != tc.ok {
			t.Errorf("%s: got %+v, %t; want %+v, %t", name, got, ok, tc.want, tc.ok)
		}
	}
}

func TestReadUsage(t *testing.T) {
	u, ok := readUsage(os.Getpid())
	if !ok || u.memory < 1<<20 || u.cpu < 0 {
		t.Errorf("got %+v, %t for this process; want an RSS of at least 1 MiB", u, ok)
	}
	if _, ok := readUsage(1 << 30); ok {
		t.Error("got a usage for a nonexistent process")
	}
}
