// Command bench measures unstale against a real control plane, and compares it with baselines that do the same work in
// the conventional way. The results are in docs/reference/performance.md.
//
//	make bench              run all benchmarks except the slow ones
//	make bench B=idle,size  run the named benchmarks
//	make bench ARGS=-list   list the benchmarks
//	make bench ARGS=-help   list the flags
//
// Each metric is the median of its runs. The metrics are printed as a table and written to bench.json. The exit status
// is 1 if a benchmark fails or misses a correctness goal, and 2 for a usage error.
//
// Requests are counted in the API server's audit log, or by an HTTP proxy that also counts body bytes. Agents are
// separate processes, except in the watches, stop and configure benchmarks, which use test/framework/agentfleet.
// Everything shares one machine, so times depend heavily on its CPUs and load.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"
)

// Exit statuses.
const (
	exitOK     = 0
	exitFailed = 1
	exitUsage  = 2
)

// options holds the command-line flags.
type options struct {
	runs    int
	scale   int
	agents  int
	unstale string
	output  string
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal terminates immediately
	os.Exit(run(ctx, os.Args[1:], os.Stdout, os.Stderr))
}

// run executes the command line and returns the exit status. The arguments after the flags name the benchmarks to run.
// If there are none, the names come from the environment variable B, which `make bench B=idle,size` sets.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	var opts options
	flags := flag.NewFlagSet("bench", flag.ContinueOnError)
	flags.SetOutput(stderr)
	list := flags.Bool("list", false, "list the benchmarks and exit")
	flags.IntVar(&opts.runs, "runs", 3, "number of measurements per metric")
	flags.IntVar(&opts.scale, "scale", 1,
		"divide the sizes of resources, watches, idle, scan, objects-idle and objects-memory by `N`")
	flags.IntVar(&opts.agents, "agents", 1000, "number of agents in the stop and configure benchmarks")
	flags.StringVar(&opts.unstale, "unstale", os.Getenv("UNSTALE"),
		"`path` of the binary to measure; defaults to $UNSTALE, and is built if empty")
	flags.StringVar(&opts.output, "o", "", "`path` of the JSON output (default: bench.json in the repository root)")

	err := flags.Parse(args)
	if errors.Is(err, flag.ErrHelp) {
		return exitOK
	}
	if err != nil {
		return exitUsage // Parse has already printed the error.
	}
	if *list {
		printBenchmarks(stdout)
		return exitOK
	}

	names := flags.Args()
	if len(names) == 0 {
		names = strings.Fields(strings.ReplaceAll(os.Getenv("B"), ",", " "))
	}
	selected, selectErr := selectBenchmarks(benchmarks, names)
	if err := errors.Join(selectErr, opts.validate()); err != nil {
		fmt.Fprintln(stderr, "bench:", err)
		return exitUsage
	}

	if err := runBenchmarks(ctx, selected, opts, stdout, stderr); err != nil {
		fmt.Fprintln(stderr, "bench:", err)
		return exitFailed
	}
	return exitOK
}

func (o options) validate() error {
	switch {
	case o.runs < 1:
		return errors.New("-runs must be at least 1")
	case o.scale < 1:
		return errors.New("-scale must be at least 1")
	case o.agents < 10:
		return errors.New("-agents must be at least 10")
	}
	return nil
}
