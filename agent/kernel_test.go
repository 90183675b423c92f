//go:build linux && kernel

package agent

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/agent/server"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane/journal"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/framework/fakeruntime"
)

// kernelFixture runs one agent with real BPF maps that hold the IPs of its pods. Its methods identify a pod IP by its last
// byte; see podIP.
type kernelFixture struct {
	*fixture
	*testAgent
	pinDir   string
	stateDir string
	endpoint string // of the container runtime, for kernelConfig
	subnet   byte   // second byte of the pod IPs
	maps     map[string]*ebpf.Map
	markers  byte // number of marker pods created by waitForSync
}

// subnetCount gives each fixture distinct pod IPs, because the tests share an API server.
var subnetCount atomic.Int32

// kernelTable describes a BPF map with one entry per IP. options holds additional YAML fields for its configuration.
type kernelTable struct{ name, options string }

// nodeTable is the table that every kernelFixture has. Only pods on the agent's own node can keep its entries alive.
var nodeTable = kernelTable{name: "node", options: "scope: Node"}

// newKernelFixture creates the BPF maps of nodeTable and the given tables, and configures an agent to scrub them in
// Enforce mode. It does not start the agent.
func newKernelFixture(t *testing.T, tables ...kernelTable) *kernelFixture {
	t.Helper()
	base := newFixture(t)
	f := &kernelFixture{
		fixture:  base,
		pinDir:   framework.NewBPFFS(t),
		stateDir: filepath.Join(t.TempDir(), "state"),
		subnet:   byte(subnetCount.Add(1)),
		maps:     map[string]*ebpf.Map{},
	}

	tables = append(tables, nodeTable)
	for _, table := range tables {
		f.createMap(table.name)
	}
	node := base.createNode()
	f.endpoint = fakeruntime.New(t, base.server.Config(), node).Endpoint
	base.options = fastConfig + "\n" + f.kernelConfig(allTargets, tables...)
	f.testAgent = base.newAgent(node)
	base.createWidget("shared", f.name)
	return f
}

// createMap creates a BPF hash map whose keys are IPv4 addresses, and pins it under the given name in f.pinDir.
func (f *kernelFixture) createMap(name string) {
	f.Helper()
	bpfMap, err := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Hash, KeySize: 4, ValueSize: 4, MaxEntries: 1000})
	if err != nil {
		f.Fatal(err)
	}
	f.Cleanup(func() { bpfMap.Close() })

	if err := bpfMap.Pin(filepath.Join(f.pinDir, name)); err != nil {
		f.Fatal(err)
	}
	f.maps[name] = bpfMap
}

// Items of the list enforce, for kernelConfig.
const (
	allTargets = `"*"`
	noTables   = "shared"
)

// kernelConfig returns the list enforce with the given items, and a kernel section that scrubs the given tables.
func (f *kernelFixture) kernelConfig(enforce string, tables ...kernelTable) string {
	// This describes the maps of createMap, whose whole key is an IPv4 address.
	const layout = "expect: {type: Hash, keySize: 4}, ipFields: [{offset: 0, size: 4}], writer: PerSandbox"
	text := fmt.Sprintf("enforce: [%s]\nkernel:\n  gracePeriod: 1s\n  stateDir: %s\n  runtimeEndpoint: %q\n  bpfMaps:\n", enforce, f.stateDir, f.endpoint)
	for _, table := range tables {
		pinPath := filepath.Join(f.pinDir, table.name)
		text += fmt.Sprintf("  - {name: %s, pinPath: %s, %s, %s}\n", table.name, pinPath, layout, table.options)
	}
	return text
}

// podIP returns an IP in the fixture's subnet.
func (f *kernelFixture) podIP(lastByte byte) netip.Addr {
	return netip.AddrFrom4([4]byte{10, f.subnet, 0, lastByte})
}

