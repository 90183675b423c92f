//go:build linux && kernel

package agent

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/agent/server"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/verdict"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// kernelFixture runs one agent with real BPF maps that hold the IPs of its pods. Its methods identify a pod IP by its last
// byte; see podIP.
type kernelFixture struct {
	*fixture
	*testAgent
	pinDir   string
	stateDir string
	subnet   byte // second byte of the pod IPs
	maps     map[string]*ebpf.Map
	markers  byte // number of marker pods created by waitForSync
}

// subnetCount gives each fixture distinct pod IPs, because the tests share an API server.
var subnetCount atomic.Int32

// kernelTable describes a BPF map with one entry per IP. options holds additional YAML fields for its configuration.
type kernelTable struct{ name, options string }

// newKernelFixture configures an agent to enforce the given tables and a node-scoped table named "node".
func newKernelFixture(t *testing.T, tables ...kernelTable) *kernelFixture {
	t.Helper()
	base := newFixture(t)
	f := &kernelFixture{fixture: base, pinDir: framework.NewBPFFS(t), stateDir: filepath.Join(t.TempDir(), "state"),
		subnet: byte(subnetCount.Add(1)), maps: map[string]*ebpf.Map{}}
	base.options = fastConfig + "\n" + f.kernelConfig("Enforce", append(tables, kernelTable{"node", "scope: Node"})...)
	f.testAgent = base.newAgent(base.createNode())
	base.createWidget("shared", f.name)
	return f
}

// kernelConfig creates any missing maps and returns the kernel section of the configuration.
func (f *kernelFixture) kernelConfig(mode string, tables ...kernelTable) string {
	text := fmt.Sprintf("kernel:\n  mode: %s\n  gracePeriod: 1s\n  stateDir: %s\n  bpfMaps:\n", mode, f.stateDir)
	for _, table := range tables {
		pin := filepath.Join(f.pinDir, table.name)
		text += fmt.Sprintf("  - {name: %s, pinPath: %s, expect: {type: Hash, keySize: 4}, ipFields: [{offset: 0, size: 4}], writer: PerSandbox, %s}\n", table.name, pin, table.options)
		if f.maps[table.name] != nil {
			continue
		}
		m, err := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Hash, KeySize: 4, ValueSize: 4, MaxEntries: 1000})
		if err == nil {
			err = m.Pin(pin)
		}
		if err != nil {
			f.Fatal(err)
		}
		f.Cleanup(func() { m.Close() })
		f.maps[table.name] = m
	}
	return text
}

// podIP returns the nth IP of the fixture's subnet.
func (f *kernelFixture) podIP(n byte) netip.Addr { return netip.AddrFrom4([4]byte{10, f.subnet, 0, n}) }

// addEntries adds the IPs to all tables.
func (f *kernelFixture) addEntries(hosts ...byte) {
	f.Helper()
	for table := range f.maps {
		for _, n := range hosts {
			f.addEntry(table, n)
		}
	}
}

// listEntries returns the last byte of each IP in a table, and verifies that the values are unchanged.
func (f *kernelFixture) listEntries(table string) []byte {
	f.Helper()
	var hosts []byte
	var key, value []byte
	entries := f.maps[table].Iterate()
	for entries.Next(&key, &value) {
		if binary.NativeEndian.Uint32(value) != uint32(key[3]) {
			f.Errorf("entry %x has unexpected value %x", key, value)
		}
		hosts = append(hosts, key[3])
	}
	if err := entries.Err(); err != nil {
		f.Fatal(err)
	}
	slices.Sort(hosts)
	return hosts
}

// expectEntries checks that a table holds exactly the given IPs.
func (f *kernelFixture) expectEntries(table string, hosts ...byte) {
	f.Helper()
	if got := f.listEntries(table); !slices.Equal(got, hosts) {
		f.Errorf("table %s has %v, want %v", table, got, hosts)
	}
}

// waitForEntries waits until a table holds exactly the given IPs.
func (f *kernelFixture) waitForEntries(table string, hosts ...byte) {
	f.Helper()
	apiserver.Eventually(f.T, "table "+table, func() error {
		if got := f.listEntries(table); !slices.Equal(got, hosts) {
			return fmt.Errorf("table %s has %v, want %v", table, got, hosts)
		}
		return nil
	})
}

const (
	containerRunning    = `"containerStatuses": [{"name": "c", "image": "none", "imageID": "", "ready": true, "restartCount": 0, "state": {"running": {}}}]`
	containerTerminated = `"containerStatuses": [{"name": "c", "image": "none", "imageID": "", "ready": false, "restartCount": 0, "state": {"terminated": {"exitCode": 0}}}]`
)

// createPod creates a running pod with the IP podIP(n).
func (f *kernelFixture) createPod(name string, n byte) {
	f.Helper()
	f.createPodOn(f.name, name, n)
}

