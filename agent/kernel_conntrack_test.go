//go:build linux && kernel

package agent

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/backend"
	"github.com/unstale/unstale/dataplane/conntrack"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// inNetworkNamespace lets a test run in its own network and mount namespaces:
//   - In the original process, it reruns the test in a child process with new namespaces, and returns false. The
//     caller must then return. A failure of the child fails the test.
//   - In the child process, it returns true.
func inNetworkNamespace(t *testing.T) bool {
	t.Helper()
	const envVar = "UNSTALE_TEST_NETNS"
	if os.Getenv(envVar) == t.Name() {
		return true
	}

	// The loopback interface of a new namespace is down, and the API server needs it.
	const script = `ip link set lo up && exec "$0" "$@"`
	cmd := exec.Command("unshare", "--net", "--mount", "sh", "-c", script, os.Args[0], "-test.run=^"+t.Name()+"$", "-test.count=1")
	cmd.Env = append(os.Environ(), envVar+"="+t.Name())
	out, err := cmd.CombinedOutput()
	if err != nil || !bytes.Contains(out, []byte("PASS")) {
		t.Errorf("child process: %v\n%s", err, out)
	}
	return false
}

// addConnection creates a conntrack entry between two IP:port addresses. A TCP connection is in the established state.
func addConnection(t *testing.T, protocol uint8, source, destination string) {
	t.Helper()
	newTuple := func(from, to netip.AddrPort) netlink.IPTuple {
		return netlink.IPTuple{
			SrcIP:    from.Addr().AsSlice(),
			SrcPort:  from.Port(),
			DstIP:    to.Addr().AsSlice(),
			DstPort:  to.Port(),
			Protocol: protocol,
		}
	}
	src := netip.MustParseAddrPort(source)
	dst := netip.MustParseAddrPort(destination)
	flow := &netlink.ConntrackFlow{
		FamilyType: unix.AF_INET,
		Forward:    newTuple(src, dst),
		Reverse:    newTuple(dst, src),
		TimeOut:    3600, // seconds
	}
	if protocol == unix.IPPROTO_TCP {
		const established = 3 // TCP_CONNTRACK_ESTABLISHED
		flow.ProtoInfo = &netlink.ProtoInfoTCP{State: established}
	}

	if err := netlink.ConntrackCreate(netlink.ConntrackTable, unix.AF_INET, flow); err != nil {
		t.Fatalf("create conntrack entry: %v", err)
	}
}

// readTable returns all entries of a kernel table.
func readTable(t *testing.T, table dataplane.Table) []dataplane.Entry {
	t.Helper()
	var entries []dataplane.Entry
	collect := func(entry dataplane.Entry) { entries = append(entries, entry) }
	if err := table.Read(t.Context(), nil, collect); err != nil {
		t.Fatal(err)
	}
	return entries
}

// podAddress returns podIP(lastByte) with a port.
func (f *kernelFixture) podAddress(lastByte byte, port int) string {
	return fmt.Sprintf("%s:%d", f.podIP(lastByte), port)
}

// waitForConnections waits until the conntrack entries of the fixture's pod IPs are exactly those in want, in any
// order. An entry has the form "PROTOCOL SOURCE > DESTINATION".
func (f *kernelFixture) waitForConnections(description string, want ...string) {
	f.Helper()
	slices.Sort(want)
	subnetPrefix := fmt.Sprintf("10.%d.", f.subnet)
	apiserver.Eventually(f.T, description, func() error {
		var got []string
		for _, entry := range readTable(f.T, &conntrack.Table{}) {
			if strings.Contains(entry.Text, subnetPrefix) { // skips the traffic to the API server
				got = append(got, entry.Text)
			}
		}
		slices.Sort(got)
		if !slices.Equal(got, want) {
			return fmt.Errorf("got connections %q, want %q", got, want)
		}
		return nil
	})
}