// addEntries adds an entry for each IP to every table.
func (f *kernelFixture) addEntries(lastBytes ...byte) {
	f.Helper()
	for table := range f.maps {
		for _, lastByte := range lastBytes {
			f.addEntry(table, lastByte)
		}
	}
}

// listEntries returns the last byte of each IP in a table, in ascending order. It fails the test if an entry no longer
// has the value that addEntry gave it.
func (f *kernelFixture) listEntries(table string) []byte {
	f.Helper()
	var lastBytes []byte
	var key, value []byte
	entries := f.maps[table].Iterate()
	for entries.Next(&key, &value) {
		lastByte := key[3]
		if binary.NativeEndian.Uint32(value) != uint32(lastByte) {
			f.Errorf("entry %x has unexpected value %x", key, value)
		}
		lastBytes = append(lastBytes, lastByte)
	}
	if err := entries.Err(); err != nil {
		f.Fatal(err)
	}
	slices.Sort(lastBytes)
	return lastBytes
}

// expectEntries checks that a table holds exactly the given IPs now. lastBytes must be sorted.
func (f *kernelFixture) expectEntries(table string, lastBytes ...byte) {
	f.Helper()
	if err := f.diffEntries(table, lastBytes); err != nil {
		f.Error(err)
	}
}

// waitForEntries waits until a table holds exactly the given IPs, which may be none. lastBytes must be sorted.
func (f *kernelFixture) waitForEntries(table string, lastBytes ...byte) {
	f.Helper()
	apiserver.Eventually(f.T, "table "+table, func() error { return f.diffEntries(table, lastBytes) })
}

func (f *kernelFixture) diffEntries(table string, want []byte) error {
	if got := f.listEntries(table); !slices.Equal(got, want) {
		return fmt.Errorf("table %s has %v, want %v", table, got, want)
	}
	return nil
}

// Fields of a pod's status, for patchStatus.
const (
	containerRunning    = `"containerStatuses": [{"name": "c", "image": "none", "imageID": "", "ready": true, "restartCount": 0, "state": {"running": {}}}]`
	containerTerminated = `"containerStatuses": [{"name": "c", "image": "none", "imageID": "", "ready": false, "restartCount": 0, "state": {"terminated": {"exitCode": 0}}}]`
)

// createPod creates a running pod on the agent's node, with the IP podIP(lastByte).
func (f *kernelFixture) createPod(name string, lastByte byte) {
	f.Helper()
	f.createPodOn(f.name, name, lastByte)
}

// createPodOn creates a running pod on the given node, with the IP podIP(lastByte).
func (f *kernelFixture) createPodOn(node, name string, lastByte byte) {
	f.Helper()
	f.server.CreatePod(f.T, f.namespace, name, node, nil)
	f.patchStatus(name, `"phase": "Running", `+containerRunning)
	f.setPodIP(name, lastByte)
}

// setPodIP sets the IP in a pod's status to podIP(lastByte).
func (f *kernelFixture) setPodIP(name string, lastByte byte) {
	f.Helper()
	f.patchStatus(name, fmt.Sprintf(`"podIP": "%s", "podIPs": [{"ip": "%[1]s"}]`, f.podIP(lastByte)))
}

// clearPodIP removes the IP from a pod's status, which the agent treats as a release of that IP.
func (f *kernelFixture) clearPodIP(name string) {
	f.Helper()
	f.patchStatus(name, `"podIP": null, "podIPs": null`)
}

// setSandboxReady sets the status of the pod's PodReadyToStartContainers condition. The kubelet uses this condition to
// report whether the pod has a working sandbox.
func (f *kernelFixture) setSandboxReady(name, value string) {
	f.Helper()
	f.patchStatus(name, fmt.Sprintf(`"conditions": [{"type": "PodReadyToStartContainers", "status": %q}]`, value))
}

// patchStatus merges a JSON fragment into the named pod's status. The fields argument is a JSON object without the
// outer braces.
func (f *kernelFixture) patchStatus(name, fields string) {
	f.Helper()
	f.server.PatchStatus(f.T, apiserver.Pods, f.namespace, name, `{"status": {`+fields+`}}`)
}

