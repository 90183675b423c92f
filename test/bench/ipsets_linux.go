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
	ipsetName         = "bench"
	ipsetMembers      = 100_000
	ipsetStaleMembers = 5_000
)

var ipsetsBenchmark = benchmark{
	name: "ipsets",
	description: fmt.Sprintf("list an ipset of %d members and delete %d of them; baselines: ipset save and ipset restore; requires root",
		ipsetMembers, ipsetStaleMembers),
	run: inNewNetNS(measureIPSets),
}

// measureIPSets fills an ipset, and compares how long unstale and the ipset command take to list it and to delete the
// same members.
func measureIPSets(ctx context.Context, r *runner) error {
	f, err := newIPSetFixture(ctx)
	if err != nil {
		return err
	}

	var list, listBaseline, remove, removeBaseline samples
	for run := range r.runs + 1 {
		r.logf("run %d of %d", run, r.runs)
		listMillis, saveMillis, err := f.timeListing(ctx)
		if err != nil {
			return err
		}
		removeMillis, restoreMillis, err := f.timeDeletion(ctx)
		if err != nil {
			return err
		}
		if run > 0 { // run 0 is a warm-up
			list = append(list, listMillis)
			listBaseline = append(listBaseline, saveMillis)
			remove = append(remove, removeMillis)
			removeBaseline = append(removeBaseline, restoreMillis)
		}
	}

	r.addMetric("ipsets/list", "ms", list...).withBaseline("ipset save", listBaseline...).wantRatioAtMost(1)
	r.addMetric("ipsets/delete", "ms", remove...).withBaseline("ipset restore", removeBaseline...).wantRatioAtMost(1)
	return nil
}

// ipsetFixture is an ipset named ipsetName, in which some members are considered stale.
type ipsetFixture struct {
	table       *ipset.Table
	staleFilter *dataplane.IPFilter
	// Scripts for ipset restore that add and delete the stale members.
	addStaleScript    string
	deleteStaleScript string
}

// newIPSetFixture creates and fills the ipset, and selects evenly spaced members as stale.
func newIPSetFixture(ctx context.Context) (*ipsetFixture, error) {
	const staleStride = ipsetMembers / ipsetStaleMembers
	var createSet, addStale, deleteStale strings.Builder
	var staleIPs []netip.Addr
	// An ipset holds at most 65,536 members by default, so raise maxelem.
	fmt.Fprintf(&createSet, "create "+ipsetName+" hash:ip hashsize 65536 maxelem %d\n", 2*ipsetMembers)
	for i := range ipsetMembers {
		ip := nthIP(i)
		fmt.Fprintf(&createSet, "add "+ipsetName+" %s\n", ip)
		if i%staleStride == 0 {
			staleIPs = append(staleIPs, ip)
			fmt.Fprintf(&addStale, "add "+ipsetName+" %s\n", ip)
			fmt.Fprintf(&deleteStale, "del "+ipsetName+" %s\n", ip)
		}
	}
	if err := runIPSetScript(ctx, createSet.String()); err != nil {
		return nil, err
	}

	return &ipsetFixture{
		table:             &ipset.Table{NamePattern: regexp.MustCompile("^" + ipsetName + "$"), Types: []string{"hash:ip"}},
		staleFilter:       dataplane.NewIPFilter(staleIPs...),
		addStaleScript:    addStale.String(),
		deleteStaleScript: deleteStale.String(),
	}, nil
}

// timeListing returns the milliseconds that unstale and ipset save each take to list all members.
func (f *ipsetFixture) timeListing(ctx context.Context) (millis, baselineMillis float64, err error) {
	count := 0
	millis, err = timeMillis(func() error {
		return f.table.Read(ctx, nil, func(dataplane.Entry) { count++ }) // a nil filter matches all members
	})
	if err != nil {
		return 0, 0, err
	}
	if count != ipsetMembers {
		return 0, 0, fmt.Errorf("listed %d members, want %d", count, ipsetMembers)
	}

	baselineMillis, err = timeMillis(func() error { return runTool(ctx, "", "ipset", "save", ipsetName) })
	return millis, baselineMillis, err
}

// timeDeletion returns the milliseconds that unstale and ipset restore each take to delete the stale members, excluding
// the time to find them. It adds the members again after each deletion.
func (f *ipsetFixture) timeDeletion(ctx context.Context) (millis, baselineMillis float64, err error) {
	staleEntries, err := findEntries(ctx, f.table, f.staleFilter, ipsetStaleMembers)
	if err != nil {
		return 0, 0, err
	}
	millis, err = timeMillis(func() error { return removeEntries(ctx, f.table, staleEntries) })
	if err != nil {
		return 0, 0, err
	}
	if err := runIPSetScript(ctx, f.addStaleScript); err != nil {
		return 0, 0, err
	}

	baselineMillis, err = timeMillis(func() error { return runIPSetScript(ctx, f.deleteStaleScript) })
	if err != nil {
		return 0, 0, err
	}
	return millis, baselineMillis, runIPSetScript(ctx, f.addStaleScript)
}

// runIPSetScript runs ipset commands, one per line, with ipset restore.
func runIPSetScript(ctx context.Context, script string) error {
	return runTool(ctx, script, "ipset", "restore")
}
