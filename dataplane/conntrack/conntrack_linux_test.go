//go:build linux && kernel

package conntrack

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
)

// testFlow describes a conntrack entry to create.
type testFlow struct {
	protocol                      uint8
	source, destination           string // address:port
	replySource, replyDestination string // default to the reversed original tuple
	tcpState                      uint8  // defaults to established
}

// create adds f to the conntrack table of the caller's network namespace.
func (f testFlow) create(t testing.TB) {
	t.Helper()
	newTuple := func(source, destination string) netlink.IPTuple {
		src, dst := netip.MustParseAddrPort(source), netip.MustParseAddrPort(destination)
		return netlink.IPTuple{
			Protocol: f.protocol,
			SrcIP:    src.Addr().AsSlice(),
			SrcPort:  src.Port(),
			DstIP:    dst.Addr().AsSlice(),
			DstPort:  dst.Port(),
		}
	}

	entry := &netlink.ConntrackFlow{
		FamilyType: unix.AF_INET,
		Forward:    newTuple(f.source, f.destination),
		Reverse:    newTuple(f.destination, f.source),
		TimeOut:    300, // seconds
	}
	if f.replySource != "" {
		entry.Reverse = newTuple(f.replySource, f.replyDestination)
	}
	if netip.MustParseAddrPort(f.source).Addr().Is6() {
		entry.FamilyType = unix.AF_INET6
	}
	if f.protocol == unix.IPPROTO_TCP {
		entry.ProtoInfo = &netlink.ProtoInfoTCP{State: cmp.Or(f.tcpState, tcpEstablished)}
	}

	if err := netlink.ConntrackCreate(netlink.ConntrackTable, netlink.InetFamily(entry.FamilyType), entry); err != nil {
		t.Fatalf("create flow %+v: %v", f, err)
	}
}

// createDNSFlows adds count UDP flows from sourceIP to a DNS server, each from a different port.
func createDNSFlows(t testing.TB, sourceIP string, count int) {
	t.Helper()
	for i := range count {
		source := fmt.Sprintf("%s:%d", sourceIP, 4000+i)
		testFlow{protocol: unix.IPPROTO_UDP, source: source, destination: "10.0.0.9:53"}.create(t)
	}
}

// listFlows returns the sorted Text of all entries.
func listFlows(t testing.TB) []string {
	t.Helper()
	var all []string
	for _, e := range testutil.ReadAll(t, &Table{}, nil) {
		all = append(all, e.Text)
	}
	return all
}

