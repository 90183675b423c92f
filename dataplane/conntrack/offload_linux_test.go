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

// offloadRules forward a Service to the backend 10.0.2.2, and offload its connections. Like kindnet's, the flowtable does not
// count packets.
const offloadRules = `
add chain ip node services { type nat hook prerouting priority -100; }
add rule ip node services ip daddr 10.96.0.80 tcp dport 80 dnat to 10.0.2.2:8080
add chain ip node forward { type filter hook forward priority 0; }
add rule ip node forward ct state established flow add @fast
`

// TestOffloadedConnectionIsReset verifies that the client of a deleted backend is reset while its connection is in a flowtable.
// The kernel then dumps no TCP state, and forwards the packets without looking up the entry.
func TestOffloadedConnectionIsReset(t *testing.T) {
	testutil.EnterNetNS(t)
	client, backends := addNeighbor(t, "client", "10.0.1"), addNeighbor(t, "backends", "10.0.2")
	testutil.NoError(t, os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0))
	testutil.Run(t, "", "nft", "add table ip node")
	out, err := exec.Command("nft", "add flowtable ip node fast { hook ingress priority 0; devices = { client, backends }; }").CombinedOutput()
	if strings.Contains(string(out), "No such file or directory") {
		t.Skip("this kernel has no flowtables; make test-vm runs the test on kernels that do")
	}
	if err != nil {
		t.Fatalf("add a flowtable: %v: %s", err, out)
	}
	testutil.Run(t, offloadRules, "nft", "-f", "-")
	testutil.NoError(t, os.WriteFile("/proc/sys/net/netfilter/nf_conntrack_timestamp", []byte("1"), 0))

	var listener net.Listener
	var conn net.Conn
	testutil.NoError(t, backends.Do(func() (err error) {
		listener, err = net.Listen("tcp4", "10.0.2.2:8080")
		return err
	}))
	defer listener.Close()
	testutil.NoError(t, client.Do(func() (err error) {
		conn, err = net.DialTimeout("tcp4", "10.96.0.80:80", framework.Timeout)
		return err
	}))
	defer conn.Close()
	testutil.NoError(t, conn.SetDeadline(time.Now().Add(framework.Timeout)))
	for !isOffloaded(t) {
		_, err := io.WriteString(conn, "request\n")
		testutil.NoError(t, err)
	}

	// The backend's IP vanishes, and another backend takes over. The client's retransmissions keep the connection offloaded.
	testutil.NoError(t, backends.Do(exec.Command("sh", "-ec",
		"ip address flush dev eth0; ip address add 10.0.2.3/24 dev eth0; ip route add default via 10.0.2.1").Run))
	testutil.Run(t, "", "nft", "insert rule ip node services ip daddr 10.96.0.80 tcp dport 80 dnat to 10.0.2.3:8080")
	_, err = io.WriteString(conn, "request\n")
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
		Ports:     []backend.Port{{Protocol: syscall.IPPROTO_TCP, Number: 8080}},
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
