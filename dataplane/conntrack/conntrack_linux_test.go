//go:build linux && kernel

package conntrack

import (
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

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
)

// testFlow describes a conntrack entry to create.
type testFlow struct {
	protocol                      uint8
	source, destination           string // address:port
	replySource, replyDestination string // default to the reversed original tuple
}

func (f testFlow) create(t testing.TB) {
	t.Helper()
	newTuple := func(source, destination string) netlink.IPTuple {
		a, b := netip.MustParseAddrPort(source), netip.MustParseAddrPort(destination)
		return netlink.IPTuple{SrcIP: a.Addr().AsSlice(), SrcPort: a.Port(), DstIP: b.Addr().AsSlice(),
			DstPort: b.Port(), Protocol: f.protocol}
	}
	flow := &netlink.ConntrackFlow{FamilyType: unix.AF_INET, Forward: newTuple(f.source, f.destination),
		Reverse: newTuple(f.destination, f.source), TimeOut: 300}
	if f.replySource != "" {
		flow.Reverse = newTuple(f.replySource, f.replyDestination)
	}
	if strings.Contains(f.source, "[") {
		flow.FamilyType = unix.AF_INET6
	}
	if f.protocol == unix.IPPROTO_TCP {
		flow.ProtoInfo = &netlink.ProtoInfoTCP{State: 3} // established
	}
	if err := netlink.ConntrackCreate(netlink.ConntrackTable, netlink.InetFamily(flow.FamilyType), flow); err != nil {
		t.Fatalf("create flow %+v: %v", f, err)
	}
}

// listFlows returns the sorted Text of all entries.
func listFlows(t testing.TB) []string {
	t.Helper()
	var all []string
	for _, e := range testutil.ReadAll(t, Table{}, nil) {
		all = append(all, e.Text)
	}
	return all
}

func TestConntrack(t *testing.T) {
	testutil.EnterNetNS(t)
	const tcp, udp = unix.IPPROTO_TCP, unix.IPPROTO_UDP
	if got := listFlows(t); len(got) != 0 {
		t.Fatalf("unexpected flows in a new namespace: %v", got)
	}
	for _, f := range []testFlow{
		{protocol: tcp, source: "10.0.0.1:4000", destination: "10.0.0.9:80"},
		{protocol: udp, source: "10.0.0.9:4000", destination: "10.0.0.1:53"},
		// DNAT from a Service to the pod
		{protocol: tcp, source: "10.0.0.8:4000", destination: "10.96.0.1:443", replySource: "10.0.0.1:8443",
			replyDestination: "10.0.0.8:4000"},
		// SNAT to the node IP
		{protocol: tcp, source: "10.0.0.1:4001", destination: "192.0.2.1:443", replySource: "192.0.2.1:443",
			replyDestination: "192.168.0.1:61000"},
		// unrelated pod
		{protocol: tcp, source: "10.0.0.8:4001", destination: "10.96.0.1:443", replySource: "10.0.0.2:8443",
			replyDestination: "10.0.0.8:4001"},
		// node traffic
		{protocol: tcp, source: "192.168.0.1:4000", destination: "192.168.0.2:6443"},
		{protocol: tcp, source: "[fd00::1]:4000", destination: "[fd00::9]:80"},
		{protocol: udp, source: "[fd00::9]:4000", destination: "[fd00::2]:53"},
	} {
		f.create(t)
	}
	before := listFlows(t)
	if len(before) != 8 {
		t.Fatalf("got flows %v, want 8", before)
	}

	// A filter matches an IP as the source, the destination, or the backend of a Service.
	got := testutil.ReadAll(t, Table{}, testutil.IPFilter("10.0.0.1", "fd00::1"))
	want := []string{
		"tcp 10.0.0.1:4000 > 10.0.0.9:80", "tcp 10.0.0.1:4001 > 192.0.2.1:443",
		"tcp 10.0.0.8:4000 > 10.96.0.1:443 (10.0.0.1:8443)", "tcp [fd00::1]:4000 > [fd00::9]:80",
		"udp 10.0.0.9:4000 > 10.0.0.1:53",
	}
	var texts []string
	for _, e := range got {
		texts = append(texts, e.Text)
		if e.Connection == nil || e.Connection.TCP != strings.HasPrefix(e.Text, "tcp") ||
			!e.Connection.Started.IsZero() {
			t.Errorf("%s: got connection %+v, want the flow's protocol and no start time", e.Text, e.Connection)
		}
	}
	if !slices.Equal(texts, want) {
		t.Errorf("found %s\nwant %s", strings.Join(texts, "\n"), strings.Join(want, "\n"))
	}

	// Remove deletes the five matching flows and keeps the other three.
	for i, o := range (Table{}).Remove(t.Context(), got) {
		if o.Result != dataplane.Removed {
			t.Errorf("%s: %v", got[i].Text, o)
		}
	}
	remaining := listFlows(t)
	if len(remaining) != 3 || slices.ContainsFunc(remaining, func(f string) bool { return slices.Contains(want, f) }) {
		t.Errorf("remaining entries: %s", strings.Join(remaining, "\n"))
	}

	// A new connection with the same tuple has a different ID, so it is not removed.
	testFlow{protocol: tcp, source: "10.0.0.1:4000", destination: "10.0.0.9:80"}.create(t)
	testutil.ExpectOutcomes(t, Table{}.Remove(t.Context(), got[:1]), dataplane.NotFound)
	if current := listFlows(t); len(current) != 4 {
		t.Errorf("recreated flow was removed; remaining flows: %v", current)
	}
	if err := (Table{}).Restore(t.Context(), got); !errors.Is(err, dataplane.ErrRecreated) {
		t.Errorf("Restore() = %v, want ErrRecreated", err)
	}
}

