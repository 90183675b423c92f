//go:build linux && kernel

package agent

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/status/verdict"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/framework/node"
)

// runtimeFixture runs pod sandboxes in a real containerd.
type runtimeFixture struct {
	*kernelFixture
	containerd *node.Containerd
	sandboxes  map[string]string // IDs by pod name
}

func newRuntimeFixture(t *testing.T) *runtimeFixture {
	t.Helper()
	f := newKernelFixture(t)
	c := node.NewContainerd(t, node.Options{IPv4: fmt.Sprintf("10.%d.0.0/24", f.subnet),
		IPv6: fmt.Sprintf("fd00:%d::/64", f.subnet)})
	f.options = strings.Replace(f.options, "  gracePeriod: 1s\n", "  gracePeriod: 1s\n  runtimeEndpoint: unix://"+
		c.Socket+"\n", 1)
	return &runtimeFixture{f, c, map[string]string{}}
}

// runPod creates a pod, its sandbox and its entries. It returns the last byte of the IP.
func (f *runtimeFixture) runPod(name string) byte {
	f.Helper()
	pod := f.server.CreatePod(f.T, f.namespace, name, f.name, nil)
	id, ips, err := f.containerd.RunPod(f.Context(),
		node.Pod{Namespace: f.namespace, Name: name, UID: string(pod.GetUID())})
	if err != nil {
		f.Fatal(err)
	}
	f.sandboxes[name] = id
	var n byte
	if _, err := fmt.Sscanf(ips[0], fmt.Sprintf("10.%d.0.%%d", f.subnet), &n); err != nil {
		f.Fatalf("%v: %v", ips, err)
	}
	f.addEntries(n)
	f.patchStatus(name, `"phase": "Running", `+containerRunning)
	f.setPodIP(name, n)
	return n
}

func (f *runtimeFixture) stopSandbox(name string) {
	f.Helper()
	if err := f.containerd.StopPod(f.Context(), f.sandboxes[name]); err != nil {
		f.Fatal(err)
	}
}

func (f *runtimeFixture) waitForLog(message string) {
	f.Helper()
	apiserver.Eventually(f.T, "log message "+message, func() error {
		if len(f.logs.FilterMessageSnippet(message).All()) == 0 {
			return errors.New("not logged")
		}
		return nil
	})
}

// Entries are kept while the container runtime has the pod's sandbox, or is unavailable. They are removed once the sandbox
// has stopped, or the runtime endpoint is no longer configured.
func TestKernelChecksRuntime(t *testing.T) {
	f := newRuntimeFixture(t)
	forced, cleared, last := f.runPod("forced"), f.runPod("cleared"), f.runPod("last")
	f.start()
	f.waitForJournal(forced, cleared, last)
	f.waitForLog("connected to container runtime")

	// The entries of a released IP are kept until its sandbox has stopped.
	f.deletePod("forced")
	f.waitForDecision("node", forced, verdict.SandboxRunning)
	f.setPodIP("cleared", 0)
	f.waitForDecision("node", cleared, verdict.SandboxExists)
	f.expectEntries("node", forced, cleared, last)
	f.stopSandbox("forced")
	f.waitForEntries("node", cleared, last)
	f.stopSandbox("cleared")
	f.waitForEntries("node", last)
	apiserver.Eventually(t, "the release to complete", func() error {
		if slices.ContainsFunc(f.pendingReleases(), func(l podip.Release) bool {
			return l.IP == f.podIP(cleared)
		}) {
			return errors.New("still pending")
		}
		return nil
	})

	// While the runtime is unavailable, nothing is removed.
	if err := f.containerd.Close(); err != nil {
		t.Fatal(err)
	}
	f.setPodIP("last", 0)
	f.waitForDecision("node", last, verdict.Unconfirmed)
	f.waitForLog("container runtime is unavailable; removals are paused")
	f.expectEntries("node", last)

	// Removals resume with a configuration that has no runtime endpoint.
	f.options = fastConfig + "\n" + f.kernelConfig("Enforce", kernelTable{"node", "scope: Node"})
	f.writeConfig()
	f.waitForEntries("node")
	if err := f.stop(); err != nil {
		t.Errorf("stop: %v", err)
	}
}