func (f *kernelFixture) finishPod(name string) {
	f.Helper()
	f.patchStatus(name, `"phase": "Succeeded", `+containerTerminated)
}

// deletePod deletes a pod without a grace period, so that it disappears from the API server at once.
func (f *kernelFixture) deletePod(name string) {
	f.Helper()
	f.deletePodWithGracePeriod(name, 0)
}

// deletePodWithGracePeriod deletes a pod. There is no kubelet to complete the deletion, so with a nonzero grace period,
// a running pod stays in the terminating state.
func (f *kernelFixture) deletePodWithGracePeriod(name string, seconds int64) {
	f.Helper()
	pods := f.server.Dynamic().Resource(apiserver.Pods).Namespace(f.namespace)
	if err := pods.Delete(f.Context(), name, *metav1.NewDeleteOptions(seconds)); err != nil {
		f.Fatal(err)
	}
}

// waitForSync waits until the agent has processed all earlier pod updates. A test can then assert that an entry was not
// removed. waitForSync creates a marker pod, releases the marker's IP, and waits until the agent has removed that IP
// from the table.
func (f *kernelFixture) waitForSync(table string) {
	f.Helper()
	name := apiserver.Unique("marker")
	f.markers++
	lastByte := 255 - f.markers // counts down from 254, because the tests use the low addresses
	f.addEntry(table, lastByte)
	f.createPod(name, lastByte)
	f.waitForJournal(lastByte)

	f.clearPodIP(name)
	apiserver.Eventually(f.T, "the removal of the marker's entry", func() error {
		if slices.Contains(f.listEntries(table), lastByte) {
			return errors.New("the entry exists")
		}
		return nil
	})
}

// addEntry adds an entry to a table, with podIP(lastByte) as its key and lastByte as its value.
func (f *kernelFixture) addEntry(table string, lastByte byte) {
	f.Helper()
	key := f.podIP(lastByte).AsSlice()
	value := binary.NativeEndian.AppendUint32(nil, uint32(lastByte))
	if err := f.maps[table].Put(key, value); err != nil {
		f.Fatal(err)
	}
}

// waitForJournal waits until the agent has saved the given IPs in its journal file. From then on, the agent detects a
// release of those IPs even across a restart.
func (f *kernelFixture) waitForJournal(lastBytes ...byte) {
	f.Helper()
	apiserver.Eventually(f.T, "the journal to list the IPs", func() error {
		checkpoint, err := journal.Dir(f.stateDir).Load()
		if err != nil {
			return err
		}
		var ips []netip.Addr
		for _, p := range checkpoint.Pods {
			ips = slices.AppendSeq(ips, maps.Keys(p.IPs))
		}
		for _, lastByte := range lastBytes {
			if !slices.Contains(ips, f.podIP(lastByte)) {
				return fmt.Errorf("got %v", ips)
			}
		}
		return nil
	})
}

// waitForDecision waits until the agent has recorded a decision with the given reason about podIP(lastByte) in a table.
func (f *kernelFixture) waitForDecision(table string, lastByte byte, reason verdict.Reason) {
	f.Helper()
	ip := f.podIP(lastByte).String()
	apiserver.Eventually(f.T, "a decision", func() error {
		decisions, _ := f.agent.decisions.Find(server.Query{Target: table, Key: ip, Limit: 1000})
		for _, decision := range decisions {
			if decision.Reason == reason {
				return nil
			}
		}
		return fmt.Errorf("%s in %s has no decision %s: %v", ip, table, reason, decisions)
	})
}

// withoutRemovals calls update while the agent cannot list pods, which it must do before each removal. The pods can
// therefore pass through a state that permits a removal, even if that takes longer than the grace period.
func (f *kernelFixture) withoutRemovals(update func()) {
	f.proxy.SetFault(apiserver.On("LIST pods", forbidden))
	defer f.proxy.SetFault(nil)
	update()
}

