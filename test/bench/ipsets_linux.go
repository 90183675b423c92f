package main

import (
	"context"
	"fmt"
	"net/netip"
	"regexp"
	"strings"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/ipset"
)

const (
	ipsetMembers      = 100_000
	ipsetStaleMembers = 5_000
)

var ipsetsBenchmark = benchmark{
	name:        "ipsets",
	description: fmt.Sprintf("list an ipset of %d members and delete %d of them; baselines: ipset save and ipset restore; requires root", ipsetMembers, ipsetStaleMembers),
	run:         inNewNetNS(measureIPSets),
}

// measureIPSets fills an ipset, and compares how long unstale and the ipset command take to list it and to delete the
// same members.
func measureIPSets(ctx context.Context, r *runner) error {
	var createSet, addStale, deleteStale strings.Builder // scripts for ipset restore
	var staleIPs []netip.Addr
	fmt.Fprintf(&createSet, "create bench hash:ip hashsize 65536 maxelem %d\n", 2*ipsetMembers)
	for i := range ipsetMembers {
		ip := nthIP(i)
		fmt.Fprintf(&createSet, "add bench %s\n", ip)
		if i%(ipsetMembers/ipsetStaleMembers) == 0 {
			staleIPs = append(staleIPs, ip)
			fmt.Fprintf(&addStale, "add bench %s\n", ip)
			fmt.Fprintf(&deleteStale, "del bench %s\n", ip)
		}
	}
	runScript := func(script *strings.Builder) error { return runTool(ctx, script.String(), "ipset", "restore") }
	if err := runScript(&createSet); err != nil {
		return err
	}

	table := &ipset.Table{NamePattern: regexp.MustCompile("^bench$"), Types: []string{"hash:ip"}}
	filter := dataplane.NewIPFilter(staleIPs...)
	var staleEntries []dataplane.Entry
	var list, listBaseline, remove, removeBaseline samples
	steps := []struct {
		times *samples // nil if the step is not measured
		run   func() error
	}{
		{&list, func() error {
			count := 0
			err := table.Read(ctx, nil, func(dataplane.Entry) { count++ })
			if err == nil && count != ipsetMembers {
				err = fmt.Errorf("listed %d members, want %d", count, ipsetMembers)
			}
			return err
		}},
		{&listBaseline, func() error { return runTool(ctx, "", "ipset", "save", "bench") }},
		{nil, func() (err error) {
			staleEntries, err = findEntries(ctx, table, filter, ipsetStaleMembers)
			return err
		}},
		{&remove, func() error { return removeEntries(ctx, table, staleEntries) }},
		{nil, func() error { return runScript(&addStale) }},
		{&removeBaseline, func() error { return runScript(&deleteStale) }},
		{nil, func() error { return runScript(&addStale) }},
	}
	for run := range r.runs + 1 { // run 0 is a warm-up
		r.logf("run %d of %d", run, r.runs)
		for _, step := range steps {
			millis, err := timeMillis(step.run)
			if err != nil {
				return err
			}
			if run > 0 && step.times != nil {
				*step.times = append(*step.times, millis)
			}
		}
	}
	r.addMetric("ipsets/list", "ms", list...).withBaseline("ipset save", listBaseline...).wantRatioAtMost(1)
	r.addMetric("ipsets/delete", "ms", remove...).withBaseline("ipset restore", removeBaseline...).wantRatioAtMost(1)
	return nil
}
