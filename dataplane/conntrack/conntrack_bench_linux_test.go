//go:build linux && kernel

package conntrack

import (
	"net/netip"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
)

// sourceIPFilter matches a flow if the source of either direction is in the set.
type sourceIPFilter map[netip.Addr]bool

func (f sourceIPFilter) MatchConntrackFlow(flow *netlink.ConntrackFlow) bool {
	forward, _ := netip.AddrFromSlice(flow.Forward.SrcIP)
	reverse, _ := netip.AddrFromSlice(flow.Reverse.SrcIP)
	return f[forward.Unmap()] || f[reverse.Unmap()]
}

// BenchmarkFindAndDelete finds and deletes the 5,000 flows of 1,000 IPs among 100,000 flows.
func BenchmarkFindAndDelete(b *testing.B) {
	const ips, staleIPs, flowsPerIP = 20_000, 1000, 5
	filter, stale := dataplane.NewIPFilter(), sourceIPFilter{}
	for i := 0; i < ips; i += ips / staleIPs {
		filter.Add(testutil.NthIP(i))
		stale[testutil.NthIP(i)] = true
	}

	run := func(name string, deleteStale func(*testing.B)) {
		b.Run(name, func(b *testing.B) {
			testutil.EnterNetNS(b)
			// All namespaces share one hash table, so leftover flows would slow down the next sub-benchmark.
			defer netlink.ConntrackTableFlush(netlink.ConntrackTable)
			for i := range ips {
				createDNSFlows(b, testutil.NthIP(i).String(), flowsPerIP)
			}
			b.ReportAllocs()
			for b.Loop() {
				deleteStale(b)
				b.StopTimer()
				for ip := range stale {
					createDNSFlows(b, ip.String(), flowsPerIP)
				}
				b.StartTimer()
			}
		})
	}
	run("unstale", func(b *testing.B) { testutil.FindAndRemove(b, &Table{}, filter, staleIPs*flowsPerIP) })
	run("ConntrackDeleteFilters", func(b *testing.B) {
		deleted, err := netlink.ConntrackDeleteFilters(netlink.ConntrackTable, unix.AF_INET, stale)
		if err != nil || deleted != staleIPs*flowsPerIP {
			b.Fatalf("deleted %d flows, want %d; error: %v", deleted, staleIPs*flowsPerIP, err)
		}
	})
}
