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
	k := newKernelFixture(t)
	c := node.NewContainerd(t, node.Options{IPv4: fmt.Sprintf("10.%d.0.0/24", k.net),
		IPv6: fmt.Sprintf("fd00:%d::/64", k.net)})
	k.options = strings.Replace(k.options, "  gracePeriod: 1s\n", "  gracePeriod: 1s\n  runtimeEndpoint: unix://"+
		c.Socket+"\n", 1)
	return &runtimeFixture{k, c, map[string]string{}}
}

// runPod creates a pod, its sandbox and its entries. It returns the last byte of the IP.
func (r *runtimeFixture) runPod(name string) byte {
	r.Helper()
	pod := r.server.CreatePod(r.T, r.namespace, name, r.name, nil)
	id, addresses, err := r.containerd.RunPod(r.Context(),
		node.Pod{Namespace: r.namespace, Name: name, UID: string(pod.GetUID())})
	if err != nil {
		r.Fatal(err)
	}
	r.sandboxes[name] = id
	var n byte
	if _, err := fmt.Sscanf(addresses[0], fmt.Sprintf("10.%d.0.%%d", r.net), &n); err != nil {
		r.Fatalf("%v: %v", addresses, err)
	}
	r.addEntries(n)
	r.patchStatus(name, `"phase": "Running", `+containerRunning)
	r.setPodIP(name, n)
	return n
}

func (r *runtimeFixture) stopSandbox(name string) {
	r.Helper()
	if err := r.containerd.StopPod(r.Context(), r.sandboxes[name]); err != nil {
		r.Fatal(err)
	}
}

func (r *runtimeFixture) waitForLog(message string) {
	r.Helper()
	apiserver.Eventually(r.T, "log message "+message, func() error {
		if len(r.logs.FilterMessageSnippet(message).All()) == 0 {
			return errors.New("not logged")
		}
		return nil
	})
}

// Entries are kept while the runtime has the sandbox, or is unavailable.
func TestKernelChecksRuntime(t *testing.T) {
	r := newRuntimeFixture(t)
	forced, flickers, last := r.runPod("forced"), r.runPod("flickers"), r.runPod("last")
	r.start()
	r.waitForJournal(forced, flickers, last)
	r.waitForLog("connected to container runtime")

	r.deletePod("forced")
	r.waitForDecision("node", forced, verdict.SandboxRunning)
	r.setPodIP("flickers", 0)
	r.waitForDecision("node", flickers, verdict.SandboxExists)
	if got := r.listEntries("node"); !slices.Equal(got, []byte{forced, flickers, last}) {
		t.Errorf("the table has %v", got)
	}
	r.stopSandbox("forced")
	r.waitForEntries("node", flickers, last)
	r.stopSandbox("flickers")
	r.waitForEntries("node", last)
	apiserver.Eventually(t, "the release to complete", func() error {
		if slices.ContainsFunc(r.pendingReleases(), func(l podip.Release) bool {
			return l.IP == r.podIP(flickers)
		}) {
			return errors.New("still pending")
		}
		return nil
	})

	if err := r.containerd.Close(); err != nil {
		t.Fatal(err)
	}
	r.setPodIP("last", 0)
	r.waitForDecision("node", last, verdict.Unconfirmed)
	r.waitForLog("container runtime is unavailable; removals are paused")
	if got := r.listEntries("node"); !slices.Equal(got, []byte{last}) {
		t.Errorf("the table has %v", got)
	}
	r.options = fastConfig + "\n" + r.kernelConfig("Enforce", kernelTable{"node", "scope: Node"})
	r.writeConfig()
	r.waitForEntries("node")
	if err := r.stop(); err != nil {
		t.Errorf("stop: %v", err)
	}
}
