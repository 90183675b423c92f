package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"runtime"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/conntrack"
)

const (
	conntrackFlows      = 100_000
	conntrackFlowsPerIP = 5
	conntrackStaleIPs   = 1000
	// conntrackAllocationGoal is the maximum ratio of the bytes that unstale allocates to those of the baseline.
	conntrackAllocationGoal = 0.5
)

var conntrackBenchmark = benchmark{
	name: "conntrack",
	description: fmt.Sprintf("find and delete the flows of %d IPs among %d conntrack entries; baseline: netlink.ConntrackDeleteFilters; requires root",
		conntrackStaleIPs, conntrackFlows),
	run: inNewNetNS(measureConntrack),
}

// sourceIPFilter is a netlink.CustomConntrackFilter for a set of IPs.
type sourceIPFilter map[netip.Addr]bool

// MatchConntrackFlow reports whether the source of either direction of the flow is in the set.
func (f sourceIPFilter) MatchConntrackFlow(flow *netlink.ConntrackFlow) bool {
	for _, source := range [][]byte{flow.Forward.SrcIP, flow.Reverse.SrcIP} {
		if ip, ok := netip.AddrFromSlice(source); ok && f[ip.Unmap()] {
			return true
		}
	}
	return false
}

// measureConntrack fills the conntrack table, and compares the time and the allocations that unstale and the baseline
// need to delete the flows of the same IPs. The flows are created again after every measurement.
func measureConntrack(ctx context.Context, r *runner) error {
	r.logf("creating %d flows", conntrackFlows)
	staleIPs, err := fillConntrackTable()
	if err != nil {
		return err
	}

	const staleFlowCount = conntrackStaleIPs * conntrackFlowsPerIP
	filter := dataplane.NewIPFilter(staleIPs...)
	deleteWithUnstale := func() error {
		return findAndRemoveEntries(ctx, conntrack.Table{}, filter, staleFlowCount)
	}
	baselineFilter := sourceIPFilter{}
	for _, ip := range staleIPs {
		baselineFilter[ip] = true
	}
	deleteWithBaseline := func() error {
		deleted, err := netlink.ConntrackDeleteFilters(netlink.ConntrackTable, unix.AF_INET, baselineFilter)
		if err == nil && deleted != staleFlowCount {
			return fmt.Errorf("the baseline deleted %d flows, want %d", deleted, staleFlowCount)
		}
		return err
	}

	results := comparison[callCost]{runner: r, prefix: "conntrack", baselineName: "netlink.ConntrackDeleteFilters"}
	for run := range r.runs + 1 {
		r.logf("run %d of %d", run, r.runs)
		cost, err := measureFlowDeletion(deleteWithUnstale, staleIPs)
		if err != nil {
			return err
		}
		baselineCost, err := measureFlowDeletion(deleteWithBaseline, staleIPs)
		if err != nil {
			return err
		}
		if run > 0 { // run 0 is a warm-up
			results.runs = append(results.runs, cost)
			results.baseline = append(results.baseline, baselineCost)
		}
	}

	results.addMetric("delete", "ms", func(c callCost) float64 { return c.millis }).wantRatioAtMost(1)
	results.addMetric("allocated", "bytes", func(c callCost) float64 { return c.allocatedBytes }).
		wantRatioAtMost(conntrackAllocationGoal)
	return nil
}

// fillConntrackTable creates conntrackFlows flows. It returns evenly spaced source IPs, whose flows count as stale.
func fillConntrackTable() (staleIPs []netip.Addr, err error) {
	const (
		ipCount     = conntrackFlows / conntrackFlowsPerIP
		staleStride = ipCount / conntrackStaleIPs
	)
	for i := range ipCount {
		ip := nthIP(i)
		if err := createFlows(ip); err != nil {
			return nil, err
		}
		if i%staleStride == 0 {
			staleIPs = append(staleIPs, ip)
		}
	}
	return staleIPs, nil
}

// measureFlowDeletion measures deleteFlows, and then creates the flows of staleIPs again for the next measurement.
func measureFlowDeletion(deleteFlows func() error, staleIPs []netip.Addr) (callCost, error) {
	cost, deleteErr := measureCall(deleteFlows)
	createErr := createFlows(staleIPs...)
	return cost, errors.Join(deleteErr, createErr)
}

// callCost is the cost of a function call in this process.
type callCost struct {
	millis         float64
	allocatedBytes float64
}

// measureCall returns the duration of fn, and the bytes that this process allocates while it runs. It collects garbage
// first, so that earlier allocations do not slow down fn.
func measureCall(fn func() error) (callCost, error) {
	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	millis, err := timeMillis(fn)
	runtime.ReadMemStats(&after)
	return callCost{millis: millis, allocatedBytes: float64(after.TotalAlloc - before.TotalAlloc)}, err
}

// createFlows creates conntrackFlowsPerIP UDP flows from each of the IPs to a DNS server.
func createFlows(ips ...netip.Addr) error {
	server := []byte{192, 0, 2, 1}
	for _, ip := range ips {
		for i := range conntrackFlowsPerIP {
			client := ip.AsSlice()
			port := uint16(4000 + i) // only the source port distinguishes the flows of an IP
			flow := &netlink.ConntrackFlow{
				FamilyType: unix.AF_INET,
				TimeOut:    3600, // seconds
				Forward:    netlink.IPTuple{SrcIP: client, SrcPort: port, DstIP: server, DstPort: 53, Protocol: unix.IPPROTO_UDP},
				Reverse:    netlink.IPTuple{SrcIP: server, SrcPort: 53, DstIP: client, DstPort: port, Protocol: unix.IPPROTO_UDP},
			}
			if err := netlink.ConntrackCreate(netlink.ConntrackTable, unix.AF_INET, flow); err != nil {
				return fmt.Errorf("create a flow from %s: %w", ip, err)
			}
		}
	}
	return nil
}