// waitForTableState waits until nodeTable has the state, with a message that contains the given text.
func (f *kernelFixture) waitForTableState(state v1alpha1.State, message string) {
	f.Helper()
	apiserver.Eventually(f.T, "the state "+string(state), func() error {
		if !f.hasStarted() {
			return errors.New("the agent has not started")
		}
		if got := f.agent.recorder.Status(nodeTable.name); got == nil || got.State != state || !strings.Contains(got.Message, message) {
			return fmt.Errorf("got %+v", got)
		}
		return nil
	})
}

// TestKernelReportsFailedPodWatch verifies that an agent that cannot observe releases says so, at its start and later.
func TestKernelReportsFailedPodWatch(t *testing.T) {
	f := newKernelFixture(t)
	denyPods := func(r *http.Request) *apiserver.Fault {
		if r.URL.Path == "/api/v1/pods" {
			return forbidden
		}
		return nil
	}
	for _, connect := range []func(){func() { f.start() }, f.proxy.CutConnections} {
		f.proxy.SetFault(denyPods)
		connect()
		f.waitForTableState(v1alpha1.Unavailable, "watch the node's pods")
		f.proxy.SetFault(nil)
		f.waitForTableState(v1alpha1.OK, "")
	}
}

// TestKernelRemovesReleasedIPs verifies that the entry of an IP is removed when the IP leaves its pod's status, or when
// the pod finishes or is deleted, and that all other entries are kept.
func TestKernelRemovesReleasedIPs(t *testing.T) {
	// The last byte of each IP.
	const (
		clearedIP = iota + 1
		finishedIP
		deletedIP
		liveIP
		oldIP
		unassignedIP
		newIP
	)
	f := newKernelFixture(t)
	f.addEntries(clearedIP, finishedIP, deletedIP, liveIP, oldIP, unassignedIP)
	f.createPod("releases-ip", clearedIP)
	f.createPod("finishes", finishedIP)
	f.createPod("deleted", deletedIP)
	f.createPod("live", liveIP)
	f.createPod("changes-ip", oldIP)
	f.start()
	f.waitForJournal(clearedIP, finishedIP, deletedIP, liveIP, oldIP)

	// Four pods release their IPs, each in a different way. No pod ever had unassignedIP, so its entry is kept.
	f.clearPodIP("releases-ip")
	f.finishPod("finishes")
	f.patchStatus("deleted", containerTerminated)
	f.deletePod("deleted")
	f.setPodIP("changes-ip", newIP)
	f.addEntries(newIP)

	f.waitForEntries(nodeTable.name, liveIP, unassignedIP, newIP)
	f.waitForDecision(nodeTable.name, clearedIP, verdict.IPReleased)
	f.waitForDecision(nodeTable.name, finishedIP, verdict.PodFinished)
	f.waitForDecision(nodeTable.name, deletedIP, verdict.PodNotFound)
	f.finishPod("releases-ip")
	f.waitUntilIdle()
	f.waitForEvent("default", f.name, "Scrubbed")

	// After shutdown, the journal lists only the two pods that still have an IP: "live" and "changes-ip".
	if err := f.stop(); err != nil {
		t.Errorf("stop: %v", err)
	}
	checkpoint, err := journal.Dir(f.stateDir).Load()
	if err != nil || len(checkpoint.Pods) != 2 {
		t.Errorf("got journal %+v, error %v; want 2 pods", checkpoint, err)
	}
}

