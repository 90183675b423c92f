package main

import (
	"context"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/test/framework"
)

// kernelBenchmarks measure kernel tables. They require root.
var kernelBenchmarks = []benchmark{ipsetsBenchmark, bpfBenchmark, conntrackBenchmark, podsBenchmark, restoreBenchmark}

// nthIP returns the IP with index i in 10.0.0.0/8.
func nthIP(i int) netip.Addr {
	return netip.AddrFrom4([4]byte{10, byte(i >> 16), byte(i >> 8), byte(i)})
}

// inNewNetNS wraps a benchmark so that it runs in a temporary network namespace.
func inNewNetNS(run func(context.Context, *runner) error) func(context.Context, *runner) error {
	return func(ctx context.Context, r *runner) error {
		ns, err := framework.NewNetNS()
		if err != nil {
			return fmt.Errorf("%w; this benchmark requires root", err)
		}
		defer ns.Close()
		return ns.Do(func() error { return run(ctx, r) })
	}
}

// mountBPFFS mounts a BPF file system on a new temporary directory.
func (r *runner) mountBPFFS() (dir string, unmount func() error, err error) {
	dir, err = os.MkdirTemp(r.tempDir, "bpffs-")
	if err != nil {
		return "", nil, err
	}
	unmount, err = framework.MountBPFFS(dir)
	return dir, unmount, err
}

// findEntries returns the entries of a table that match the filter. It fails unless there are exactly want of them.
func findEntries(ctx context.Context, table dataplane.Table, filter *dataplane.IPFilter, want int) ([]dataplane.Entry, error) {
	var entries []dataplane.Entry
	collect := func(e dataplane.Entry) { entries = append(entries, e) }
	if err := table.Read(ctx, filter, collect); err != nil {
		return nil, err
	}
	if len(entries) != want {
		return nil, fmt.Errorf("found %d entries, want %d", len(entries), want)
	}
	return entries, nil
}

// removeEntries removes entries from a table. It fails unless all were removed.
func removeEntries(ctx context.Context, table dataplane.Table, entries []dataplane.Entry) error {
	for _, outcome := range table.Remove(ctx, entries) {
		if outcome.Result != dataplane.Removed {
			return fmt.Errorf("an entry was not removed: %v", outcome)
		}
	}
	return nil
}

// findAndRemoveEntries removes the entries of a table that match the filter. It fails unless it finds exactly want of
// them, and removes them all.
func findAndRemoveEntries(ctx context.Context, table dataplane.Table, filter *dataplane.IPFilter, want int) error {
	entries, err := findEntries(ctx, table, filter, want)
	if err != nil {
		return err
	}
	return removeEntries(ctx, table, entries)
}

// runTool runs a command-line tool with the given standard input. It reads and discards the standard output, and
// includes the standard error in the error if the tool fails.
func runTool(ctx context.Context, stdin, name string, args ...string) error {
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Stdin = strings.NewReader(stdin)
	cmd.Stdout = io.Discard
	cmd.Stderr = &stderr
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("run %s %s: %w: %s", name, strings.Join(args, " "), err, &stderr)
	}
	return nil
}

// timeMillis returns the duration of fn in milliseconds.
func timeMillis(fn func() error) (float64, error) {
	start := time.Now()
	err := fn()
	return toMillis(time.Since(start)), err
}