// TestKernelConnections verifies that the agent removes the connections of a released IP. The
// agent must keep two kinds of connections:
//   - the TCP connections of a terminating pod
//   - the connections of the next pod with the same IP
func TestKernelConnections(t *testing.T) {
	if !inNetworkNamespace(t) {
		return
	}
	const (
		tcp  = unix.IPPROTO_TCP
		udp  = unix.IPPROTO_UDP
		peer = "192.0.2.1:80" // the addresses of peers and all ports are arbitrary
	)
	// The last byte of each pod's IP.
	const released, live, terminating, reused = 1, 2, 3, 4
	f := newKernelFixture(t)
	f.setPodCIDR(f.podIP(0).String() + "/24")

	// Start four pods, each with connections.
	f.createPod("releases-ip", released)
	f.createPod("live", live)
	f.createPod("terminating", terminating)
	f.createPod("predecessor", reused)
	f.start()
	f.waitForJournal(released, live, terminating, reused)

	// Add the connections after the agent has started, because the agent enables conntrack timestamps. The connections
	// to port 53 are inbound.
	addConnection(t, tcp, f.podAddress(released, 4000), peer)
	addConnection(t, udp, "192.0.2.1:4000", f.podAddress(released, 53))
	addConnection(t, tcp, f.podAddress(live, 4000), peer)
	addConnection(t, udp, "172.16.0.1:4000", f.podAddress(live, 53))
	addConnection(t, tcp, f.podAddress(terminating, 4000), peer)
	addConnection(t, udp, f.podAddress(terminating, 4000), peer)
	addConnection(t, tcp, f.podAddress(reused, 4000), peer)

	// The connections that must survive at least one step, in the format of waitForConnections.
	liveTCP := "tcp " + f.podAddress(live, 4000) + " > " + peer
	liveUDP := "udp 172.16.0.1:4000 > " + f.podAddress(live, 53)
	terminatingTCP := "tcp " + f.podAddress(terminating, 4000) + " > " + peer
	predecessorTCP := "tcp " + f.podAddress(reused, 4000) + " > " + peer
	successorUDP := "udp " + f.podAddress(reused, 4000) + " > " + peer

	// Two pods release their IPs. The TCP connection of the terminating pod is kept, because it may be closing.
	f.clearPodIP("releases-ip")
	f.deletePodWithGracePeriod("terminating", 3600)
	f.clearPodIP("terminating")
	f.waitForConnections("removal for released IPs", liveTCP, liveUDP, terminatingTCP, predecessorTCP)
	f.waitForDecision(conntrack.TargetName, terminating, verdict.PodTerminating)

	// A new pod reuses an IP. The agent removes only the connection that is older than the new pod. A pod's start time
	// has a resolution of one second, so start the pod more than a second after the old connection.
	started := time.Now().Add(2 * time.Second).Truncate(time.Second)
	f.createPod("successor", reused)
	f.patchStatus("successor", fmt.Sprintf(`"startTime": %q`, started.UTC().Format(time.RFC3339)))
	f.waitFor("the pod's start time", func() bool { return !time.Now().Before(started) })
	addConnection(t, udp, f.podAddress(reused, 4000), peer)
	f.clearPodIP("predecessor")
	f.waitForConnections("removal of the previous pod's connections", liveTCP, liveUDP, terminatingTCP, successorUDP)
	f.waitForDecision(conntrack.TargetName, reused, verdict.IPReleased)
	f.waitForDecision(conntrack.TargetName, reused, verdict.IPInUse)

	// Once the terminating pod is deleted, its TCP connection is removed too.
	f.patchStatus("terminating", containerTerminated)
	f.deletePod("terminating")
	f.waitForConnections("removal after termination", liveTCP, liveUDP, successorUDP)

	if err := f.stop(); err != nil {
		t.Errorf("stop: %v", err)
	}
}

// TestKernelWithoutRuntime verifies that an agent without a container runtime keeps the connections of two pods that may
// still be running: one that was force-deleted, and one that reports a lost sandbox.
func TestKernelWithoutRuntime(t *testing.T) {
	if !inNetworkNamespace(t) {
		return
	}
	const forced, lost, first, second = 1, 2, 3, 4 // the last byte of each pod's IP
	const peer = "192.0.2.1:80"
	f := newKernelFixture(t)
	f.endpoint = ""
	f.options = f.kernelConfig("conntrack", nodeTable)
	f.server.Apply(t, f.namespace, fmt.Sprintf(`apiVersion: v1
kind: Pod
metadata: {name: forced}
spec: {nodeName: %s, terminationGracePeriodSeconds: 600, containers: [{name: c, image: none}]}
`, f.name))
	f.patchStatus("forced", `"phase": "Running", `+containerRunning)
	f.setPodIP("forced", forced)
	f.createPod("lost", lost)
	f.createPod("first", first)
	f.createPod("second", second)
	f.start()
	f.waitForJournal(forced, lost, first, second)
	connection := map[byte]string{}
	for _, ip := range []byte{forced, lost, first, second} {
		addConnection(t, unix.IPPROTO_UDP, f.podAddress(ip, 4000), peer)
		connection[ip] = "udp " + f.podAddress(ip, 4000) + " > " + peer
	}

	// deletePod uses no grace period. Each of the two removals takes one grace period of the agent, so the other connections
	// must outlast two of those.
	f.deletePod("forced")
	f.setSandboxReady("lost", "False")
	f.waitForDecision(conntrack.TargetName, lost, verdict.SandboxLost)
	f.clearPodIP("first")
	f.waitForConnections("the first removal", connection[forced], connection[lost], connection[second])
	f.clearPodIP("second")
	f.waitForConnections("the second removal", connection[forced], connection[lost])

	// The agent gives the kubelet the pod's termination grace period, and 30s more to kill the containers.
	const minDelay = 630 * time.Second
	isPostponed := func(r podip.Release) bool { return r.IP == f.podIP(forced) && r.NotBefore.Sub(r.Since) >= minDelay }
	if pending := f.pendingReleases(); !slices.ContainsFunc(pending, isPostponed) {
		t.Errorf("got pending releases %+v, want one that is delayed by at least %s", pending, minDelay)
	}
}