// TestConntrack checks that Read finds the flows of a pod IP with and without NAT, and that Remove deletes only those.
func TestConntrack(t *testing.T) {
	testutil.EnterNetNS(t)
	const tcp, udp = unix.IPPROTO_TCP, unix.IPPROTO_UDP
	if got := listFlows(t); len(got) != 0 {
		t.Fatalf("unexpected flows in a new namespace: %v", got)
	}
	// The pod has the IPs 10.0.0.1 and fd00::1. The node has 192.168.0.1, and a Service has 10.96.0.1.
	for _, f := range []testFlow{
		// from and to the pod, without NAT
		{protocol: tcp, source: "10.0.0.1:4000", destination: "10.0.0.9:80"},
		{protocol: udp, source: "10.0.0.9:4000", destination: "10.0.0.1:53"},
		// DNAT from a Service to the pod
		{
			protocol: tcp, source: "10.0.0.8:4000", destination: "10.96.0.1:443",
			replySource: "10.0.0.1:8443", replyDestination: "10.0.0.8:4000",
		},
		// SNAT to the node IP
		{
			protocol: tcp, source: "10.0.0.1:4001", destination: "192.0.2.1:443",
			replySource: "192.0.2.1:443", replyDestination: "192.168.0.1:61000",
		},
		// unrelated pod
		{
			protocol: tcp, source: "10.0.0.8:4001", destination: "10.96.0.1:443",
			replySource: "10.0.0.2:8443", replyDestination: "10.0.0.8:4001",
		},
		// node traffic
		{protocol: tcp, source: "192.168.0.1:4000", destination: "192.168.0.2:6443"},
		// IPv6 from the pod
		{protocol: tcp, source: "[fd00::1]:4000", destination: "[fd00::9]:80"},
		// IPv6 between unrelated pods
		{protocol: udp, source: "[fd00::9]:4000", destination: "[fd00::2]:53"},
	} {
		f.create(t)
	}
	before := listFlows(t)
	if len(before) != 8 {
		t.Fatalf("got flows %v, want 8", before)
	}

	// A filter matches an IP as the source, the destination, or the backend of a Service.
	got := testutil.ReadAll(t, &Table{}, testutil.IPFilter("10.0.0.1", "fd00::1"))
	want := []string{
		"tcp 10.0.0.1:4000 > 10.0.0.9:80",
		"tcp 10.0.0.1:4001 > 192.0.2.1:443",
		"tcp 10.0.0.8:4000 > 10.96.0.1:443 (10.0.0.1:8443)",
		"tcp [fd00::1]:4000 > [fd00::9]:80",
		"udp 10.0.0.9:4000 > 10.0.0.1:53",
	}
	var texts []string
	for _, e := range got {
		texts = append(texts, e.Text)
		isTCP := strings.HasPrefix(e.Text, "tcp")
		wantConnection := dataplane.Connection{TCP: isTCP, Unacknowledged: isTCP} // no entry has seen a reply
		if e.Connection == nil || *e.Connection != wantConnection {
			t.Errorf("%s: got connection %+v, want the flow's protocol and no start time", e.Text, e.Connection)
		}
	}
	if !slices.Equal(texts, want) {
		t.Errorf("found %s\nwant %s", strings.Join(texts, "\n"), strings.Join(want, "\n"))
	}

	// Remove deletes the five matching flows and keeps the other three.
	for i, o := range (&Table{}).Remove(t.Context(), got) {
		if o.Result != dataplane.Removed {
			t.Errorf("%s: %v", got[i].Text, o)
		}
	}
	remaining := listFlows(t)
	matchRemains := slices.ContainsFunc(remaining, func(f string) bool { return slices.Contains(want, f) })
	if len(remaining) != 3 || matchRemains {
		t.Errorf("remaining entries: %s", strings.Join(remaining, "\n"))
	}

	// A new connection with the same tuple has a different ID, so it is not removed.
	testFlow{protocol: tcp, source: "10.0.0.1:4000", destination: "10.0.0.9:80"}.create(t)
	testutil.ExpectOutcomes(t, (&Table{}).Remove(t.Context(), got[:1]), dataplane.NotFound)
	if current := listFlows(t); len(current) != 4 {
		t.Errorf("recreated flow was removed; remaining flows: %v", current)
	}

	// Flows cannot be restored.
	if err := (&Table{}).Restore(t.Context(), got); !errors.Is(err, dataplane.ErrRecreated) {
		t.Errorf("Restore() = %v, want ErrRecreated", err)
	}
}

// TestConntrackTimestamps checks the start times of connections that began before and after timestamps were enabled.
func TestConntrackTimestamps(t *testing.T) {
	testutil.EnterNetNS(t)
	table := &Table{}
	started := func(ip string) time.Time {
		got := testutil.ReadAll(t, table, testutil.IPFilter(ip))
		if len(got) != 1 {
			t.Fatalf("got %+v, want one connection", got)
		}
		return got[0].Connection.Started
	}
	createDNSFlows(t, "10.0.0.1", 1)
	if got := started("10.0.0.1"); !got.IsZero() {
		t.Errorf("without timestamps, the connection started at %s, want an unknown time", got)
	}

	before := time.Now()
	if changed, err := table.EnableTimestamps(); err != nil || !changed {
		t.Fatalf("EnableTimestamps() = %v, %v, want true, nil", changed, err)
	}
	enabled := time.Now()
	if changed, err := table.EnableTimestamps(); err != nil || changed {
		t.Errorf("second EnableTimestamps() = %v, %v, want false, nil", changed, err)
	}
	createDNSFlows(t, "10.0.0.2", 1)
	if got := started("10.0.0.1"); got.Before(before) || got.After(enabled) {
		t.Errorf("the old connection started at %s, want between %s and %s", got, before, enabled)
	}
	if got := started("10.0.0.2"); got.Before(enabled) || got.After(time.Now()) {
		t.Errorf("the new connection started at %s, want between %s and now", got, enabled)
	}

	testutil.NoError(t, os.WriteFile(sysctlPath(sysctlDir, TimestampSysctl), []byte("0\n"), 0o644))
	createDNSFlows(t, "10.0.0.3", 1)
	if got := started("10.0.0.3"); !got.IsZero() {
		t.Errorf("after timestamps were turned off, the connection started at %s, want an unknown time", got)
	}
}

