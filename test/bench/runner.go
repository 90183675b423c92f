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
// goal is an error, but the remaining benchmarks still run and the metrics are still written. If ctx is canceled during
// a benchmark, it returns without writing the JSON file.
func runBenchmarks(ctx context.Context, selected []benchmark, opts options, stdout, stderr io.Writer) (err error) {
	root, err := findRepositoryRoot()
	if err != nil {
		return err
	}
	tempDir, err := os.MkdirTemp("", "unstale-bench-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(tempDir)) }()

	r := &runner{
		options:       opts,
		root:          root,
		tempDir:       tempDir,
		log:           stderr,
		binaries:      map[string]string{},
		stopBaselines: map[selfPatchOptions]burstResult{},
	}
	if err := r.ensureUnstaleBinary(ctx); err != nil {
		return err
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

		printHeading(stdout, b, loadBefore, readLoadAverage())
		if err := printTable(stdout, r.metrics[firstMetric:]); err != nil {
			return fmt.Errorf("print the metrics: %w", err)
		}
	}

	jsonPath := cmp.Or(r.output, filepath.Join(r.root, "bench.json"))
	writeErr := writeJSON(jsonPath, r.metrics)
	errs = append(errs, writeErr, checkCorrectness(r.metrics))
	return errors.Join(errs...)
}

// ensureUnstaleBinary makes sure that r.unstale is the path of an existing binary. It builds one if the user named none.
func (r *runner) ensureUnstaleBinary(ctx context.Context) error {
	if r.unstale == "" {
		binary, err := r.buildBinary(ctx, unstalePackage)
		if err != nil {
			return err
		}
		r.unstale = binary
	}
	if _, err := os.Stat(r.unstale); err != nil {
		return fmt.Errorf("find the unstale binary: %w", err)
	}
	return nil
}

// printHeading writes the lines above a benchmark's table: its description, and the machine and load that it ran with.
func printHeading(w io.Writer, b benchmark, loadBefore, loadAfter string) {
	fmt.Fprintf(w, "\n%s: %s\n", b.name, b.description)
	fmt.Fprintf(w, "%s/%s, %d CPUs, %s; load average before %s, after %s\n\n",
		runtime.GOOS, runtime.GOARCH, runtime.NumCPU(), runtime.Version(), loadBefore, loadAfter)
}

// findRepositoryRoot returns the closest directory, from the working directory upward, that contains cmd/unstale/main.go.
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

	cmd := exec.CommandContext(ctx, "go", "build",
		"-tags", "grpcnotrace", "-trimpath", "-buildvcs=false", "-ldflags", "-s -w", "-o", binary, ".")
	cmd.Dir = filepath.Join(r.root, packageDir)
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	interruptOnCancel(cmd)
	out, err := cmd.CombinedOutput()
	if err != nil {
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
