//go:build kernel

package cri

import (
	"errors"
	"fmt"
	"testing"

	cri "k8s.io/cri-api/pkg/apis/runtime/v1"

	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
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

	// The sandbox of a stopped pod is no longer returned.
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

// TestContainerOutlivesSandbox kills a sandbox's process in a real containerd. The sandbox must hold its IPs while its container
// runs, and no longer.
func TestContainerOutlivesSandbox(t *testing.T) {
	containerd := node.NewContainerd(t, node.Options{IPv4: "10.99.1.0/24", IPv6: "fd99:1::/64"})
	client := newTestClient(t, "unix://"+containerd.Socket)
	pod := node.Pod{Namespace: "ns", Name: "a", UID: "A"}
	sandboxID, ips, err := containerd.RunPod(t.Context(), pod)
	if err != nil {
		t.Fatal(err)
	}
	containerID := testutil.Must(containerd.RunContainer(t.Context(), pod, sandboxID))
	expectSandboxes(t, client, sandboxSummary{uid: "A", ips: ips})

	testutil.NoError(t, containerd.Kill(sandboxID))
	apiserver.Eventually(t, "the sandbox to stop", func() error {
		if testutil.Must(client.AllSandboxes(t.Context()))[sandboxID].Ready {
			return errors.New("it is ready")
		}
		return nil
	})
	expectSandboxes(t, client, sandboxSummary{uid: "A", stopped: true, ips: ips})

	testutil.NoError(t, containerd.Kill(containerID))
	apiserver.Eventually(t, "the sandbox to give up its IPs", func() error {
		if sandboxes := listSandboxes(t, client); len(sandboxes) > 0 {
			return fmt.Errorf("got %+v", sandboxes)
		}
		return nil
	})

	// The container's exit was enough, because containerd still reports the IP.
	response := testutil.Must(client.client.PodSandboxStatus(t.Context(), &cri.PodSandboxStatusRequest{PodSandboxId: sandboxID}))
	framework.Equal(t, response.GetStatus().GetNetwork().GetIp(), ips[0])
}
