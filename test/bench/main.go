// Command bench measures unstale against a real control plane, and compares it with baselines that do the same work in
// the conventional way. It runs only on Linux. The results are in docs/reference/performance.md.
//
//	make bench               run all benchmarks except the slow ones
//	make bench B=idle,scan   run the named benchmarks
//	make bench UNSTALE=/PATH measure another binary, such as that of an earlier commit
//	make bench ARGS=-help    list the benchmarks and the flags
//
// Each metric is the median of its runs. The metrics are printed as a table and written to bench.json. The exit status
// is 1 if a benchmark fails or misses a correctness goal.
//
// The agents have the chart's roles, admission policies and FlowSchema. The baselines are administrators, to whom none apply.
// Requests are counted in the API server's audit log. Everything shares one machine, so times depend heavily on its
// CPUs and load.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
)

type benchmark struct {
	name        string
	description string
	slow        bool // runs only when it is selected by name
	// run records metrics in the runner. It must stop everything that it starts before it returns.
	run func(context.Context, *runner) error
}

var benchmarks = []benchmark{
	oneResourceBenchmark, resourcesSchemaBenchmark, resourcesBenchmark, churnBenchmark, objectsBenchmark, scanBenchmark,
	scanRemoteBenchmark, idleBenchmark, idleRequestsBenchmark, failoverBenchmark, stopBenchmark, gossipBenchmark,
	commandsBenchmark, undoBenchmark,
}

// runner holds the state that the benchmarks of one invocation share.
type runner struct {
	runs     int
	scale    int
	policies bool   // install the chart's admission policies
	unstale  string // path of the binary
	helm     string // likewise
	tempDir  string // removed on exit
	metrics  []*metric
}

func main() {
	r := &runner{unstale: os.Getenv("UNSTALE"), helm: os.Getenv("HELM")}
	flag.IntVar(&r.runs, "runs", 3, "number of measurements per metric")
	flag.IntVar(&r.scale, "scale", 1, "divide the size of each benchmark except failover by `N`")
	flag.BoolVar(&r.policies, "policies", true, "install the chart's admission policies; turn them off to measure their cost")
	flag.Usage = func() {
		for _, b := range benchmarks {
			fmt.Fprintf(os.Stderr, "  B=%s\n    \t%s\n", b.name, b.description)
		}
		flag.PrintDefaults()
	}
	flag.Parse()
	log.SetFlags(log.Ltime)

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal terminates immediately
	names := strings.Fields(strings.ReplaceAll(os.Getenv("B"), ",", " "))
	if err := r.run(ctx, names); err != nil {
		log.Fatal(err)
	}
}

// run runs the named benchmarks. After a failure, the remaining ones still run, and the metrics are still written.
func (r *runner) run(ctx context.Context, names []string) (err error) {
	switch {
	case runtime.GOOS != "linux":
		return errors.New("the benchmarks run only on Linux")
	case r.unstale == "" || r.helm == "" || os.Getenv(controlPlaneEnv) == "":
		return errors.New("UNSTALE, HELM or " + controlPlaneEnv + " is not set; run the benchmarks with make bench")
	case r.runs < 1 || r.scale < 1:
		return errors.New("-runs and -scale must be at least 1")
	}
	var selected []benchmark
	for _, name := range names {
		i := slices.IndexFunc(benchmarks, func(b benchmark) bool { return b.name == name })
		if i < 0 {
			return fmt.Errorf("unknown benchmark %q; ARGS=-help lists the available ones", name)
		}
		selected = append(selected, benchmarks[i])
	}
	if len(names) == 0 {
		selected = slices.DeleteFunc(slices.Clone(benchmarks), func(b benchmark) bool { return b.slow })
	}

	r.tempDir, err = os.MkdirTemp("", "unstale-bench-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(r.tempDir)
	etcd, err := r.useCurrentEtcd(ctx)
	if err != nil {
		return err
	}

	var errs []error
	for _, b := range selected {
		log.Printf("%s: %s", b.name, b.description)
		firstMetric := len(r.metrics)
		loadBefore := readLoadAverage()
		if err := b.run(ctx, r); err != nil {
			if ctx.Err() != nil {
				return fmt.Errorf("benchmark %s: interrupted", b.name)
			}
			log.Printf("%s failed: %v", b.name, err)
			errs = append(errs, fmt.Errorf("benchmark %s: %w", b.name, err))
		}
		fmt.Printf("\n%s: %s\n", b.name, b.description)
		fmt.Printf("-scale %d, %s, %d CPUs, %s, etcd %s; load average before %s, after %s\n\n",
			r.scale, runtime.GOARCH, runtime.NumCPU(), runtime.Version(), etcd, loadBefore, readLoadAverage())
		errs = append(errs, printTable(os.Stdout, r.metrics[firstMetric:]))
	}
	errs = append(errs, writeJSON("bench.json", r.metrics), checkCorrectness(r.metrics))
	return errors.Join(errs...)
}

// buildBaseline builds a program in test/bench/baselines, and returns the binary's path. The program gets the same
// compiler flags as unstale from the Makefile's environment.
func (r *runner) buildBaseline(ctx context.Context, name string) (string, error) {
	binary := filepath.Join(r.tempDir, name)
	cmd := exec.CommandContext(ctx, "go", "-C", "test/bench/baselines", "build", "-ldflags", "-s -w", "-o", binary, "./"+name)
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build %s: %w: %s", name, err, out)
	}
	return binary, nil
}

// scaled divides a size by the -scale flag. The result is at least 1.
func (r *runner) scaled(n int) int { return max(n/r.scale, 1) }
