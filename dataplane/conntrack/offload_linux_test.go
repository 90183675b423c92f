//go:build linux && kernel

package conntrack_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/backend"
	"github.com/unstale/unstale/dataplane/conntrack"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/test/framework"
)

// connectThroughNode makes the test's goroutine a node with an empty flowtable. It connects a client through a Service to the
// backend 10.0.2.2, and returns the connection and the backend's namespace.
func connectThroughNode(t *testing.T) (conn net.Conn, backends *framework.NetNS) {
	t.Helper()
	client, backends := enterNode(t)
	// Like kindnet's, this flowtable does not count packets.
	out, err := exec.Command("nft", "add flowtable ip node fast { hook ingress priority 0; devices = { client, backends }; }").CombinedOutput()
	if strings.Contains(string(out), "No such file or directory") {
		t.Skip("this kernel has no flowtables; make test-vm runs the test on kernels that do")
	}
	if err != nil {
		t.Fatalf("add a flowtable: %v: %s", err, out)
	}
	testutil.NoError(t, os.WriteFile("/proc/sys/net/netfilter/nf_conntrack_timestamp", []byte("1"), 0))

	var listener net.Listener
	testutil.NoError(t, backends.Do(func() (err error) {
		listener, err = net.Listen("tcp4", "10.0.2.2:80")
		return err
	}))
	t.Cleanup(func() { listener.Close() })
	testutil.NoError(t, client.Do(func() (err error) {
		conn, err = net.DialTimeout("tcp4", "10.96.0.80:80", framework.Timeout)
		return err
	}))
	t.Cleanup(func() { conn.Close() })
	testutil.NoError(t, conn.SetDeadline(time.Now().Add(framework.Timeout)))
	return conn, backends
}

// offload sends requests until the connection is in the flowtable.
func offload(t *testing.T, conn net.Conn) {
	t.Helper()
	testutil.Run(t, "", "nft", "add chain ip node forward { type filter hook forward priority 0; }; add rule ip node forward flow add @fast")
	for !isOffloaded(t) {
		_, err := io.WriteString(conn, "request\n")
		testutil.NoError(t, err)
	}
}

// TestOffloadedConnectionStaysBypassed verifies that the kernel still shows an offload after it has ended. The counters have missed
// the packets in between, so a live backend would look silent.
func TestOffloadedConnectionStaysBypassed(t *testing.T) {
	conn, _ := connectThroughNode(t)
	expectBypassed := func(when string, want bool) {
		t.Helper()
		var got []bool
		visit := func(e dataplane.Entry, _ uint8, _ uint16) { got = append(got, e.Connection.Bypassed) }
		testutil.NoError(t, new(conntrack.Table).ReadDNAT(t.Context(), testutil.IPFilter("10.0.2.2"), visit))
		if !slices.Equal(got, []bool{want}) {
			t.Errorf("%s the offload, the connections have Bypassed %v, want [%t]", when, got, want)
		}
	}
	expectBypassed("before", false)
	offload(t, conn)
	expectBypassed("during", true)

	// An idle connection leaves the flowtable only after 30 seconds, but all connections of a link do when it goes down.
	testutil.Run(t, "", "ip", "link", "set", "dev", "client", "down")
	for deadline := time.Now().Add(framework.Timeout); isOffloaded(t); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the connection is still offloaded")
		}
	}
	expectBypassed("after", true)
}