func expectSysctl(t *testing.T, name, want string) {
	t.Helper()
	got, err := os.ReadFile("/proc/sys/" + strings.ReplaceAll(name, ".", "/"))
	if err != nil || strings.TrimSpace(string(got)) != want {
		t.Fatalf("got %s=%q and error %v, want %s", name, got, err, want)
	}
}

// TestKernelModeReload makes a running agent enforce only other targets, then also conntrack, and then pauses it. Only
// the second configuration may enable conntrack timestamps or remove connections.
func TestKernelModeReload(t *testing.T) {
	if !inNetworkNamespace(t) {
		return
	}
	const first, second, third = 1, 2, 3 // the last byte of each pod's IP
	const peer = "192.0.2.1:80"
	f := newKernelFixture(t)
	f.options = f.kernelConfig("shared, node, hns, hns-sets", nodeTable)
	f.createPod("a", first)
	f.createPod("b", second)
	f.createPod("c", third)
	addConnection(t, unix.IPPROTO_UDP, f.podAddress(first, 4000), peer)
	addConnection(t, unix.IPPROTO_UDP, f.podAddress(second, 4000), peer)
	firstConnection := "udp " + f.podAddress(first, 4000) + " > " + peer
	secondConnection := "udp " + f.podAddress(second, 4000) + " > " + peer
	f.start()
	f.waitForJournal(first, second, third)

	f.clearPodIP("a")
	f.waitForDecision(conntrack.TargetName, first, verdict.AgeUnknown)
	f.waitForConnections("Report mode", firstConnection, secondConnection)
	expectSysctl(t, conntrack.TimestampSysctl, "0")

	f.options = f.kernelConfig("node, conntrack", nodeTable)
	f.writeConfig()
	f.waitForSync(nodeTable.name)
	expectSysctl(t, conntrack.TimestampSysctl, "1")

	// The second connection has no timestamp either, but must have begun before this release.
	f.clearPodIP("b")
	f.waitForConnections("Enforce mode", firstConnection)
	addConnection(t, unix.IPPROTO_UDP, f.podAddress(third, 4000), peer)

	f.options = f.kernelConfig(allTargets, nodeTable)
	f.writeConfig("paused: true")
	f.waitFor("the reload", func() bool { return f.agent.config.Load().Paused })
	f.clearPodIP("c")
	f.waitForDecision(conntrack.TargetName, third, verdict.IPReleased)
	expectSysctl(t, conntrack.CountersSysctl, "0") // only service-backends needs it
	f.waitForConnections("the pause", firstConnection, "udp "+f.podAddress(third, 4000)+" > "+peer)
}

// TestKernelBackendsEnableTimestamps enforces only service-backends. The agent must enable conntrack timestamps and
// counters, but keep the connections of its own node's released IPs.
func TestKernelBackendsEnableTimestamps(t *testing.T) {
	if !inNetworkNamespace(t) {
		return
	}
	f := newKernelFixture(t)
	f.options = f.kernelConfig("service-backends", nodeTable)
	f.createPod("a", 1)
	expectSysctl(t, conntrack.TimestampSysctl, "0")
	f.start()
	f.waitForJournal(1)
	expectSysctl(t, conntrack.TimestampSysctl, "1")
	expectSysctl(t, conntrack.CountersSysctl, "1")

	addConnection(t, unix.IPPROTO_UDP, f.podAddress(1, 4000), "192.0.2.1:80")
	f.clearPodIP("a")
	f.waitForDecision(conntrack.TargetName, 1, verdict.IPReleased)
	f.waitForConnections("the connection to be kept", "udp "+f.podAddress(1, 4000)+" > 192.0.2.1:80")
}