func TestConntrackTimestamps(t *testing.T) {
	testutil.EnterNetNS(t)
	if changed, err := EnableTimestamps(); err != nil || !changed {
		t.Fatalf("EnableTimestamps() = %v, %v, want true, nil", changed, err)
	}
	if changed, err := EnableTimestamps(); err != nil || changed {
		t.Errorf("second EnableTimestamps() = %v, %v, want false, nil", changed, err)
	}
	testFlow{protocol: unix.IPPROTO_TCP, source: "10.0.0.1:4000", destination: "10.0.0.9:80"}.create(t)
	got := testutil.ReadAll(t, Table{}, testutil.IPFilter("10.0.0.9"))
	if len(got) != 1 || got[0].Connection == nil || time.Since(got[0].Connection.Started).Abs() > time.Minute {
		t.Errorf("got %+v, want one connection that started within the last minute", got)
	}
}

func TestConntrackStates(t *testing.T) {
	testutil.EnterNetNS(t)
	if err := (Table{}).Read(t.Context(), dataplane.NewIPFilter(), func(dataplane.Entry) {}); err != nil {
		t.Error(err)
	}
	testFlow{protocol: unix.IPPROTO_TCP, source: "10.0.0.1:4000", destination: "10.0.0.9:80"}.create(t)
	entries := testutil.ReadAll(t, Table{}, nil)
	testutil.DropCapabilities(t)
	for _, filter := range []*dataplane.IPFilter{nil, dataplane.NewIPFilter()} {
		var tableErr *dataplane.TableError
		if err := (Table{}).Read(t.Context(), filter, func(dataplane.Entry) {}); !errors.As(err, &tableErr) ||
			tableErr.State != dataplane.StateForbidden || !strings.Contains(tableErr.Message, "CAP_NET_ADMIN") {
			t.Errorf("got %v, want a missing capability error", err)
		}
	}
	if o := (Table{}).Remove(t.Context(), entries); o[0].Result != dataplane.Failed ||
		!strings.Contains(o[0].Err.Error(), "CAP_NET_ADMIN") {
		t.Errorf("got %v, want a missing capability error", o)
	}
}

// TestManyConnections covers batched deletes that include a missing entry.
func TestManyConnections(t *testing.T) {
	testutil.EnterNetNS(t)
	const all = 1050
	for i := range all {
		testFlow{protocol: unix.IPPROTO_UDP, source: fmt.Sprintf("10.0.%d.%d:4000", i>>8, i&255),
			destination: "10.1.0.1:53"}.create(t)
	}
	entries := testutil.ReadAll(t, Table{}, nil)
	testutil.ExpectOutcomes(t, Table{}.Remove(t.Context(), entries[100:101]), dataplane.Removed)
	for i, o := range (Table{}).Remove(t.Context(), entries[:1000]) {
		want := dataplane.Removed
		if i == 100 {
			want = dataplane.NotFound
		}
		if o.Result != want {
			t.Errorf("entry %d: got outcome %v, want %s", i, o, want)
		}
	}
	if remaining := listFlows(t); len(remaining) != all-1000 {
		t.Errorf("got %d remaining entries, want %d", len(remaining), all-1000)
	}
}

// TestConntrackConcurrentWriter checks that exactly the flows of one IP are removed while other flows change.
func TestConntrackConcurrentWriter(t *testing.T) {
	testutil.EnterNetNS(t)
	const stale, live = 200, 2000
	for i := range live {
		testFlow{protocol: unix.IPPROTO_UDP, source: fmt.Sprintf("10.0.1.%d:%d", i%250, 4000+i/250),
			destination: "10.0.0.9:53"}.create(t)
	}
	writerRounds, stop := startFlowChurn(t)
	defer stop()
	// Run until both sides have completed 20 rounds, regardless of how they are scheduled.
	for round := 0; (round < 20 || writerRounds.Load() < 20) && !t.Failed(); round++ {
		for i := range stale {
			testFlow{protocol: unix.IPPROTO_UDP, source: fmt.Sprintf("10.0.0.1:%d", 4000+i),
				destination: "10.0.0.9:53"}.create(t)
		}
		entries := testutil.ReadAll(t, Table{}, testutil.IPFilter("10.0.0.1"))
		// An entry at a dump message boundary can be returned twice.
		entries = slices.CompactFunc(entries, func(a, b dataplane.Entry) bool { return a.Text == b.Text })
		if len(entries) != stale {
			t.Fatalf("got %d connections, want %d", len(entries), stale)
		}
		for i, o := range (Table{}).Remove(t.Context(), entries) {
			if o.Result != dataplane.Removed {
				t.Fatalf("%s: %v", entries[i].Text, o)
			}
		}
		if remaining := testutil.ReadAll(t, Table{}, testutil.IPFilter("10.0.0.1")); len(remaining) != 0 {
			t.Fatalf("got %d remaining entries, want none", len(remaining))
		}
	}
	stop()
	remaining := 0
	for _, f := range slices.Compact(listFlows(t)) {
		if strings.HasPrefix(f, "udp 10.0.1.") {
			remaining++
		}
	}
	if remaining != live {
		t.Errorf("got %d live flows, want %d", remaining, live)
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
		for ; ctx.Err() == nil; rounds.Add(1) {
			for i := range 100 {
				testFlow{protocol: unix.IPPROTO_UDP, source: fmt.Sprintf("10.0.2.1:%d", 4000+i),
					destination: "10.0.0.9:53"}.create(t)
			}
			for _, o := range (Table{}).Remove(context.Background(),
				testutil.ReadAll(t, Table{}, testutil.IPFilter("10.0.2.1"))) {
				if o.Result == dataplane.Failed {
					t.Error(o)
				}
			}
		}
	})
	return rounds, func() {
		cancel()
		wg.Wait()
	}
}
