//go:build linux && kernel

package agent

import (
	"bytes"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/conntrack"
	"github.com/unstale/unstale/dataplane/neighbor"
	"github.com/unstale/unstale/status/verdict"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// inNetworkNamespace reruns the test in a child process with its own network namespace. It returns true in the child.
func inNetworkNamespace(t *testing.T) bool {
	t.Helper()
	const envVar = "UNSTALE_TEST_NETNS"
	if os.Getenv(envVar) == t.Name() {
		return true
	}
	cmd := exec.Command("unshare", "--net", "sh", "-c", `ip link set lo up && exec "$0" "$@"`, os.Args[0],
		"-test.run=^"+t.Name()+"$", "-test.count=1")
	cmd.Env = append(os.Environ(), envVar+"="+t.Name())
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := cmd.Run(); err != nil || !strings.Contains(out.String(), "PASS") {
		t.Errorf("child process: %v\n%s", err, out.String())
	}
	return false
}

// addConnection creates a conntrack entry between two IP:port addresses.
func addConnection(t *testing.T, protocol uint8, source, destination string) {
	t.Helper()
	a, b := netip.MustParseAddrPort(source), netip.MustParseAddrPort(destination)
	tuple := func(a, b netip.AddrPort) netlink.IPTuple {
		return netlink.IPTuple{SrcIP: a.Addr().AsSlice(), SrcPort: a.Port(), DstIP: b.Addr().AsSlice(),
			DstPort: b.Port(), Protocol: protocol}
	}
	flow := &netlink.ConntrackFlow{FamilyType: unix.AF_INET, Forward: tuple(a, b), Reverse: tuple(b, a), TimeOut: 600}
	if protocol == unix.IPPROTO_TCP {
		flow.ProtoInfo = &netlink.ProtoInfoTCP{State: 3} // established
	}
	if err := netlink.ConntrackCreate(netlink.ConntrackTable, unix.AF_INET, flow); err != nil {
		t.Fatalf("create conntrack entry: %v", err)
	}
}

// readTable formats each entry of a table and returns the sorted results. Entries that format to "" are omitted.
func readTable(t *testing.T, table dataplane.Table, format func(dataplane.Entry) string) []string {
	t.Helper()
	var all []string
	if err := table.Read(t.Context(), nil, func(e dataplane.Entry) { all = append(all, format(e)) }); err != nil {
		t.Fatal(err)
	}
	all = slices.DeleteFunc(all, func(s string) bool { return s == "" })
	slices.Sort(all)
	return all
}

// TestKernelConnections verifies that the connections and neighbors of a released IP are removed, except for the TCP
// connections of a terminating pod and the connections of the next pod with that IP.
func TestKernelConnections(t *testing.T) {
	if !inNetworkNamespace(t) {
		return
	}
	f := newKernelFixture(t)
	link := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "v0"}, PeerName: "v1"}
	if err := netlink.LinkAdd(link); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"v0", "v1"} {
		l, err := netlink.LinkByName(name)
		if err == nil {
			err = netlink.LinkSetUp(l)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	index := link.Attrs().Index
	addNeighbor := func(n byte, state, flags int) {
		t.Helper()
		err := netlink.NeighSet(&netlink.Neigh{
			LinkIndex: index, IP: f.podIP(n).AsSlice(), State: state, Flags: flags,
			HardwareAddr: net.HardwareAddr{2, 0, 0, 0, 0, n},
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	at := func(n byte, port int) string { return fmt.Sprintf("%s:%d", f.podIP(n), port) }
	const tcp, udp, peer = unix.IPPROTO_TCP, unix.IPPROTO_UDP, "192.0.2.1:80"
	waitForConnections := func(description string, want ...string) {
		t.Helper()
		apiserver.Eventually(t, description, func() error {
			got := readTable(t, conntrack.Table{}, func(e dataplane.Entry) string {
				if !strings.Contains(e.Text, fmt.Sprintf("10.%d.", f.subnet)) {
					return "" // API traffic
				}
				return e.Text
			})
			slices.Sort(want)
			if !slices.Equal(got, want) {
				return fmt.Errorf("got connections %q, want %q", got, want)
			}
			return nil
		})
	}

	// Start four pods, each with connections and a neighbor entry.
	f.createPod("releases-ip", 1)
	f.createPod("live", 2)
	f.createPod("terminating", 3)
	f.createPod("predecessor", 4)
	f.start()
	f.waitForJournal(1, 2, 3, 4) // conntrack timestamps are now enabled
	addConnection(t, tcp, at(1, 4000), peer)
	addConnection(t, udp, "192.0.2.1:4000", at(1, 53))
	addConnection(t, tcp, at(2, 4000), peer)
	addConnection(t, udp, "172.16.0.1:4000", at(2, 53))
	addConnection(t, tcp, at(3, 4000), peer)
	addConnection(t, udp, at(3, 4000), peer)
	addConnection(t, tcp, at(4, 4000), peer)
	for _, n := range []byte{1, 2, 4} {
		addNeighbor(n, unix.NUD_REACHABLE, 0)
	}
	addNeighbor(3, unix.NUD_PERMANENT, 0)
	liveFlows := []string{"tcp " + at(2, 4000) + " > " + peer, "udp 172.16.0.1:4000 > " + at(2, 53)}
	terminatingFlow, oldFlow := "tcp "+at(3, 4000)+" > "+peer, "tcp "+at(4, 4000)+" > "+peer

	// Two pods release their IPs. The TCP connection of the terminating pod is kept, because it may be closing.
	f.setPodIP("releases-ip", 0)
	grace := int64(30) // no kubelet completes the deletion
	err := f.server.Dynamic().Resource(apiserver.Pods).Namespace(f.namespace).Delete(t.Context(), "terminating",
		metav1.DeleteOptions{GracePeriodSeconds: &grace})
	if err != nil {
		t.Fatal(err)
	}
	f.setPodIP("terminating", 0)
	waitForConnections("removal for released IPs", append(liveFlows, terminatingFlow, oldFlow)...)
	f.waitForDecision(conntrack.TargetName, 3, verdict.PodTerminating)

	// The next pod starts more than a second after the old connection.
	started := time.Now().Add(2 * time.Second).Truncate(time.Second)
	f.createPod("successor", 4)
	f.patchStatus("successor", fmt.Sprintf(`"startTime": %q`, metav1.NewTime(started).UTC().Format(time.RFC3339)))
	apiserver.Eventually(t, "the pod's start time", func() error {
		if now := time.Now(); now.Before(started) {
			return fmt.Errorf("the current time %s is before %s", now, started)
		}
		return nil
	})
	addConnection(t, udp, at(4, 4000), peer)
	f.setPodIP("predecessor", 0)
	newFlow := "udp " + at(4, 4000) + " > " + peer
	waitForConnections("removal of the previous pod's connections", append(liveFlows, terminatingFlow, newFlow)...)
	f.waitForDecision(conntrack.TargetName, 4, verdict.OlderThanPod)
	f.waitForDecision(conntrack.TargetName, 4, verdict.IPInUse)

	// Once the terminating pod is deleted, its TCP connection is removed too.
	f.patchStatus("terminating", containerTerminated)
	f.deletePod("terminating")
	waitForConnections("removal after termination", append(liveFlows, newFlow)...)
	neighbors := readTable(t, neighbor.Table{}, func(e dataplane.Entry) string { return e.IP.String() })
	if want := []string{f.podIP(2).String(), f.podIP(4).String()}; !slices.Equal(neighbors, want) {
		t.Errorf("got neighbors %v, want %v", neighbors, want)
	}
	if all, err := netlink.NeighList(index, netlink.FAMILY_V4); err != nil || len(all) != 3 {
		t.Errorf("got neighbors %v, error %v; want 3, including the permanent one", all, err)
	}
	if err := f.stop(); err != nil {
		t.Errorf("stop: %v", err)
	}
}