func (f *kernelFixture) createPodOn(node, name string, n byte) {
	f.Helper()
	f.server.CreatePod(f.T, f.namespace, name, node, nil)
	f.patchStatus(name, `"phase": "Running", `+containerRunning)
	f.setPodIP(name, n)
}

// setPodIP sets a pod's IP, or clears it if n is 0.
func (f *kernelFixture) setPodIP(name string, n byte) {
	f.Helper()
	if n == 0 {
		f.patchStatus(name, `"podIP": null, "podIPs": null`)
		return
	}
	f.patchStatus(name, fmt.Sprintf(`"podIP": "%s", "podIPs": [{"ip": "%[1]s"}]`, f.podIP(n)))
}

func (f *kernelFixture) setSandboxReady(name, value string) {
	f.Helper()
	f.patchStatus(name, fmt.Sprintf(`"conditions": [{"type": "PodReadyToStartContainers", "status": %q}]`, value))
}

func (f *kernelFixture) patchStatus(name, fields string) {
	f.Helper()
	f.server.PatchStatus(f.T, apiserver.Pods, f.namespace, name, `{"status": {`+fields+`}}`)
}

// deletePod deletes a pod without a grace period.
func (f *kernelFixture) deletePod(name string) {
	f.Helper()
	err := f.server.Dynamic().Resource(apiserver.Pods).Namespace(f.namespace).Delete(context.Background(), name,
		*metav1.NewDeleteOptions(0))
	if err != nil {
		f.Fatal(err)
	}
}

// waitForSync waits until the agent has processed all earlier pod updates, by releasing the IP of a marker pod.
func (f *kernelFixture) waitForSync(table string) {
	f.Helper()
	name := apiserver.Unique("marker")
	f.markers++
	n := 255 - f.markers
	f.addEntry(table, n)
	f.createPod(name, n)
	f.waitForJournal(n)
	f.setPodIP(name, 0)
	apiserver.Eventually(f.T, "the removal of the marker's entry", func() error {
		if slices.Contains(f.listEntries(table), n) {
			return errors.New("the entry exists")
		}
		return nil
	})
}

func (f *kernelFixture) addEntry(table string, n byte) {
	f.Helper()
	if err := f.maps[table].Put(f.podIP(n).AsSlice(), binary.NativeEndian.AppendUint32(nil, uint32(n))); err != nil {
		f.Fatal(err)
	}
}

// waitForJournal waits until the agent has saved the given IPs, and would therefore detect their release after a restart.
func (f *kernelFixture) waitForJournal(hosts ...byte) {
	f.Helper()
	apiserver.Eventually(f.T, "the journal to list the IPs", func() error {
		journal, err := scrub.JournalDir(f.stateDir).Load()
		if err != nil {
			return err
		}
		var ips []netip.Addr
		for _, p := range journal.Pods {
			ips = append(ips, slices.Concat(p.PrimaryIPs, p.SecondaryIPs)...)
		}
		for _, n := range hosts {
			if !slices.Contains(ips, f.podIP(n)) {
				return fmt.Errorf("got %v", ips)
			}
		}
		return nil
	})
}

// waitForDecision waits until the agent has recorded a decision with the given reason for an IP.
func (f *kernelFixture) waitForDecision(target string, n byte, reason verdict.Reason) {
	f.Helper()
	apiserver.Eventually(f.T, "a decision", func() error {
		all, _ := f.agent.decisions.Find(server.Query{Target: target, Key: f.podIP(n).String(), Limit: 1000})
		for _, d := range all {
			if string(d.Reason) == string(reason) {
				return nil
			}
		}
		return fmt.Errorf("%s in %s has no decision %s: %v", f.podIP(n), target,
			reason, all)
	})
}

