//go:build kernel

package cri

import (
	"strings"
	"testing"

	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/test/framework/node"
)

// TestContainerd runs, stops and removes pods in a real containerd.
func TestContainerd(t *testing.T) {
	c := node.NewContainerd(t, node.Options{IPv4: "10.99.1.0/24", IPv6: "fd99:1::/64"})
	runtime := newTestClient(t, "unix://"+c.Socket)
	version, err := runtime.Version(t.Context())
	if err != nil || !strings.HasPrefix(version, "containerd ") {
		t.Errorf("Version() = %q, %v, want containerd", version, err)
	}
	run := func(uid string, hostNetwork bool) string {
		t.Helper()
		id, _, err := c.RunPod(t.Context(), node.Pod{Namespace: "ns", Name: strings.ToLower(uid), UID: uid,
			HostNetwork: hostNetwork})
		if err != nil {
			t.Fatal(err)
		}
		return id
	}
	expectSandboxes := func(want string) {
		t.Helper()
		if got := listSandboxes(t, runtime); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
	expectSandboxes("")
	idA := run("A", false)
	run("B", true)
	expectSandboxes("A 10.99.1.2 fd99:1::2, B")
	testutil.NoError(t, c.StopPod(t.Context(), idA))
	expectSandboxes("B")
	run("C", false)
	expectSandboxes("B, C 10.99.1.3 fd99:1::3")
	testutil.NoError(t, c.RemovePod(t.Context(), idA))
	expectSandboxes("B, C 10.99.1.3 fd99:1::3")
	testutil.NoError(t, c.Close())
	if _, err := runtime.Sandboxes(t.Context()); err == nil {
		t.Error("expected an error after containerd stopped")
	}
}