// TestKernelIPReuse verifies that the agent keeps the entry of a released IP if another pod has that IP. The order of
// the pod updates must not matter. A new pod on the host network is the exception: such a pod does not protect the
// entry.
func TestKernelIPReuse(t *testing.T) {
	// The last byte of each IP.
	const (
		overlappingIP = iota + 1
		sameNameIP
		reassignedIP
		hostNetworkIP
	)
	f := newKernelFixture(t)
	f.addEntries(overlappingIP, sameNameIP, reassignedIP, hostNetworkIP)
	f.createPod("a", overlappingIP)
	f.createPod("same-name", sameNameIP)
	f.createPod("restart", reassignedIP)
	f.createPod("to-host", hostNetworkIP)
	f.start()
	f.waitForJournal(overlappingIP, sameNameIP, reassignedIP, hostNetworkIP)

	// Pod b gets overlappingIP before pod a releases the IP.
	f.createPod("b", overlappingIP)
	f.clearPodIP("a")
	f.waitForDecision(nodeTable.name, overlappingIP, verdict.IPInUse)
	f.patchStatus("a", containerTerminated)
	f.deletePod("a")

	// sameNameIP goes to a new pod with the same name.
	f.withoutRemovals(func() {
		f.patchStatus("same-name", containerTerminated)
		f.deletePod("same-name")
		f.createPod("same-name", sameNameIP)
	})

	// While the agent is down, reassignedIP goes to another pod, and hostNetworkIP goes to a pod on the host network.
	f.kill()
	f.clearPodIP("restart")
	f.createPod("successor", reassignedIP)
	f.clearPodIP("to-host")
	f.server.Apply(t, f.namespace, fmt.Sprintf(`apiVersion: v1
kind: Pod
metadata: {name: host}
spec: {nodeName: %s, hostNetwork: true, containers: [{name: c, image: none}]}
status: {phase: Running, podIP: %s, podIPs: [{ip: %[2]s}]}
`, f.name, f.podIP(hostNetworkIP)))
	f.start()
	f.waitForDecision(nodeTable.name, reassignedIP, verdict.IPInUse)

	// Only the entry of hostNetworkIP is removed, because a hostNetwork pod does not protect an IP.
	f.waitForSync(nodeTable.name)
	f.waitForEntries(nodeTable.name, overlappingIP, sameNameIP, reassignedIP)
}

// waitUntilIdle waits until the agent has finished with every released IP. That takes four minutes while a pod has no sandbox,
// because it might need the removed entries.
func (f *kernelFixture) waitUntilIdle() {
	f.Helper()
	apiserver.Eventually(f.T, "all releases to complete", func() error {
		if left := f.pendingReleases(); len(left) > 0 {
			return fmt.Errorf("pending: %+v", left)
		}
		return nil
	})
}

// TestKernelJournal releases an IP while the agent is down. The restarted agent knows about the IP only from the
// journal, a file in kernel.stateDir that lists the IPs of the node's pods. If the journal is intact, the agent must
// remove the IP's entry. If the journal is corrupt, the agent must keep the entry.
func TestKernelJournal(t *testing.T) {
	const releasedIP, liveIP = 1, 2 // the last byte of each IP
	// releaseWhileDown returns a fixture in which the agent was killed, and a pod then released its IP.
	releaseWhileDown := func(t *testing.T) *kernelFixture {
		f := newKernelFixture(t)
		f.addEntries(releasedIP, liveIP)
		f.createPod("releases-ip", releasedIP)
		f.createPod("live", liveIP)
		f.start()
		f.waitForJournal(releasedIP, liveIP)
		f.kill()
		f.clearPodIP("releases-ip")
		return f
	}

	t.Run("intact journal", func(t *testing.T) {
		f := releaseWhileDown(t)
		f.start()
		f.waitForSync(nodeTable.name)
		f.waitForEntries(nodeTable.name, liveIP)
	})

	t.Run("corrupt journal", func(t *testing.T) {
		f := releaseWhileDown(t)
		journal := filepath.Join(f.stateDir, "journal")
		if err := os.WriteFile(journal, []byte(`{"boot":`), 0o600); err != nil {
			t.Fatal(err)
		}

		f.start()
		f.waitForSync(nodeTable.name)
		f.expectEntries(nodeTable.name, releasedIP, liveIP)
		if _, err := os.Stat(journal + ".damaged"); err != nil {
			t.Errorf("the corrupt journal was not quarantined: %v", err)
		}
	})
}