// TestConntrackStates checks that Read and Remove name the missing capability when they lack privileges.
func TestConntrackStates(t *testing.T) {
	testutil.EnterNetNS(t)
	table := &Table{}
	emptyFilter := dataplane.NewIPFilter() // makes Read only check access
	ignoreEntry := func(dataplane.Entry) {}

	// With privileges, the table is readable.
	if err := table.Read(t.Context(), emptyFilter, ignoreEntry); err != nil {
		t.Error(err)
	}
	testFlow{protocol: unix.IPPROTO_TCP, source: "10.0.0.1:4000", destination: "10.0.0.9:80"}.create(t)
	entries := testutil.ReadAll(t, table, nil)

	// Without them, a dump, an access check and a removal all fail.
	testutil.DropCapabilities(t)
	for _, filter := range []*dataplane.IPFilter{nil, emptyFilter} {
		err := table.Read(t.Context(), filter, ignoreEntry)
		testutil.ExpectTableError(t, err, v1alpha1.Forbidden, "CAP_NET_ADMIN")
	}
	outcomes := table.Remove(t.Context(), entries)
	testutil.ExpectOutcomes(t, outcomes, dataplane.Failed)
	testutil.ExpectTableError(t, outcomes[0].Err, v1alpha1.Forbidden, "CAP_NET_ADMIN")
}

// TestManyConnections checks that a removal that spans many batches reports the right outcome for each entry, even if one
// of them no longer exists.
func TestManyConnections(t *testing.T) {
	const (
		total        = 1050
		toDelete     = 1000
		missingIndex = deleteBatchSize // the first entry of the second batch
	)
	testutil.EnterNetNS(t)
	table := &Table{}
	for i := range total {
		source := fmt.Sprintf("10.0.%d.%d:4000", i/256, i%256)
		testFlow{protocol: unix.IPPROTO_UDP, source: source, destination: "10.1.0.1:53"}.create(t)
	}
	entries := testutil.ReadAll(t, table, nil)
	missing := []dataplane.Entry{entries[missingIndex]}
	testutil.ExpectOutcomes(t, table.Remove(t.Context(), missing), dataplane.Removed)

	for i, outcome := range table.Remove(t.Context(), entries[:toDelete]) {
		want := dataplane.Removed
		if i == missingIndex {
			want = dataplane.NotFound
		}
		if outcome.Result != want {
			t.Errorf("entry %d: got outcome %v, want %s", i, outcome, want)
		}
	}
	if remaining := listFlows(t); len(remaining) != total-toDelete {
		t.Errorf("got %d remaining entries, want %d", len(remaining), total-toDelete)
	}
}

// TestConntrackConcurrentWriter checks that exactly the flows of one IP are removed while other flows change.
func TestConntrackConcurrentWriter(t *testing.T) {
	const (
		staleIP        = "10.0.0.1"
		staleFlows     = 200
		liveIPPrefix   = "10.0.1."
		liveIPs        = 250
		flowsPerLiveIP = 8
		minRounds      = 20
	)
	testutil.EnterNetNS(t)
	table := &Table{}
	for i := range liveIPs {
		createDNSFlows(t, fmt.Sprint(liveIPPrefix, i), flowsPerLiveIP)
	}
	writerRounds, stop := startFlowChurn(t)
	defer stop()

	// Create and remove the stale flows until both sides have completed minRounds, regardless of how they are scheduled.
	for round := 0; (round < minRounds || writerRounds.Load() < minRounds) && !t.Failed(); round++ {
		createDNSFlows(t, staleIP, staleFlows)
		entries := testutil.ReadAll(t, table, testutil.IPFilter(staleIP))
		// An entry at a dump message boundary can be returned twice.
		entries = slices.CompactFunc(entries, func(a, b dataplane.Entry) bool { return a.Text == b.Text })
		if len(entries) != staleFlows {
			t.Fatalf("got %d connections, want %d", len(entries), staleFlows)
		}

		for i, outcome := range table.Remove(t.Context(), entries) {
			if outcome.Result != dataplane.Removed {
				t.Fatalf("%s: %v", entries[i].Text, outcome)
			}
		}
		if remaining := testutil.ReadAll(t, table, testutil.IPFilter(staleIP)); len(remaining) != 0 {
			t.Fatalf("got %d remaining entries, want none", len(remaining))
		}
	}
	stop()

	// All live flows have survived.
	liveFlows := 0
	for _, text := range slices.Compact(listFlows(t)) {
		if strings.HasPrefix(text, "udp "+liveIPPrefix) {
			liveFlows++
		}
	}
	if want := liveIPs * flowsPerLiveIP; liveFlows != want {
		t.Errorf("got %d live flows, want %d", liveFlows, want)
	}
}

