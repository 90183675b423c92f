//go:build linux && e2e

package e2e

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cilium/ebpf"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/unstale/unstale/status/verdict"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/framework/node"
)

// tables holds the kernel tables that a network policy agent would maintain on a machine: the BPF map "endpoints", the
// ipset "scrubbed", which is configured with onSandboxLoss: Scrub, and the ipset "kept", which is not.
type tables struct {
	*machine
	endpoints *ebpf.Map
}

func newTables(t testing.TB, m *machine) *tables {
	t.Helper()
	for _, set := range []string{"scrubbed", "kept"} {
		runCommand(t, m.containerd.Command("ipset", "-exist", "create", set, "hash:net"))
		runCommand(t, m.containerd.Command("ipset", "flush", set))
	}
	endpoints, err := ebpf.NewMap(&ebpf.MapSpec{Name: "endpoints", Type: ebpf.Hash, KeySize: 4, ValueSize: 4,
		MaxEntries: 100})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(endpoints.Unpin(), endpoints.Close()); err != nil {
			t.Error(err)
		}
	})
	if err := endpoints.Pin(filepath.Join("/proc", m.containerd.PID(), "root/sys/fs/bpf/endpoints")); err != nil {
		t.Fatal(err)
	}
	return &tables{m, endpoints}
}

// add adds the IP to all tables.
func (k *tables) add(t testing.TB, ip netip.Addr) {
	t.Helper()
	runCommand(t, k.containerd.Command("ipset", "-exist", "add", "scrubbed", ip.String()))
	runCommand(t, k.containerd.Command("ipset", "-exist", "add", "kept", ip.String()))
	if err := k.endpoints.Put(ip.AsSlice(), []byte{1, 2, 3, 4}); err != nil {
		t.Fatal(err)
	}
}

// tablesWith returns the space-separated names of the tables that contain the IP.
func (k *tables) tablesWith(t testing.TB, ip netip.Addr) string {
	t.Helper()
	var names []string
	for _, set := range []string{"scrubbed", "kept"} {
		if members := runCommand(t, k.containerd.Command("ipset", "list", set)); strings.Contains(members+"\n",
			"\n"+ip.String()+"\n") {
			names = append(names, set)
		}
	}
	if err := k.endpoints.Lookup(ip.AsSlice(), make([]byte, 4)); err == nil {
		names = append(names, "endpoints")
	} else if !errors.Is(err, ebpf.ErrKeyNotExist) {
		t.Fatal(err)
	}
	return strings.Join(names, " ")
}

// waitForEntries waits until exactly the tables in want contain the IP.
func (k *tables) waitForEntries(t testing.TB, description string, ip netip.Addr, want string) {
	t.Helper()
	waitFor(t, description, func() error {
		if got := k.tablesWith(t, ip); got != want {
			return fmt.Errorf("%s is in %q", ip, got)
		}
		return nil
	})
}

// runPod starts a pod on the machine and returns its IP, which is the lowest free one.
func (m *machine) runPod(t testing.TB, name string) netip.Addr {
	t.Helper()
	if err := m.containerd.ResetIPAllocator(); err != nil {
		t.Fatal(err)
	}
	m.Apply(t, "default", fmt.Sprintf(`
apiVersion: v1
kind: Pod
metadata: {name: %s}
spec:
  nodeSelector: {kubernetes.io/hostname: %s}
  terminationGracePeriodSeconds: 1
  containers: [{name: main, image: %q, imagePullPolicy: Never}]
`, name, m.name(), node.Image))
	return m.waitForPodIP(t, name, netip.Addr{})
}

// waitForPodIP waits until the pod is Ready with an IP other than previous, and returns that IP.
func (m *machine) waitForPodIP(t testing.TB, name string, previous netip.Addr) netip.Addr {
	t.Helper()
	var ip netip.Addr
	waitFor(t, "pod "+name+" to be Ready on "+m.name(), func() error {
		pod := m.Get(t, apiserver.Pods, "default", name)
		text, _, _ := unstructured.NestedString(pod.Object, "status", "podIP")
		ip, _ = netip.ParseAddr(text)
		if findCondition(pod, "Ready")["status"] != "True" || !ip.IsValid() || ip == previous {
			return fmt.Errorf("the pod is not Ready with a new IP; its IP is %q", text)
		}
		return nil
	})
	logStep("    pod IP: %s", ip)
	return ip
}

// killSandbox kills the pod's sandbox, and exhausts the node's IPs so that the kubelet cannot replace it.
func (m *machine) killSandbox(t testing.TB, name string) {
	t.Helper()
	logStep("Killing the sandbox of pod %s", name)
	if err := m.containerd.ExhaustIPs(); err != nil {
		t.Fatal(err)
	}
	ctr := []string{"--address", m.containerd.Socket, "--namespace", "k8s.io"}
	id := strings.TrimSpace(runCommand(t, exec.Command("ctr", append(ctr, "containers", "list", "--quiet",
		`labels."io.kubernetes.pod.name"==`+name+`,labels."io.cri-containerd.kind"==sandbox`)...)))
	runCommand(t, exec.Command("ctr", append(ctr, "tasks", "kill", "--signal", "SIGKILL", id)...))
}

// When a pod loses its sandbox, its entries are removed only from the tables with onSandboxLoss: Scrub. The entries of
// the next pod with the same IP are kept.
func TestSandboxLoss(t *testing.T) {
	c := useCluster(t)
	m := c.machines[1]
	waitFor(t, "the agent to enable conntrack timestamps", func() error {
		const file = "/proc/sys/net/netfilter/nf_conntrack_timestamp"
		if got := strings.TrimSpace(runCommand(t, m.containerd.Command("cat", file))); got != "1" {
			return fmt.Errorf("%s is %s", file, got)
		}
		return nil
	})
	k := newTables(t, m)
	first := m.runPod(t, "first")
	k.add(t, first)

	m.killSandbox(t, "first")
	k.waitForEntries(t, "the IP to be removed from the tables with onSandboxLoss: Scrub", first, "kept")
	waitFor(t, "the agent to report the lost sandbox", func() error {
		reasons, err := m.pendingReleases("default/first")
		if err == nil && !slices.Contains(reasons, string(verdict.SandboxLost)) {
			err = fmt.Errorf("got reasons %v", reasons)
		}
		return err
	})

	if err := m.containerd.EnableNetwork(); err != nil {
		t.Fatal(err)
	}
	moved := m.waitForPodIP(t, "first", first)
	k.add(t, moved)
	if second := m.runPod(t, "second"); second != first {
		t.Fatalf("the second pod got the IP %s, want %s", second, first)
	}
	k.add(t, first)
	c.kubectl(t, "delete", "pod", "first")
	k.waitForEntries(t, "the entries of the deleted pod to be removed", moved, "")
	waitFor(t, "the agent to finish with the first pod's IPs", func() error {
		reasons, err := m.pendingReleases("default/first")
		if err == nil && len(reasons) > 0 {
			err = fmt.Errorf("releases are pending with the reasons %v", reasons)
		}
		return cmp.Or(err, m.checkMemberCount(3))
	})
	if got := k.tablesWith(t, first); got != "scrubbed kept endpoints" {
		t.Errorf("the second pod's IP is only in the tables %q, want all", got)
	}
	c.kubectl(t, "delete", "pod", "second")
}