// pendingReleases returns the IPs that pods have released, and whose cleanup the agent has not completed yet.
func (f *kernelFixture) pendingReleases() []podip.Release {
	return f.agent.config.Load().kernel.Pending()
}

func (f *kernelFixture) setPodCIDR(cidr string) {
	f.Helper()
	patch := fmt.Appendf(nil, `{"spec": {"podCIDR": %q}}`, cidr)
	_, err := f.server.Dynamic().Resource(apiserver.Nodes).Patch(f.Context(), f.name, types.MergePatchType, patch, metav1.PatchOptions{})
	if err != nil {
		f.Fatal(err)
	}
}

// TestKernelClusterScope moves an IP outside the podCIDRs to a pod on another node. A table with the scope Cluster must keep the IP's entry.
// A table with the scope Node must remove the entry.
func TestKernelClusterScope(t *testing.T) {
	const movedIP, unusedIP = 1, 2 // the last byte of each IP
	f := newKernelFixture(t, kernelTable{name: "cluster", options: "scope: Cluster"})
	other := f.createNode()
	f.setPodCIDR(f.podIP(unusedIP).String() + "/32")
	f.addEntries(movedIP, unusedIP)
	f.createPod("a", movedIP)
	f.createPod("b", unusedIP)
	f.start()
	f.waitForJournal(movedIP, unusedIP)

	// Both IPs are released on this node, but one of them has moved to the other node.
	f.createPodOn(other, "successor", movedIP)
	f.clearPodIP("a")
	f.clearPodIP("b")
	f.waitForEntries("cluster", movedIP)
	f.waitForDecision("cluster", movedIP, verdict.NotNodeLocal)
	f.waitForEntries(nodeTable.name) // empty
}

// TestKernelModes releases one IP in Report mode, and another IP while the configuration has no kernel section. The
// agent must remove each IP's entry after a change to Enforce mode.
func TestKernelModes(t *testing.T) {
	const firstIP, secondIP = 1, 2 // the last byte of each IP
	f := newKernelFixture(t)
	f.options = f.kernelConfig(noTables, nodeTable)
	f.addEntries(firstIP, secondIP)
	f.createPod("a", firstIP)
	f.createPod("b", secondIP)
	f.start()
	f.waitForJournal(firstIP, secondIP)

	// In Report mode, the release of the first IP is reported, but its entry is kept.
	f.clearPodIP("a")
	f.waitForDecision(nodeTable.name, firstIP, verdict.IPReleased)
	f.expectEntries(nodeTable.name, firstIP, secondIP)

	// Enforce mode removes that entry.
	f.options = f.kernelConfig(allTargets, nodeTable)
	f.writeConfig()
	f.waitForEntries(nodeTable.name, secondIP)

	// The second IP is released while there is no kernel section.
	f.options = ""
	f.writeConfig()
	f.waitFor("the reload without a kernel section", func() bool { return f.agent.config.Load().Kernel == nil })
	f.clearPodIP("b")

	// Its entry is removed once the section is back.
	f.options = f.kernelConfig(allTargets, nodeTable)
	f.writeConfig()
	f.waitForEntries(nodeTable.name) // empty
}

// TestKernelCounts verifies that the counts of a table cover more than its last sweep, which reads only the IPs that are due.
func TestKernelCounts(t *testing.T) {
	f := newKernelFixture(t)
	f.options = f.kernelConfig(noTables, nodeTable)
	f.addEntries(1, 2, 3)
	f.createPod("a", 1)
	f.createPod("b", 2)
	f.createPod("live", 3)
	f.start()
	f.waitForJournal(1, 2, 3)
	waitForCounts := func(stale, removed int64) {
		t.Helper()
		f.waitFor(fmt.Sprintf("%d stale and %d removed entries", stale, removed), func() bool {
			return slices.ContainsFunc(f.agent.targets(), func(got server.Target) bool {
				return got.Target == nodeTable.name && got.Stale == stale && got.Removed == removed
			})
		})
	}

	f.clearPodIP("a")
	f.waitForDecision(nodeTable.name, 1, verdict.IPReleased)
	f.clearPodIP("b")
	waitForCounts(2, 0)

	f.options = f.kernelConfig(allTargets, nodeTable)
	f.writeConfig()
	waitForCounts(0, 2)
}

