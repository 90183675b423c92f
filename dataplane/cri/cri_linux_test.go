//go:build kernel

package cri

import (
	"testing"

	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/test/framework/node"
)

// TestContainerd verifies that Sandboxes follows pods as they are run, stopped and removed in a real containerd.
func TestContainerd(t *testing.T) {
	containerd := node.NewContainerd(t, node.Options{IPv4: "10.99.1.0/24", IPv6: "fd99:1::/64"})
	client := newTestClient(t, "unix://"+containerd.Socket)
	runPod := func(pod node.Pod) (sandboxID string) {
		t.Helper()
		sandboxID, _, err := containerd.RunPod(t.Context(), pod)
		if err != nil {
			t.Fatal(err)
		}
		return sandboxID
	}

	expectSandboxes(t, client)

	// A pod gets one IP of each family, unless it uses the host network. IPs are allocated in order, starting at 2 because the
	// gateway has the first one.
	sandboxA := runPod(node.Pod{Namespace: "ns", Name: "a", UID: "A"})
	runPod(node.Pod{Namespace: "ns", Name: "b", UID: "B", HostNetwork: true})
	wantB := sandboxSummary{uid: "B"}
	expectSandboxes(t, client, sandboxSummary{uid: "A", ips: []string{"10.99.1.2", "fd99:1::2"}}, wantB)

	// Stopping a pod tears down its network, so its sandbox is no longer returned.
	testutil.NoError(t, containerd.StopPod(t.Context(), sandboxA))
	expectSandboxes(t, client, wantB)

	// A new pod is returned, and removing the stopped one changes nothing.
	runPod(node.Pod{Namespace: "ns", Name: "c", UID: "C"})
	wantC := sandboxSummary{uid: "C", ips: []string{"10.99.1.3", "fd99:1::3"}}
	expectSandboxes(t, client, wantB, wantC)
	testutil.NoError(t, containerd.RemovePod(t.Context(), sandboxA))
	expectSandboxes(t, client, wantB, wantC)

	// The cache is not used as a fallback when containerd is down.
	testutil.NoError(t, containerd.Close())
	if _, err := client.Sandboxes(t.Context()); err == nil {
		t.Error("expected an error after containerd stopped")
	}
}