// An IP is released when it leaves the pod's status, or when the pod finishes or is deleted.
func TestKernelRemovesReleasedIPs(t *testing.T) {
	f := newKernelFixture(t)
	f.addEntries(1, 2, 3, 4, 5, 6)
	f.createPod("releases-ip", 1)
	f.createPod("finishes", 2)
	f.createPod("deleted", 3)
	f.createPod("live", 4)
	f.createPod("changes-ip", 5)
	f.start()
	f.waitForJournal(1, 2, 3, 4, 5)

	// Four pods release their IPs, each in a different way. No pod ever had IP 6, so its entry is kept.
	f.setPodIP("releases-ip", 0)
	f.patchStatus("finishes", `"phase": "Succeeded", `+containerTerminated)
	f.patchStatus("deleted", containerTerminated)
	f.deletePod("deleted")
	f.setPodIP("changes-ip", 7)
	f.addEntries(7)
	f.waitForEntries("node", 4, 6, 7)
	f.waitForDecision("node", 1, verdict.IPReleased)
	f.waitForDecision("node", 2, verdict.PodFinished)
	f.waitForDecision("node", 3, verdict.PodNotFound)
	f.waitUntilIdle()
	f.waitForEvent(f.namespace, "releases-ip", "IPReleased")

	// The history shows one removal per pod, with the reason for the release.
	removed := map[string]string{}
	for _, r := range f.agent.releasedIPs() {
		for _, table := range r.Tables {
			if table.Removed == 1 && table.Kept == 0 && !r.Pending {
				removed[r.Pod.Name] += r.Reason
			}
		}
	}
	if want := map[string]string{"releases-ip": "IPReleased", "finishes": "PodFinished", "deleted": "PodNotFound",
		"changes-ip": "IPReleased"}; !maps.Equal(removed, want) {
		t.Errorf("removed %v, want %v", removed, want)
	}

	// After shutdown, the journal lists only the two pods that still have an IP.
	if err := f.stop(); err != nil {
		t.Errorf("stop: %v", err)
	}
	journal, err := scrub.JournalDir(f.stateDir).Load()
	if err != nil || len(journal.Pods) != 2 {
		t.Errorf("got journal %+v, error %v; want 2 pods", journal, err)
	}
}

func TestKernelIPReturnsWithinGracePeriod(t *testing.T) {
	f := newKernelFixture(t)
	f.addEntries(1)
	f.createPod("flaps", 1)
	f.start()
	f.waitForJournal(1)
	f.setPodIP("flaps", 0)
	f.setPodIP("flaps", 1)
	f.waitForSync("node")
	f.expectEntries("node", 1)
}

// A lost sandbox is always reported, but scrubbed only with onSandboxLoss: Scrub.
func TestKernelSandboxLost(t *testing.T) {
	f := newKernelFixture(t, kernelTable{"scrubs", "scope: Node, onSandboxLoss: Scrub"})
	f.addEntries(1, 2)
	f.createPod("lost", 1)
	f.createPod("recovered", 2)
	f.start()
	f.waitForJournal(1, 2)
	f.setSandboxReady("recovered", "False")
	f.setSandboxReady("recovered", "True")
	f.setSandboxReady("lost", "False")
	f.waitForDecision("node", 1, verdict.SandboxLost)
	f.waitForEntries("scrubs", 2)
	f.expectEntries("node", 1, 2)
}

// The entries of a reused IP are kept, regardless of the order of pod updates, unless the new pod uses the host network.
func TestKernelIPReuse(t *testing.T) {
	f := newKernelFixture(t)
	f.addEntries(1, 2, 3, 4)
	f.createPod("a", 1)
	f.createPod("same-name", 2)
	f.createPod("restart", 3)
	f.createPod("to-host", 4)
	f.start()
	f.waitForJournal(1, 2, 3, 4)
	f.createPod("b", 1) // before a releases the IP
	f.setPodIP("a", 0)
	f.waitForDecision("node", 1, verdict.IPInUse)
	f.patchStatus("a", containerTerminated)
	f.deletePod("a")
	f.patchStatus("same-name", containerTerminated)
	f.deletePod("same-name")
	f.createPod("same-name", 2)
	f.kill()
	f.setPodIP("restart", 0)
	f.createPod("successor", 3)
	f.setPodIP("to-host", 0)
	f.server.Apply(t, f.namespace,
		fmt.Sprintf("apiVersion: v1\nkind: Pod\nmetadata: {name: host}\nspec: {nodeName: %s, hostNetwork: true, containers: [{name: c, image: none}]}\nstatus: {phase: Running, podIP: %s, podIPs: [{ip: %[2]s}]}\n",
			f.name, f.podIP(4)))
	f.start()
	f.waitForDecision("node", 3, verdict.IPInUse)
	f.waitForSync("node")
	// A hostNetwork pod does not protect an IP.
	f.expectEntries("node", 1, 2, 3)
}

func (f *kernelFixture) waitUntilIdle() {
	f.Helper()
	apiserver.Eventually(f.T, "all releases to complete", func() error {
		if left := f.pendingReleases(); len(left) > 0 {
			return fmt.Errorf("pending: %+v", left)
		}
		return nil
	})
}