// TestKernelUnconfirmed verifies that the agent keeps the entries of released IPs while listing pods fails. The agent
// needs the list to confirm that no pod has an IP. Afterward, it must remove an entry unless its IP has returned.
func TestKernelUnconfirmed(t *testing.T) {
	const releasedIP, returnedIP = 1, 2 // the last byte of each IP
	f := newKernelFixture(t)
	f.addEntries(releasedIP, returnedIP)
	f.createPod("releases-ip", releasedIP)
	f.createPod("flaps", returnedIP)
	f.start()
	f.waitForJournal(releasedIP, returnedIP)

	f.withoutRemovals(func() {
		f.clearPodIP("flaps")
		f.clearPodIP("releases-ip")
		f.waitForDecision(nodeTable.name, releasedIP, verdict.Unconfirmed)
		f.expectEntries(nodeTable.name, releasedIP, returnedIP)
		f.setPodIP("flaps", returnedIP)
	})
	f.waitForEntries(nodeTable.name, returnedIP)
	f.finishPod("releases-ip")
	f.waitUntilIdle()
	f.expectEntries(nodeTable.name, returnedIP)
}

// TestKernelUnwritableStateDir puts a regular file in the place of kernel.stateDir. The agent must log the problem, and
// still sweep custom resources.
func TestKernelUnwritableStateDir(t *testing.T) {
	f := newKernelFixture(t)
	if err := os.WriteFile(f.stateDir, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	f.start()
	f.waitForMembers(1)

	apiserver.Eventually(t, "an error about kernel.stateDir", func() error {
		for _, e := range f.logs.All() {
			if message, ok := e.ContextMap()["error"].(string); ok && strings.Contains(message, "kernel.stateDir") {
				return nil
			}
		}
		return errors.New("not logged")
	})

	f.addKeys("stale")
	f.waitForKeys(f.name)
}

// TestKernelEnforceModeIsReported enforces only one kernel table. The agent's view and the SweepReport must show the mode
// of each Linux table, and the report as a whole must have the mode Enforce.
func TestKernelEnforceModeIsReported(t *testing.T) {
	f := newKernelFixture(t)
	f.options = f.kernelConfig(nodeTable.name, nodeTable)
	f.createReport()
	f.start()

	f.waitForReport(func(s *v1alpha1.SweepReportStatus) bool { return s.Mode == v1alpha1.Enforce })
	framework.Equal(t, f.getReport().KernelTables, map[string]v1alpha1.Mode{
		nodeTable.name: v1alpha1.Enforce,
		"conntrack":    v1alpha1.Report, "service-backends": v1alpha1.Report,
	})
	for _, target := range f.agent.targets() {
		if (target.Mode == v1alpha1.Enforce) != (target.Target == nodeTable.name) {
			t.Errorf("%s has the mode %s", target.Target, target.Mode)
		}
	}
}

// TestKernelEnforcedTableIsMissing verifies that the SweepReport names an enforced table that does not exist, but stays Ready.
func TestKernelEnforcedTableIsMissing(t *testing.T) {
	f := newKernelFixture(t)
	f.options = f.kernelConfig("node, absent", nodeTable, kernelTable{name: "absent", options: "scope: Node"})
	f.createReport()
	f.start()

	f.waitForReport(func(s *v1alpha1.SweepReportStatus) bool {
		state, message := s.State(time.Now())
		return meta.IsStatusConditionTrue(s.Conditions, v1alpha1.ConditionReady) && state == v1alpha1.Partial && strings.HasSuffix(message, "so check them: absent")
	})
}
