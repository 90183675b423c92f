package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"text/tabwriter"
)

// benchmark is a named scenario.
type benchmark struct {
	name        string
	description string // one line
	slow        bool   // runs only when it is selected by name
	// run records metrics in the runner. It must stop everything that it starts before it returns.
	run func(context.Context, *runner) error
}

// benchmarks lists all benchmarks in their default order.
var benchmarks = slices.Concat(
	[]benchmark{
		backlogBenchmark,
		scanBenchmark,
		idleBenchmark,
		failoverBenchmark,
		deletionBenchmark,
		resourcesBenchmark,
		watchesBenchmark,
		sizeBenchmark,
	},
	objectsBenchmarks,
	[]benchmark{nfdGCBenchmark},
	stopBenchmarks,
	gossipBenchmarks,
	kernelBenchmarks,
)

// selectBenchmarks returns the named benchmarks in the given order. Without names, it returns all but the slow ones.
func selectBenchmarks(all []benchmark, names []string) ([]benchmark, error) {
	if len(names) == 0 {
		return slices.DeleteFunc(slices.Clone(all), func(b benchmark) bool { return b.slow }), nil
	}
	var selected []benchmark
	for _, name := range names {
		i := slices.IndexFunc(all, func(b benchmark) bool { return b.name == name })
		if i < 0 {
			return nil, fmt.Errorf("unknown benchmark %q; -list shows the available ones", name)
		}
		selected = append(selected, all[i])
	}
	return selected, nil
}

// printBenchmarks writes the output of the -list flag: the name and description of each benchmark.
func printBenchmarks(w io.Writer) {
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for _, b := range benchmarks {
		description := b.description
		if b.slow {
			description += " (slow; not run by default)"
		}
		fmt.Fprintf(table, "%s\t%s\n", b.name, description)
	}
	table.Flush()
}