// startFlowChurn adds and deletes flows in the test's network namespace until stop is called. rounds counts the
// completed iterations.
func startFlowChurn(t *testing.T) (rounds *atomic.Int32, stop func()) {
	t.Helper()
	netns, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	rounds = new(atomic.Int32)
	wg.Go(func() {
		defer netns.Close()
		runtime.LockOSThread() // never unlocked, because the thread changes its network namespace
		if err := unix.Setns(int(netns.Fd()), unix.CLONE_NEWNET); err != nil {
			t.Error(err)
			return
		}

		const churnIP, flowsPerRound = "10.0.2.1", 100
		table := &Table{}
		for ctx.Err() == nil {
			createDNSFlows(t, churnIP, flowsPerRound)
			entries := testutil.ReadAll(t, table, testutil.IPFilter(churnIP))
			// Do not use ctx, so that stop does not fail a removal in progress.
			for _, outcome := range table.Remove(context.Background(), entries) {
				if outcome.Result == dataplane.Failed {
					t.Error(outcome)
				}
			}
			rounds.Add(1)
		}
	})
	return rounds, func() {
		cancel()
		wg.Wait()
	}
}

func TestReadDNAT(t *testing.T) {
	testutil.EnterNetNS(t)
	const tcp, udp, timeWait = unix.IPPROTO_TCP, unix.IPPROTO_UDP, 7
	// The backend has the IPs 10.0.0.1 and fd00::1, and the Service 10.96.0.1 and fd96::1.
	for _, f := range []testFlow{
		{tcp, "10.0.1.1:1", "10.96.0.1:80", "10.0.0.1:8080", "10.0.1.1:1", 0},
		{udp, "[fd00::2]:2", "[fd96::1]:53", "[fd00::1]:53", "[fd00::2]:2", 0},
		{tcp, "10.0.1.1:3", "10.0.0.1:30000", "10.0.0.1:8081", "10.0.1.1:3", 0}, // a node port of a host-network backend

		{tcp, "10.0.1.1:4", "10.96.0.1:80", "10.0.0.1:8080", "10.0.1.1:4", timeWait},
		{tcp, "10.0.1.1:5", "10.0.0.1:8080", "10.0.0.1:8080", "192.168.0.1:5", 0},   // only SNAT
		{tcp, "10.0.0.1:8080", "10.96.0.1:80", "10.0.0.2:8080", "10.0.0.1:8080", 0}, // the backend as a client
	} {
		f.create(t)
	}

	var got []string
	filter := dataplane.NewIPFilter(testutil.IP("10.0.0.1"), testutil.IP("fd00::1"))
	testutil.NoError(t, (&Table{}).ReadDNAT(t.Context(), filter, func(e dataplane.Entry, protocol uint8, port uint16) {
		got = append(got, fmt.Sprint(e.IP, protocol, port))
	}))
	slices.Sort(got)
	if want := []string{"10.0.0.1 6 8080", "10.0.0.1 6 8081", "fd00::1 17 53"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// TestCountDNAT verifies that the destinations of a transparent proxy are counted, but do not crowd out another backend.
func TestCountDNAT(t *testing.T) {
	testutil.EnterNetNS(t)
	const proxied = 2 * verdict.MaxForwardingsPerIP
	for i := range proxied + 2 {
		client, destination, backend := fmt.Sprint("10.0.1.1:", i+1), fmt.Sprintf("192.0.2.%d:80", i), "10.0.0.2:3128"
		if i >= proxied {
			destination, backend = "10.96.0.1:80", "10.0.0.1:8080"
		}
		f := testFlow{unix.IPPROTO_TCP, client, destination, backend, client, 0}
		f.create(t)
	}
	got, total, err := (&Table{}).CountDNAT(t.Context())
	testutil.NoError(t, err)
	if total != proxied+2 || len(got) != verdict.MaxForwardingsPerIP+1 || fmt.Sprint(got[0]) != "{tcp 10.96.0.1:80 10.0.0.1:8080 2}" {
		t.Errorf("got %v and a total of %d", got, total)
	}
}
