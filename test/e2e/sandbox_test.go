//go:build linux && e2e

package e2e

import (
	"errors"
	"fmt"
	"net/netip"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cilium/ebpf"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/framework/node"
)

// tables are kernel tables of a machine, as a policy agent keeps them: two ipsets, of which one is written anew for
// each sandbox (again) and one is not (once), and a BPF map.
type tables struct {
	*machine
	endpoints *ebpf.Map
}

func newTables(t testing.TB, m *machine) *tables {
	t.Helper()
	for _, set := range []string{"again", "once"} {
		run(t, m.containerd.Command("ipset", "-exist", "create", set, "hash:net"))
		run(t, m.containerd.Command("ipset", "flush", set))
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

// add writes a pod's entries.
func (k *tables) add(t testing.TB, address netip.Addr) {
	t.Helper()
	run(t, k.containerd.Command("ipset", "-exist", "add", "again", address.String()))
	run(t, k.containerd.Command("ipset", "-exist", "add", "once", address.String()))
	if err := k.endpoints.Put(address.AsSlice(), []byte{1, 2, 3, 4}); err != nil {
		t.Fatal(err)
	}
}

// have names the tables that have an entry of the address.
func (k *tables) have(t testing.TB, address netip.Addr) string {
	t.Helper()
	var have []string
	for _, set := range []string{"again", "once"} {
		if members := run(t, k.containerd.Command("ipset", "list", set)); strings.Contains(members+"\n",
			"\n"+address.String()+"\n") {
			have = append(have, set)
		}
	}
	if err := k.endpoints.Lookup(address.AsSlice(), make([]byte, 4)); err == nil {
		have = append(have, "endpoints")
	} else if !errors.Is(err, ebpf.ErrKeyNotExist) {
		t.Fatal(err)
	}
	return strings.Join(have, " ")
}

func (k *tables) awaitHave(t testing.TB, what string, address netip.Addr, want string) {
	t.Helper()
	await(t, what, func() error {
		if got := k.have(t, address); got != want {
			return fmt.Errorf("%s is in %q", address, got)
		}
		return nil
	})
}

// runPod starts a real pod on the machine and returns its address: the lowest that is free there.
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
	return m.awaitAddress(t, name, netip.Addr{})
}

// awaitAddress waits until the pod runs with another address than that one.
func (m *machine) awaitAddress(t testing.TB, name string, other netip.Addr) netip.Addr {
	t.Helper()
	var address netip.Addr
	await(t, "pod "+name+" runs on "+m.name(), func() error {
		pod := m.Get(t, apiserver.Pods, "default", name)
		text, _, _ := unstructured.NestedString(pod.Object, "status", "podIP")
		address, _ = netip.ParseAddr(text)
		if condition(pod, "Ready")["status"] != "True" || !address.IsValid() || address == other {
			return fmt.Errorf("its address is %q", text)
		}
		return nil
	})
	say("    its address is %s", address)
	return address
}

// killSandbox kills what holds the pod's network, through the runtime.
func (m *machine) killSandbox(t testing.TB, name string) {
	t.Helper()
	say("The sandbox of pod %s is killed, and the node has run out of addresses, so that there is no new one", name)
	if err := m.containerd.ExhaustIPs(); err != nil {
		t.Fatal(err)
	}
	ctr := []string{"--address", m.containerd.Socket, "--namespace", "k8s.io"}
	id := strings.TrimSpace(run(t, exec.Command("ctr", append(ctr, "containers", "list", "--quiet",
		`labels."io.kubernetes.pod.name"==`+name+`,labels."io.cri-containerd.kind"==sandbox`)...)))
	run(t, exec.Command("ctr", append(ctr, "tasks", "kill", "--signal", "SIGKILL", id)...))
}

// A pod loses its sandbox: that is reported, and its entries go where the target says so. The pod that gets the address
// next keeps its own.
func TestLostSandbox(t *testing.T) {
	c := scene(t)
	m := c.machines[1]
	await(t, "the agent has the kernel keep when connections begin", func() error {
		const file = "/proc/sys/net/netfilter/nf_conntrack_timestamp"
		if got := strings.TrimSpace(run(t, m.containerd.Command("cat", file))); got != "1" {
			return fmt.Errorf("%s is %s", file, got)
		}
		return nil
	})
	k := newTables(t, m)
	first := m.runPod(t, "first")
	k.add(t, first)

	m.killSandbox(t, "first")
	k.awaitHave(t, "its entries are gone but where the table's writer does not write them again", first, "once")
	c.awaitSaid(t, "the agent says why that one stays", "default/first", "SandboxLost")

	if err := m.containerd.EnableNetwork(); err != nil {
		t.Fatal(err)
	}
	moved := m.awaitAddress(t, "first", first)
	k.add(t, moved)
	if second := m.runPod(t, "second"); second != first {
		t.Fatalf("the new pod has %s, not %s", second, first)
	}
	k.add(t, first)
	c.kubectl(t, "delete", "pod", "first")
	k.awaitHave(t, "the first pod is deleted, and its entries are gone", moved, "")
	await(t, "the agent is done with its addresses", func() error {
		said := strings.Join(c.said(t), "\n")
		if !strings.Contains(said, m.name()+": 3 agents") || strings.Contains(said, "default/first") {
			return errors.New(said)
		}
		return nil
	})
	if got := k.have(t, first); got != "again once endpoints" {
		t.Errorf("the second pod's address is only in %q", got)
	}
	c.kubectl(t, "delete", "pod", "second")
}