// The entries of an IP that is released while the agent is down are removed only if the journal is intact.
func TestKernelJournal(t *testing.T) {
	for _, intact := range []bool{true, false} {
		t.Run(fmt.Sprintf("intact=%v", intact), func(t *testing.T) {
			f := newKernelFixture(t)
			f.addEntries(1, 2)
			f.createPod("releases-ip", 1)
			f.createPod("live", 2)
			f.start()
			f.waitForJournal(1, 2)
			f.kill()
			f.setPodIP("releases-ip", 0)
			want := []byte{2}
			if !intact {
				if err := os.WriteFile(filepath.Join(f.stateDir, "journal"), []byte("unstale journal v1"),
					0o600); err != nil {
					t.Fatal(err)
				}
				want = []byte{1, 2}
			}
			f.start()
			f.waitForSync("node")
			if intact {
				f.waitForEntries("node", want...)
				return
			}
			f.expectEntries("node", want...)
			if _, err := os.Stat(filepath.Join(f.stateDir, "journal.damaged")); err != nil {
				t.Errorf("the corrupt journal was not quarantined: %v", err)
			}
		})
	}
}

// The entries of a force-deleted pod are kept while its containers may be running.
func TestKernelForceDelete(t *testing.T) {
	f := newKernelFixture(t)
	f.addEntries(1)
	f.createPod("forced", 1)
	f.start()
	f.waitForJournal(1)
	f.deletePod("forced")
	f.waitForSync("node")
	f.waitForSync("node")
	f.expectEntries("node", 1)
	var delayed bool
	for _, r := range f.pendingReleases() {
		if r.IP == f.podIP(1) && r.NotBefore.Sub(r.Since) >= 30*time.Second {
			delayed = true
		}
	}
	if !delayed {
		t.Errorf("got pending releases %+v, want one that is delayed by at least 30s", f.pendingReleases())
	}
}

func (f *kernelFixture) pendingReleases() []podip.Release {
	return f.agent.config.Load().kernel.Pending()
}

// A cluster-scoped table keeps an IP that a pod on another node holds.
func TestKernelClusterScope(t *testing.T) {
	f := newKernelFixture(t, kernelTable{"cluster", "scope: Cluster"})
	other := f.createNode()
	f.addEntries(1, 2)
	f.createPod("a", 1)
	f.createPod("b", 2)
	f.start()
	f.waitForJournal(1, 2)
	f.createPodOn(other, "successor", 1)
	f.setPodIP("a", 0)
	f.setPodIP("b", 0)
	f.waitForEntries("cluster", 1)
	f.waitForDecision("cluster", 1, verdict.IPInUseOnOtherNode)
	f.waitForEntries("node")
}

// IPs that are released in Report mode, or while there is no kernel section, are scrubbed after a change to Enforce.
func TestKernelModes(t *testing.T) {
	f := newKernelFixture(t)
	table := kernelTable{"node", "scope: Node"}
	f.options = f.kernelConfig("Report", table)
	f.addEntries(1, 2)
	f.createPod("a", 1)
	f.createPod("b", 2)
	f.start()
	f.waitForJournal(1, 2)
	f.setPodIP("a", 0)
	f.waitForDecision("node", 1, verdict.IPReleased)
	f.expectEntries("node", 1, 2)
	f.writeConfig("mode: Report")
	f.options = f.kernelConfig("Enforce", table)
	f.writeConfig()
	f.waitForEntries("node", 2)
	f.options = ""
	f.writeConfig()
	apiserver.Eventually(t, "the reload without a kernel section", func() error {
		if f.agent.config.Load().Kernel != nil {
			return errors.New("the kernel section is still loaded")
		}
		return nil
	})
	f.setPodIP("b", 0)
	f.options = f.kernelConfig("Enforce", table)
	f.writeConfig()
	f.waitForEntries("node")
}

// A removal requires a live read of the pods.
func TestKernelUnconfirmed(t *testing.T) {
	f := newKernelFixture(t)
	f.addEntries(1)
	f.createPod("a", 1)
	f.start()
	f.waitForJournal(1)
	f.proxy.SetFault(apiserver.On("LIST pods", apiserver.StatusFault(403, metav1.StatusReasonForbidden, "no")))
	f.setPodIP("a", 0)
	f.waitForDecision("node", 1, verdict.Unconfirmed)
	f.expectEntries("node", 1)
	f.proxy.SetFault(nil)
	f.waitForEntries("node")
}

// An unusable kernel.stateDir is logged, and does not prevent the agent from sweeping custom resources.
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

// The agent and the SweepReport show mode Enforce if only the kernel tables are enforced.
func TestKernelEnforceModeIsReported(t *testing.T) {
	f := newKernelFixture(t)
	f.createReport()
	f.options += "\nmode: ''"
	f.start()
	f.waitForTarget("shared", func(s *v1alpha1.TargetStatus) bool { return s.Mode == v1alpha1.Report })
	apiserver.Eventually(t, "the agent and the SweepReport show Enforce", func() error {
		report := f.getReport()
		if got := fmt.Sprint(f.agent.status().Mode, " ", report.Mode, " ", report.KernelMode); got != "Enforce Enforce Enforce" {
			return fmt.Errorf("agent mode, report mode and kernel mode are %s", got)
		}
		return nil
	})
}
