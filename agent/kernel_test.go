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

// kernelFixture runs one agent with real BPF maps that hold the IPs of its pods.
type kernelFixture struct {
	*fixture
	*testAgent
	pins  string
	state string
	net   byte // addresses are 10.net.0.n
	maps  map[string]*ebpf.Map

	markers byte
}

var networks atomic.Int32

// kernelTable configures a BPF map with one entry per IP.
type kernelTable struct{ name, options string }

// newKernelFixture enforces the given tables, and a node-scoped table named "node".
func newKernelFixture(t *testing.T, tables ...kernelTable) *kernelFixture {
	t.Helper()
	s := newFixture(t)
	k := &kernelFixture{fixture: s, pins: framework.NewBPFFS(t), state: filepath.Join(t.TempDir(), "state"),
		net: byte(networks.Add(1)), maps: map[string]*ebpf.Map{}}
	s.options = fastConfig + "\n" + k.kernelConfig("Enforce", append(tables, kernelTable{"node", "scope: Node"})...)
	k.testAgent = s.newAgent(s.createNode())
	s.createWidget("shared", k.name)
	return k
}

// kernelConfig creates any missing maps and returns the kernel section of the configuration.
func (k *kernelFixture) kernelConfig(mode string, tables ...kernelTable) string {
	text := fmt.Sprintf("kernel:\n  mode: %s\n  gracePeriod: 1s\n  stateDir: %s\n  bpfMaps:\n", mode, k.state)
	for _, table := range tables {
		pin := filepath.Join(k.pins, table.name)
		text += fmt.Sprintf("  - {name: %s, pinPath: %s, expect: {type: Hash, keySize: 4}, ipFields: [{offset: 0, size: 4}], writer: PerSandbox, %s}\n", table.name, pin, table.options)
		if k.maps[table.name] != nil {
			continue
		}
		m, err := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Hash, KeySize: 4, ValueSize: 4, MaxEntries: 1000})
		if err == nil {
			err = m.Pin(pin)
		}
		if err != nil {
			k.Fatal(err)
		}
		k.Cleanup(func() { m.Close() })
		k.maps[table.name] = m
	}
	return text
}

func (k *kernelFixture) podIP(n byte) netip.Addr { return netip.AddrFrom4([4]byte{10, k.net, 0, n}) }

// addEntries adds the IPs to all tables.
func (k *kernelFixture) addEntries(hosts ...byte) {
	k.Helper()
	for _, m := range k.maps {
		for _, n := range hosts {
			if err := m.Put(k.podIP(n).AsSlice(), binary.NativeEndian.AppendUint32(nil, uint32(n))); err != nil {
				k.Fatal(err)
			}
		}
	}
}

// listEntries returns the last byte of each IP in a table, and verifies that the values are unchanged.
func (k *kernelFixture) listEntries(table string) []byte {
	k.Helper()
	var hosts []byte
	var key, value []byte
	entries := k.maps[table].Iterate()
	for entries.Next(&key, &value) {
		if binary.NativeEndian.Uint32(value) != uint32(key[3]) {
			k.Errorf("the entry %x has the value %x", key, value)
		}
		hosts = append(hosts, key[3])
	}
	if err := entries.Err(); err != nil {
		k.Fatal(err)
	}
	slices.Sort(hosts)
	return hosts
}

