//go:build linux && kernel

package agent

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane/hostlocal"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/test/framework/fakeruntime"
	"github.com/unstale/unstale/test/framework/node"
)

// runtimeFixture runs pod sandboxes in a real containerd.
type runtimeFixture struct {
	*kernelFixture
	containerd *node.Containerd
	sandboxes  map[string]string // IDs by pod name
}

// newRuntimeFixture starts a containerd that assigns IPs from the fixture's subnet, and configures the agent to query it.
func newRuntimeFixture(t *testing.T) *runtimeFixture {
	t.Helper()
	f := newKernelFixture(t)
	containerd := node.NewContainerd(t, node.Options{
		IPv4: fmt.Sprintf("10.%d.0.0/24", f.subnet),
		IPv6: fmt.Sprintf("fd00:%d::/64", f.subnet),
	})
	f.endpoint = "unix://" + containerd.Socket
	f.options = fastConfig + "\n" + f.kernelConfig(allTargets, nodeTable)
	return &runtimeFixture{kernelFixture: f, containerd: containerd, sandboxes: map[string]string{}}
}

// runPod creates a running pod and its sandbox, and adds the sandbox's IPv4 address to the pod's status and to all
// tables. It returns the last byte of that address.
func (f *runtimeFixture) runPod(name string) byte {
	f.Helper()
	pod := f.server.CreatePod(f.T, f.namespace, name, f.name, nil)
	id, ips, err := f.containerd.RunPod(f.Context(), node.Pod{Namespace: f.namespace, Name: name, UID: string(pod.GetUID())})
	if err != nil {
		f.Fatal(err)
	}
	f.sandboxes[name] = id

	ip, err := netip.ParseAddr(ips[0])
	if err != nil || !ip.Is4() {
		f.Fatalf("got sandbox IPs %v, want an IPv4 address first", ips)
	}
	lastByte := ip.As4()[3]
	if ip != f.podIP(lastByte) {
		f.Fatalf("sandbox IP %s is outside the fixture's subnet", ip)
	}

	f.addEntries(lastByte)
	f.patchStatus(name, `"phase": "Running", `+containerRunning)
	f.setPodIP(name, lastByte)
	return lastByte
}

func (f *runtimeFixture) stopSandbox(name string) {
	f.Helper()
	if err := f.containerd.StopPod(f.Context(), f.sandboxes[name]); err != nil {
		f.Fatal(err)
	}
}

// waitForLog waits until the agent has logged a message that contains the given text.
func (f *runtimeFixture) waitForLog(message string) {
	f.Helper()
	f.waitFor("log message "+message, func() bool { return f.logs.FilterMessageSnippet(message).Len() > 0 })
}

// TestKernelChecksRuntime verifies that the agent keeps the entry of a released IP in two cases:
//   - The container runtime still has the pod's sandbox. The agent removes the entry once the sandbox has stopped.
//   - The runtime is unavailable. The agent removes the entry once the configuration names a runtime that works.
func TestKernelChecksRuntime(t *testing.T) {
	f := newRuntimeFixture(t)
	// Each pod is named for the way it releases its IP. "forced" is force-deleted, and "cleared" loses the IP in a
	// status update. "last" keeps its IP until the runtime is unavailable.
	forcedIP := f.runPod("forced")
	clearedIP := f.runPod("cleared")
	lostIP := f.runPod("lost")
	lastIP := f.runPod("last")
	f.start()
	f.waitForJournal(forcedIP, clearedIP, lostIP, lastIP)

	// According to the API server, three IPs are released. Their entries are kept, because their sandboxes still run.
	f.deletePod("forced")
	f.waitForDecision(nodeTable.name, forcedIP, verdict.SandboxExists)
	f.setSandboxReady("lost", "False")
	f.waitForDecision(nodeTable.name, lostIP, verdict.SandboxExists)
	f.clearPodIP("cleared")
	f.waitForDecision(nodeTable.name, clearedIP, verdict.SandboxExists)
	f.expectEntries(nodeTable.name, forcedIP, clearedIP, lostIP, lastIP)

	// Each entry is removed once its sandbox has stopped.
	f.stopSandbox("forced")
	f.waitForEntries(nodeTable.name, clearedIP, lostIP, lastIP)
	f.stopSandbox("lost")
	f.stopSandbox("cleared")
	f.waitForEntries(nodeTable.name, lastIP)

	// Let the agent finish with clearedIP while the runtime is still available. It would wait for the pods that have no sandbox.
	f.finishPod("lost")
	f.finishPod("cleared")
	hasClearedIP := func(r podip.Release) bool { return r.IP == f.podIP(clearedIP) }
	f.waitFor("the release to complete", func() bool { return !slices.ContainsFunc(f.pendingReleases(), hasClearedIP) })

	// While the runtime is unavailable, nothing is removed.
	if err := f.containerd.Close(); err != nil {
		t.Fatal(err)
	}
	f.clearPodIP("last")
	f.waitForDecision(nodeTable.name, lastIP, verdict.Unconfirmed)
	f.expectEntries(nodeTable.name, lastIP)

	// Removals resume with a runtime that works.
	f.endpoint = fakeruntime.New(t, f.server.Config(), f.name).Endpoint
	f.options = fastConfig + "\n" + f.kernelConfig(allTargets, nodeTable)
	f.writeConfig()
	f.waitForEntries(nodeTable.name) // empty
	if err := f.stop(); err != nil {
		t.Errorf("stop: %v", err)
	}
}

// TestKernelWarnsOfDeadRuntime verifies that the operator learns of a dead endpoint before any pod releases an IP.
func TestKernelWarnsOfDeadRuntime(t *testing.T) {
	f := newRuntimeFixture(t)
	if err := f.containerd.Close(); err != nil {
		t.Fatal(err)
	}
	f.start()
	f.waitForTableState(v1alpha1.Unavailable, "query container runtime")
	f.waitForLog("target state changed")
}

// TestKernelFindsLeakedReservation covers the wiring. Package hostlocal tests what happens ten minutes later.
func TestKernelFindsLeakedReservation(t *testing.T) {
	f := newRuntimeFixture(t)
	f.options = strings.Replace(f.options, "kernel:\n", "kernel:\n  hostLocalNetworks: ["+f.containerd.HostLocalNetwork()+"]\n", 1)
	f.runPod("live")
	const leakedIP = 100
	file := filepath.Join(f.containerd.HostLocalNetwork(), f.podIP(leakedIP).String())
	if err := os.WriteFile(file, []byte(strings.Repeat("a", 64)+"\r\neth0"), 0o600); err != nil {
		t.Fatal(err)
	}
	f.start()
	f.waitForDecision(hostlocal.TargetName, leakedIP, verdict.GracePeriodActive)
	f.waitFor("the reservation to count as kept", func() bool {
		return f.agent.config.Load().kernel.Kept()[kernel.KeptKey{Target: hostlocal.TargetName, Reason: verdict.GracePeriodActive}] == 1
	})

	view, err := kernel.NewView(t.Context(), f.agent.config.Load().Config, f.agent.opts.API, "test", f.name)
	if err != nil {
		t.Fatal(err)
	}
	plan, _ := view.Plan(t.Context())
	if got := plan[len(plan)-1]; got.Target != hostlocal.TargetName || got.Stale != 1 || got.Resources[0].Findings[0].Verdict != verdict.Remove {
		t.Errorf("got the plan %+v, want the removal of one reservation", got)
	}
	if _, err := os.Stat(file); err != nil {
		t.Errorf("the plan removed the reservation: %v", err)
	}
}
