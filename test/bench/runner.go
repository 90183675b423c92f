package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"time"
)

// Directories of the main packages that the benchmarks build, relative to the repository root.
const (
	unstalePackage   = "cmd/unstale"
	candidatePackage = "test/bench/baselines/candidate"
	collectorPackage = "test/bench/baselines/collector"
)

// runner holds the state that the benchmarks of one invocation share.
type runner struct {
	options
	root    string    // of the repository
	tempDir string    // removed on exit
	log     io.Writer // receives progress messages
	metrics []*metric

	binaries      map[string]string                // caches buildBinary by package directory
	stopBaselines map[selfPatchOptions]burstResult // caches runSelfPatching
}

// runBenchmarks runs the benchmarks, prints their metrics and writes them as JSON. A failure or a missed correctness
// goal is an error, but the remaining benchmarks still run and the metrics are still written.
func runBenchmarks(ctx context.Context, selected []benchmark, opts options, stdout, stderr io.Writer) (err error) {
	r := &runner{options: opts, log: stderr, binaries: map[string]string{}, stopBaselines: map[selfPatchOptions]burstResult{}}
	if r.root, err = findRepositoryRoot(); err != nil {
		return err
	}
	if r.tempDir, err = os.MkdirTemp("", "unstale-bench-"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(r.tempDir)) }()
	if r.unstale == "" {
		if r.unstale, err = r.buildBinary(ctx, unstalePackage); err != nil {
			return err
		}
	}
	if _, err := os.Stat(r.unstale); err != nil {
		return fmt.Errorf("find the unstale binary: %w", err)
	}

	var errs []error
	for _, b := range selected {
		if r.scale > 1 {
			b.description += fmt.Sprintf(" (-scale %d)", r.scale)
		}
		r.logf("%s: %s", b.name, b.description)
		firstMetric := len(r.metrics)
		loadBefore := readLoadAverage()
		if err := b.run(ctx, r); err != nil {
			if ctx.Err() != nil {
				return fmt.Errorf("benchmark %s: interrupted", b.name)
			}
			r.logf("%s failed: %v", b.name, err)
			errs = append(errs, fmt.Errorf("benchmark %s: %w", b.name, err))
		}
		fmt.Fprintf(stdout, "\n%s: %s\n%s/%s, %d CPUs, %s; load average before %s, after %s\n\n", b.name, b.description,
			runtime.GOOS, runtime.GOARCH, runtime.NumCPU(), runtime.Version(), loadBefore, readLoadAverage())
		if err := printTable(stdout, r.metrics[firstMetric:]); err != nil {
			return fmt.Errorf("print the metrics: %w", err)
		}
	}
	output := cmp.Or(r.output, filepath.Join(r.root, "bench.json"))
	return errors.Join(errors.Join(errs...), writeJSON(output, r.metrics), checkCorrectness(r.metrics))
}

// findRepositoryRoot searches the working directory and its parents.
func findRepositoryRoot() (string, error) {
	start, err := os.Getwd()
	if err != nil {
		return "", err
	}
	for dir := start; ; dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, unstalePackage, "main.go")); err == nil {
			return dir, nil
		}
		if dir == filepath.Dir(dir) {
			return "", fmt.Errorf("the working directory %s is not in the unstale repository", start)
		}
	}
}

// buildBinary builds a main package with the flags of `make build`, and returns the binary's path. The result is
// cached, so calling it early keeps the build out of a later measurement.
func (r *runner) buildBinary(ctx context.Context, packageDir string) (string, error) {
	if binary, ok := r.binaries[packageDir]; ok {
		return binary, nil
	}
	binary := filepath.Join(r.tempDir, filepath.Base(packageDir))
	if runtime.GOOS == "windows" {
		binary += ".exe"
	}
	cmd := exec.CommandContext(ctx, "go", "build", "-tags", "grpcnotrace", "-trimpath", "-buildvcs=false", "-ldflags", "-s -w", "-o", binary, ".")
	cmd.Dir = filepath.Join(r.root, packageDir)
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	interruptOnCancel(cmd)
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build %s: %w: %s", packageDir, err, out)
	}
	r.binaries[packageDir] = binary
	return binary, nil
}

// scaled divides a size by the -scale flag. The result is at least 1.
func (r *runner) scaled(n int) int { return max(n/r.scale, 1) }

func (r *runner) logf(format string, args ...any) {
	fmt.Fprintf(r.log, time.Now().Format(time.TimeOnly)+" "+format+"\n", args...)
}