func (k *kernelFixture) waitForEntries(table string, hosts ...byte) {
	k.Helper()
	apiserver.Eventually(k.T, "table "+table, func() error {
		if got := k.listEntries(table); !slices.Equal(got, hosts) {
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
func (k *kernelFixture) createPod(name string, n byte) {
	k.Helper()
	k.createPodOn(k.name, name, n)
}

func (k *kernelFixture) createPodOn(node, name string, n byte) {
	k.Helper()
	k.server.CreatePod(k.T, k.namespace, name, node, nil)
	k.patchStatus(name, `"phase": "Running", `+containerRunning)
	k.setPodIP(name, n)
}

// setPodIP sets a pod's IP, or clears it if n is 0.
func (k *kernelFixture) setPodIP(name string, n byte) {
	k.Helper()
	if n == 0 {
		k.patchStatus(name, `"podIP": null, "podIPs": null`)
		return
	}
	k.patchStatus(name, fmt.Sprintf(`"podIP": "%s", "podIPs": [{"ip": "%[1]s"}]`, k.podIP(n)))
}

func (k *kernelFixture) setSandboxReady(name, value string) {
	k.Helper()
	k.patchStatus(name, fmt.Sprintf(`"conditions": [{"type": "PodReadyToStartContainers", "status": %q}]`, value))
}

func (k *kernelFixture) patchStatus(name, fields string) {
	k.Helper()
	k.server.PatchStatus(k.T, apiserver.Pods, k.namespace, name, `{"status": {`+fields+`}}`)
}

// deletePod deletes a pod without a grace period.
func (k *kernelFixture) deletePod(name string) {
	k.Helper()
	now := int64(0)
	err := k.server.Dynamic().Resource(apiserver.Pods).Namespace(k.namespace).Delete(context.Background(), name,
		metav1.DeleteOptions{GracePeriodSeconds: &now})
	if err != nil {
		k.Fatal(err)
	}
}

// waitForSync waits until the agent has processed all earlier pod updates, by releasing the IP of a marker pod.
func (k *kernelFixture) waitForSync(table string) {
	k.Helper()
	name := apiserver.Unique("marker")
	k.markers++
	n := 255 - k.markers
	k.addEntry(table, n)
	k.createPod(name, n)
	k.waitForJournal(n)
	k.setPodIP(name, 0)
	apiserver.Eventually(k.T, "the marker's entry is gone", func() error {
		if slices.Contains(k.listEntries(table), n) {
			return errors.New("the entry exists")
		}
		return nil
	})
}

func (k *kernelFixture) addEntry(table string, n byte) {
	k.Helper()
	if err := k.maps[table].Put(k.podIP(n).AsSlice(), binary.NativeEndian.AppendUint32(nil, uint32(n))); err != nil {
		k.Fatal(err)
	}
}

func (k *kernelFixture) waitForJournal(hosts ...byte) {
	k.Helper()
	apiserver.Eventually(k.T, "the journal has the addresses", func() error {
		journal, err := scrub.JournalDir(k.state).Load()
		if err != nil {
			return err
		}
		var ips []netip.Addr
		for _, p := range journal.Pods {
			ips = append(ips, slices.Concat(p.PrimaryIPs, p.SecondaryIPs)...)
		}
		for _, n := range hosts {
			if !slices.Contains(ips, k.podIP(n)) {
				return fmt.Errorf("got %v", ips)
			}
		}
		return nil
	})
}

func (k *kernelFixture) waitForDecision(target string, n byte, reason verdict.Reason) {
	k.Helper()
	apiserver.Eventually(k.T, "a decision", func() error {
		all := k.agent.decisions.Find(server.Query{Target: target, Key: k.podIP(n).String(), Limit: 1000})
		for _, d := range all {
			if string(d.Reason) == string(reason) {
				return nil
			}
		}
		return fmt.Errorf("%s in %s has no decision %s: %v", k.podIP(n), target,
			reason, all)
	})
}

// An IP is released when it leaves the pod's status, or when the pod finishes or is deleted.
func TestKernelRemovesReleasedIPs(t *testing.T) {
	k := newKernelFixture(t)
	k.addEntries(1, 2, 3, 4, 5, 6)
	k.createPod("loses", 1)
	k.createPod("ends", 2)
	k.createPod("goes", 3)
	k.createPod("stays", 4)
	k.createPod("moves", 5)
	k.start()
	k.waitForJournal(1, 2, 3, 4, 5)
	k.setPodIP("loses", 0)
	k.patchStatus("ends", `"phase": "Succeeded", `+containerTerminated)
	k.patchStatus("goes", containerTerminated)
	k.deletePod("goes")
	k.setPodIP("moves", 7)
	k.addEntries(7)
	k.waitForEntries("node", 4, 6, 7)
	k.waitForDecision("node", 1, verdict.IPReleased)
	k.waitForDecision("node", 2, verdict.PodFinished)
	k.waitForDecision("node", 3, verdict.PodNotFound)
	k.waitUntilIdle()
	k.waitForEvent(k.namespace, "loses", "IPReleased")
	removed := map[string]string{}
	for _, r := range k.agent.releasedIPs() {
		for _, table := range r.Tables {
			if table.Removed == 1 && table.Kept == 0 && !r.Pending {
				removed[r.Pod.Name] += r.Reason
			}
		}
	}
	if want := map[string]string{"loses": "IPReleased", "ends": "PodFinished", "goes": "PodNotFound",
		"moves": "IPReleased"}; !maps.Equal(removed, want) {
		t.Errorf("removed %v, want %v", removed, want)
	}
	if err := k.stop(); err != nil {
		t.Errorf("stop: %v", err)
	}
	journal, err := scrub.JournalDir(k.state).Load()
	if err != nil || len(journal.Pods) != 2 {
		t.Errorf("the journal has %+v (%v)", journal, err)
	}
}

func TestKernelIPReturnsWithinGracePeriod(t *testing.T) {
	k := newKernelFixture(t)
	k.addEntries(1)
	k.createPod("flaps", 1)
	k.start()
	k.waitForJournal(1)
	k.setPodIP("flaps", 0)
	k.setPodIP("flaps", 1)
	k.waitForSync("node")
	if got := k.listEntries("node"); !slices.Equal(got, []byte{1}) {
		t.Errorf("the table has %v", got)
	}
}

// A lost sandbox is always reported, but scrubbed only with onSandboxLoss: Scrub.
func TestKernelSandboxLost(t *testing.T) {
	k := newKernelFixture(t, kernelTable{"scrubs", "scope: Node, onSandboxLoss: Scrub"})
	k.addEntries(1, 2)
	k.createPod("lost", 1)
	k.createPod("back", 2)
	k.start()
	k.waitForJournal(1, 2)
	k.setSandboxReady("back", "False")
	k.setSandboxReady("back", "True")
	k.setSandboxReady("lost", "False")
	k.waitForDecision("node", 1, verdict.SandboxLost)
	k.waitForEntries("scrubs", 2)
	if got := k.listEntries("node"); !slices.Equal(got, []byte{1, 2}) {
		t.Errorf("the other table has %v", got)
	}
}

// The entries of a reused IP are kept, regardless of the order of pod updates.
func TestKernelIPReuse(t *testing.T) {
	k := newKernelFixture(t)
	k.addEntries(1, 2, 3, 4)
	k.createPod("a", 1)
	k.createPod("same-name", 2)
	k.createPod("restart", 3)
	k.createPod("to-host", 4)
	k.start()
	k.waitForJournal(1, 2, 3, 4)
	k.createPod("b", 1) // before a releases the IP
	k.setPodIP("a", 0)
	k.waitForDecision("node", 1, verdict.IPInUse)
	k.patchStatus("a", containerTerminated)
	k.deletePod("a")
	k.patchStatus("same-name", containerTerminated)
	k.deletePod("same-name")
	k.createPod("same-name", 2)
	k.kill()
	k.setPodIP("restart", 0)
	k.createPod("heir", 3)
	k.setPodIP("to-host", 0)
	k.server.Apply(t, k.namespace,
		fmt.Sprintf("apiVersion: v1\nkind: Pod\nmetadata: {name: host}\nspec: {nodeName: %s, hostNetwork: true, containers: [{name: c, image: none}]}\nstatus: {phase: Running, podIP: %s, podIPs: [{ip: %[2]s}]}\n",
			k.name, k.podIP(4)))
	k.start()
	k.waitForDecision("node", 3, verdict.IPInUse)
	k.waitForSync("node")
	// A hostNetwork pod does not protect an IP.
	if got := k.listEntries("node"); !slices.Equal(got, []byte{1, 2, 3}) {
		t.Errorf("the table has %v", got)
	}
}

func (k *kernelFixture) waitUntilIdle() {
	k.Helper()
	apiserver.Eventually(k.T, "no release is left", func() error {
		if left := k.pendingReleases(); len(left) > 0 {
			return fmt.Errorf("pending: %+v", left)
		}
		return nil
	})
}

// IPs that are released while the agent is down are removed only if the journal is intact.
func TestKernelJournal(t *testing.T) {
	for _, intact := range []bool{true, false} {
		t.Run(fmt.Sprintf("journal %v", intact), func(t *testing.T) {
			k := newKernelFixture(t)
			k.addEntries(1, 2)
			k.createPod("loses", 1)
			k.createPod("stays", 2)
			k.start()
			k.waitForJournal(1, 2)
			k.kill()
			k.setPodIP("loses", 0)
			want := []byte{2}
			if !intact {
				if err := os.WriteFile(filepath.Join(k.state, "journal"), []byte("unstale journal v1"),
					0o600); err != nil {
					t.Fatal(err)
				}
				want = []byte{1, 2}
			}
			k.start()
			k.waitForSync("node")
			if intact {
				k.waitForEntries("node", want...)
				return
			}
			if got := k.listEntries("node"); !slices.Equal(got, want) {
				t.Errorf("the table has %v", got)
			}
			if _, err := os.Stat(filepath.Join(k.state, "journal.damaged")); err != nil {
				t.Errorf("the damaged journal was not set aside: %v", err)
			}
		})
	}
}

// The entries of a force-deleted pod are kept while its containers may be running.
func TestKernelForceDelete(t *testing.T) {
	k := newKernelFixture(t)
	k.addEntries(1)
	k.createPod("forced", 1)
	k.start()
	k.waitForJournal(1)
	k.deletePod("forced")
	k.waitForSync("node")
	k.waitForSync("node")
	if got := k.listEntries("node"); !slices.Equal(got, []byte{1}) {
		t.Errorf("the table has %v", got)
	}
	var delayed bool
	for _, r := range k.pendingReleases() {
		delayed = delayed || r.IP == k.podIP(1) && r.NotBefore.Sub(r.Since) >= 30e9
	}
	if !delayed {
		t.Errorf("pending releases: %+v", k.pendingReleases())
	}
}

func (k *kernelFixture) pendingReleases() []podip.Release {
	return k.agent.config.Load().kernel.Pending()
}

// A cluster-scoped table keeps an IP that a pod on another node holds.
func TestKernelClusterScope(t *testing.T) {
	k := newKernelFixture(t, kernelTable{"cluster", "scope: Cluster"})
	other := k.createNode()
	k.addEntries(1, 2)
	k.createPod("a", 1)
	k.createPod("b", 2)
	k.start()
	k.waitForJournal(1, 2)
	k.createPodOn(other, "heir", 1)
	k.setPodIP("a", 0)
	k.setPodIP("b", 0)
	k.waitForEntries("cluster", 1)
	k.waitForDecision("cluster", 1, verdict.IPInUseOnOtherNode)
	k.waitForEntries("node")
}

// Releases in Report mode, or without a kernel section, are scrubbed after a change to Enforce.
func TestKernelModes(t *testing.T) {
	k := newKernelFixture(t)
	table := kernelTable{"node", "scope: Node"}
	k.options = k.kernelConfig("Report", table)
	k.addEntries(1, 2)
	k.createPod("a", 1)
	k.createPod("b", 2)
	k.start()
	k.waitForJournal(1, 2)
	k.setPodIP("a", 0)
	k.waitForDecision("node", 1, verdict.IPReleased)
	if got := k.listEntries("node"); !slices.Equal(got, []byte{1, 2}) {
		t.Errorf("with mode Report the table has %v", got)
	}
	k.writeConfig("mode: Report")
	k.options = k.kernelConfig("Enforce", table)
	k.writeConfig()
	k.waitForEntries("node", 2)
	k.options = ""
	k.writeConfig()
	apiserver.Eventually(t, "the section is gone", func() error {
		if k.agent.config.Load().Kernel != nil {
			return errors.New("not yet")
		}
		return nil
	})
	k.setPodIP("b", 0)
	k.options = k.kernelConfig("Enforce", table)
	k.writeConfig()
	k.waitForEntries("node")
}

// A removal requires a live read of the pods.
func TestKernelUnconfirmed(t *testing.T) {
	k := newKernelFixture(t)
	k.addEntries(1)
	k.createPod("a", 1)
	k.start()
	k.waitForJournal(1)
	k.proxy.SetFault(apiserver.On("LIST pods", apiserver.StatusFault(403, metav1.StatusReasonForbidden, "no")))
	k.setPodIP("a", 0)
	k.waitForDecision("node", 1, verdict.Unconfirmed)
	if got := k.listEntries("node"); !slices.Equal(got, []byte{1}) {
		t.Errorf("the table has %v", got)
	}
	k.proxy.SetFault(nil)
	k.waitForEntries("node")
}

func TestKernelUnwritableStateDir(t *testing.T) {
	k := newKernelFixture(t)
	if err := os.WriteFile(k.state, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	k.start()
	k.waitForMembers(1)
	apiserver.Eventually(t, "the error", func() error {
		for _, e := range k.logs.All() {
			if message, ok := e.ContextMap()["error"].(string); ok && strings.Contains(message, "kernel.stateDir") {
				return nil
			}
		}
		return errors.New("not logged")
	})
	k.addKeys("stale")
	k.waitForKeys(k.name)
}

func TestKernelModeAloneIsShownAsEnforce(t *testing.T) {
	k := newKernelFixture(t)
	k.createReport()
	k.options += "\nmode: ''"
	k.start()
	k.waitForTarget("shared", func(s *v1alpha1.TargetStatus) bool { return s.Mode == v1alpha1.Report })
	apiserver.Eventually(t, "the agent and the SweepReport show Enforce", func() error {
		report := k.getReport()
		if got := fmt.Sprint(k.agent.status().Mode, " ", report.Mode, " ", report.KernelMode); got != "Enforce Enforce Enforce" {
			return fmt.Errorf("agent mode, report mode and kernel mode are %s", got)
		}
		return nil
	})
}