// TestOffloadedConnectionIsReset verifies that the client of a deleted backend is reset while its connection is in a flowtable.
// The kernel then dumps no TCP state, and forwards the packets without looking up the entry.
func TestOffloadedConnectionIsReset(t *testing.T) {
	conn, backends := connectThroughNode(t)
	offload(t, conn)

	// The backend's IP vanishes, and another backend takes over. The client's retransmissions keep the connection offloaded.
	testutil.NoError(t, backends.Do(exec.Command("sh", "-ec",
		"ip address flush dev eth0; ip address add 10.0.2.3/24 dev eth0; ip route add default via 10.0.2.1").Run))
	testutil.Run(t, "", "nft", "insert rule ip node services ip daddr 10.96.0.80 dnat to 10.0.2.3")
	_, err := io.WriteString(conn, "request\n")
	testutil.NoError(t, err)

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	clientErr := make(chan error, 1)
	go func() {
		defer cancel()
		_, err := conn.Read(make([]byte, 1))
		clientErr <- err
	}()

	index := backend.NewIndex()
	testutil.NoError(t, index.Set("shop/web", backend.Slice{
		Service:   "shop/web",
		Ports:     []backend.Port{{Protocol: syscall.IPPROTO_TCP, Number: 80}},
		Endpoints: []backend.Endpoint{{IP: netip.MustParseAddr("10.0.2.2"), Pod: podip.PodRef{Namespace: "shop", Name: "web", UID: "1"}}},
	}))
	index.MarkCurrent()
	table := &offloadTable{t: t}
	// The Index notices only the departures that follow the Collector's start, of which its first report is a sign.
	deleteSlice := sync.OnceFunc(func() { testutil.NoError(t, index.Set("shop/web", backend.Slice{})) })
	collector := backend.Collector{
		Index: index, Table: table, GracePeriod: time.Second, Enforce: true, Log: zap.NewNop(),
		GetPod:    func(context.Context, podip.PodRef) (*podip.Pod, error) { return nil, nil },
		NodePods:  func() []podip.Pod { return nil },
		OnReports: func([]scrub.TargetReport, time.Duration) { deleteSlice() },
	}
	collector.Run(ctx) // on this goroutine, which is in the node's namespace

	if err := <-clientErr; !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the client got the error %v, want a reset", err)
	}
	if table.removed != 1 {
		t.Errorf("%d entries were removed while the connection was offloaded, want 1", table.removed)
	}
}

// offloadTable counts the entries that it removes while a connection is offloaded.
type offloadTable struct {
	conntrack.Table
	t       *testing.T
	removed int
}

func (o *offloadTable) Remove(ctx context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	if isOffloaded(o.t) {
		o.removed += len(entries)
	}
	return o.Table.Remove(ctx, entries)
}

func isOffloaded(t *testing.T) bool {
	t.Helper()
	return strings.Contains(testutil.Run(t, "", "conntrack", "-L", "-p", "tcp"), "[OFFLOAD]")
}

// enterNode moves the calling goroutine into a new network namespace, which routes between two others. It forwards the Service IP
// 10.96.0.80 to 10.0.2.2, which is in backends.
func enterNode(t testing.TB) (client, backends *framework.NetNS) {
	t.Helper()
	testutil.EnterNetNS(t)
	testutil.NoError(t, os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0))
	testutil.Run(t, `add table ip node
add chain ip node services { type nat hook prerouting priority -100; }
add rule ip node services ip daddr 10.96.0.80 dnat to 10.0.2.2
`, "nft", "-f", "-")
	return addNeighbor(t, "client", "10.0.1"), addNeighbor(t, "backends", "10.0.2")
}

// addNeighbor links a new network namespace to the caller's, which becomes its router. They have the IPs SUBNET.2 and SUBNET.1.
func addNeighbor(t testing.TB, link, subnet string) *framework.NetNS {
	t.Helper()
	ns, err := framework.NewNetNS()
	testutil.NoError(t, err)
	t.Cleanup(ns.Close)
	testutil.Run(t, "", "sh", "-ec", fmt.Sprintf(
		"ip link add name %[1]s type veth peer name eth0 netns %[2]d; ip address add %[3]s.1/24 dev %[1]s; ip link set dev %[1]s up", link, ns.PID(), subnet))
	testutil.NoError(t, ns.Do(exec.Command("sh", "-ec", fmt.Sprintf(
		"ip address add %[1]s.2/24 dev eth0; ip link set eth0 up; ip route add default via %[1]s.1", subnet)).Run))
	return ns
}
