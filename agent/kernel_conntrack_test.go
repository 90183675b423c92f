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
	const mark = "UNSTALE_TEST_IN_OWN_NETWORK"
	if os.Getenv(mark) == t.Name() {
		return true
	}
	cmd := exec.Command("unshare", "--net", "sh", "-c", `ip link set lo up && exec "$0" "$@"`, os.Args[0],
		"-test.run=^"+t.Name()+"$", "-test.count=1")
	cmd.Env = append(os.Environ(), mark+"="+t.Name())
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

// readTable returns the sorted, non-empty results of filter for all entries.
func readTable(t *testing.T, table dataplane.Table, filter func(dataplane.Entry) string) []string {
	t.Helper()
	var all []string
	if err := table.Read(t.Context(), nil, func(e dataplane.Entry) { all = append(all, filter(e)) }); err != nil {
		t.Fatal(err)
	}
	all = slices.DeleteFunc(all, func(s string) bool { return s == "" })
	slices.Sort(all)
	return all
}

// The connections and neighbors of a released IP are removed (vpc-cni#3628, plugins#858), except for connections of a
// terminating pod or of the IP's next pod.
func TestKernelConnections(t *testing.T) {
	if !inNetworkNamespace(t) {
		return
	}
	k := newKernelFixture(t)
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
			LinkIndex: index, IP: k.podIP(n).AsSlice(), State: state, Flags: flags,
			HardwareAddr: net.HardwareAddr{2, 0, 0, 0, 0, n},
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	at := func(n byte, port int) string { return fmt.Sprintf("%s:%d", k.podIP(n), port) }
	const tcp, udp, peer = unix.IPPROTO_TCP, unix.IPPROTO_UDP, "192.0.2.1:80"
	waitForConnections := func(description string, want ...string) {
		t.Helper()
		apiserver.Eventually(t, description, func() error {
			got := readTable(t, conntrack.Table{}, func(e dataplane.Entry) string {
				if !strings.Contains(e.Text, fmt.Sprintf("10.%d.", k.net)) {
					return "" // API traffic
				}
				return e.Text
			})
			if slices.Sort(want); !slices.Equal(got, want) {
				return fmt.Errorf("the connections are %q, want %q", got, want)
			}
			return nil
		})
	}
	k.createPod("loses", 1)
	k.createPod("stays", 2)
	k.createPod("ending", 3)
	k.createPod("before", 4)
	k.start()
	k.waitForJournal(1, 2, 3, 4) // conntrack timestamps are now enabled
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

	k.setPodIP("loses", 0)
	grace := int64(30) // no kubelet completes the deletion
	err := k.server.Dynamic().Resource(apiserver.Pods).Namespace(k.namespace).Delete(t.Context(), "ending",
		metav1.DeleteOptions{GracePeriodSeconds: &grace})
	if err != nil {
		t.Fatal(err)
	}
	k.setPodIP("ending", 0)
	waitForConnections("removal for released IPs", append(liveFlows, terminatingFlow, oldFlow)...)
	k.waitForDecision(conntrack.TargetName, 3, verdict.PodTerminating)

	// The next pod starts more than a second after the old connection.
	started := time.Now().Add(2 * time.Second).Truncate(time.Second)
	k.createPod("after", 4)
	k.patchStatus("after", fmt.Sprintf(`"startTime": %q`, metav1.NewTime(started).UTC().Format(time.RFC3339)))
	apiserver.Eventually(t, "the pod's start time", func() error {
		if now := time.Now(); now.Before(started) {
			return fmt.Errorf("it is %s", now)
		}
		return nil
	})
	addConnection(t, udp, at(4, 4000), peer)
	k.setPodIP("before", 0)
	newFlow := "udp " + at(4, 4000) + " > " + peer
	waitForConnections("removal of the previous pod's connections", append(liveFlows, terminatingFlow, newFlow)...)
	k.waitForDecision(conntrack.TargetName, 4, verdict.OlderThanPod)
	k.waitForDecision(conntrack.TargetName, 4, verdict.IPInUse)

	k.patchStatus("ending", containerTerminated)
	k.deletePod("ending")
	waitForConnections("removal after termination", append(liveFlows, newFlow)...)
	neighbors := readTable(t, neighbor.Table{}, func(e dataplane.Entry) string { return e.IP.String() })
	if want := []string{k.podIP(2).String(), k.podIP(4).String()}; !slices.Equal(neighbors, want) {
		t.Errorf("the neighbors are %v, want %v", neighbors, want)
	}
	if all, err := netlink.NeighList(index, netlink.FAMILY_V4); err != nil || len(all) != 3 {
		t.Errorf("the permanent neighbor was removed: %v, %v", all, err)
	}
	if err := k.stop(); err != nil {
		t.Errorf("stop: %v", err)
	}
}