// TestKernelTimestampsComeLate hides the sysctl for conntrack timestamps when the agent starts, as on a node that loads the
// module later. The target must not be OK until then, and must remove connections afterward.
func TestKernelTimestampsComeLate(t *testing.T) {
	if !inNetworkNamespace(t) {
		return
	}
	const dir = "/proc/sys/net/netfilter"
	if err := unix.Mount("none", dir, "tmpfs", unix.MS_RDONLY, ""); err != nil {
		t.Fatal(err)
	}
	f := newKernelFixture(t)
	f.createPod("a", 1)
	addConnection(t, unix.IPPROTO_UDP, f.podAddress(1, 4000), "192.0.2.1:80")
	f.start()
	f.waitForJournal(1)
	hasState := func(want v1alpha1.State) func() bool {
		return func() bool {
			report := f.agent.recorder.Status(conntrack.TargetName)
			return report != nil && report.State == want
		}
	}
	f.waitFor("the target to be unavailable", hasState(v1alpha1.Unavailable))

	if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil {
		t.Fatal(err)
	}
	isEnabled := func() bool {
		value, _ := os.ReadFile(dir + "/nf_conntrack_timestamp")
		return string(value) == "1\n"
	}
	f.waitFor("the sysctl", isEnabled)
	f.waitForSync(nodeTable.name) // the agent has noted the time by the end of a sweep
	f.clearPodIP("a")
	f.waitForConnections("the removal")
	f.waitFor("the target to be OK", hasState(v1alpha1.OK))

	if err := os.WriteFile(dir+"/nf_conntrack_timestamp", []byte("0\n"), 0); err != nil {
		t.Fatal(err)
	}
	f.waitFor("the sysctl after a reset", isEnabled)
}

// TestKernelBackendsReportLimits verifies that service-backends says what keeps it from resetting clients, and that conntrack works on.
func TestKernelBackendsReportLimits(t *testing.T) {
	addIPVSLink := func() error {
		return netlink.LinkAdd(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "kube-ipvs0"}})
	}
	lockSysctl := func() error {
		const sysctl = "/proc/sys/net/netfilter/nf_conntrack_acct"
		return errors.Join(unix.Mount(sysctl, sysctl, "", unix.MS_BIND, ""), unix.Mount("", sysctl, "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY, ""))
	}
	for name, test := range map[string]struct {
		enforce        string
		prepare        func() error
		state, overall v1alpha1.State
		message        string
	}{
		"Report mode":    {"conntrack", func() error { return nil }, v1alpha1.OK, v1alpha1.OK, "until net.netfilter.nf_conntrack_acct is 1"},
		"IPVS":           {"service-backends", addIPVSLink, v1alpha1.NotInstalled, v1alpha1.Partial, "IPVS mode"},
		"IPVS not named": {`"*"`, addIPVSLink, v1alpha1.NotInstalled, v1alpha1.OK, "IPVS mode"},
		"no counters":    {"service-backends", lockSysctl, v1alpha1.Unavailable, v1alpha1.Unavailable, "set net.netfilter.nf_conntrack_acct=1 on the node"},
	} {
		t.Run(name, func(t *testing.T) {
			if !inNetworkNamespace(t) {
				return
			}
			if err := test.prepare(); err != nil {
				t.Fatal(err)
			}
			f := newKernelFixture(t)
			f.options = f.kernelConfig(test.enforce, nodeTable)
			f.createPod("a", 1)
			f.createReport()
			f.start()
			f.waitForJournal(1)
			f.waitFor("the results", func() bool {
				backends, local := f.agent.recorder.Status(backend.TargetName), f.agent.recorder.Status(conntrack.TargetName)
				return backends != nil && backends.State == test.state && strings.Contains(backends.Message, test.message) &&
					local != nil && local.State == v1alpha1.OK
			})
			f.waitForReport(func(s *v1alpha1.SweepReportStatus) bool {
				state, message := s.State(time.Now())
				return state == test.overall && strings.Contains(message, "IPVS") == (state == v1alpha1.Partial)
			})
		})
	}
}
