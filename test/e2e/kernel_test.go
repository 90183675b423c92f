//go:build linux && e2e

package e2e

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cilium/ebpf"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/framework/node"
)

// endpointValueSize is the size of a value in the BPF map "endpoints", in bytes. The values are arbitrary.
const endpointValueSize = 4

const (
	conntrackTimestampSysctl  = "/proc/sys/net/netfilter/nf_conntrack_timestamp"
	conntrackAccountingSysctl = "/proc/sys/net/netfilter/nf_conntrack_acct"
)

// tables holds the kernel tables that a network policy agent would maintain on a machine: the ipset "members" and the
// BPF map "endpoints".
type tables struct {
	*machine
	endpoints *ebpf.Map
}

// newTables creates the empty tables, which the Helm values tell the agent to clean. It removes the BPF map when the test ends.
func newTables(t testing.TB, m *machine) *tables {
	t.Helper()
	// The agent scrubs a cluster-scoped table only within the Node's pod CIDR.
	m.kubectl(t, "patch", "node", m.name(), "--patch", fmt.Sprintf(`{"spec": {"podCIDR": %q}}`, m.podCIDR()))
	runCommand(t, m.containerd.Command("ipset", "-exist", "create", "members", "hash:net"))
	runCommand(t, m.containerd.Command("ipset", "flush", "members"))

	endpoints, err := ebpf.NewMap(&ebpf.MapSpec{
		Name:       "endpoints",
		Type:       ebpf.Hash,
		KeySize:    net.IPv4len,
		ValueSize:  endpointValueSize,
		MaxEntries: 100,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(endpoints.Unpin(), endpoints.Close()); err != nil {
			t.Error(err)
		}
	})

	// /proc/PID/root leads into the machine's mount namespace, which has its own BPF file system.
	pinPath := filepath.Join("/proc", m.containerd.PID(), "root/sys/fs/bpf/endpoints")
	if err := endpoints.Pin(pinPath); err != nil {
		t.Fatal(err)
	}
	return &tables{machine: m, endpoints: endpoints}
}

// add adds the IP to both tables.
func (k *tables) add(t testing.TB, ip netip.Addr) {
	t.Helper()
	runCommand(t, k.containerd.Command("ipset", "-exist", "add", "members", ip.String()))
	arbitraryValue := [endpointValueSize]byte{1, 2, 3, 4}
	if err := k.endpoints.Put(ip.AsSlice(), arbitraryValue[:]); err != nil {
		t.Fatal(err)
	}
}

// tablesWith returns the names of the tables that contain the IP, in the order "members", "endpoints".
func (k *tables) tablesWith(t testing.TB, ip netip.Addr) []string {
	t.Helper()
	var names []string
	listing := runCommand(t, k.containerd.Command("ipset", "list", "members"))
	if slices.Contains(strings.Split(listing, "\n"), ip.String()) {
		names = append(names, "members")
	}

	err := k.endpoints.Lookup(ip.AsSlice(), make([]byte, endpointValueSize))
	if errors.Is(err, ebpf.ErrKeyNotExist) {
		return names
	}
	if err != nil {
		t.Fatal(err)
	}
	return append(names, "endpoints")
}

// waitForRemoval waits until no table contains the IP.
func (k *tables) waitForRemoval(t testing.TB, description string, ip netip.Addr) {
	t.Helper()
	waitFor(t, description, func() error {
		if got := k.tablesWith(t, ip); len(got) > 0 {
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
	m.createPod(t, name, name)
	return m.waitForPodIP(t, name, netip.Addr{})
}

// createPod creates a pod on the machine, with the given value of the label "app".
func (m *machine) createPod(t testing.TB, name, app string) {
	t.Helper()
	m.Apply(t, "default", fmt.Sprintf(`
apiVersion: v1
kind: Pod
metadata: {name: %s, labels: {app: %s}}
spec:
  nodeSelector: {kubernetes.io/hostname: %s}
  terminationGracePeriodSeconds: 1
  containers: [{name: main, image: %q, imagePullPolicy: Never}]
`, name, app, m.name(), node.Image))
}

// waitForPodIP waits until the pod is Ready with an IP other than previous, and returns that IP. If previous is the zero
// Addr, it accepts any IP.
func (m *machine) waitForPodIP(t testing.TB, name string, previous netip.Addr) netip.Addr {
	t.Helper()
	var ip netip.Addr
	waitFor(t, "pod "+name+" to be Ready on "+m.name(), func() error {
		pod := m.Get(t, apiserver.Pods, "default", name)
		text, _, _ := unstructured.NestedString(pod.Object, "status", "podIP")
		ip, _ = netip.ParseAddr(text) // invalid while the pod has no IP
		if !isReady(pod) || !ip.IsValid() || ip == previous {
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
	if err := m.containerd.Kill(m.sandboxID(t, name)); err != nil {
		t.Fatal(err)
	}
}

// sandboxID goes by the pod's UID, because the sandbox of a deleted pod with the same name stays until the kubelet collects it.
func (m *machine) sandboxID(t testing.TB, pod string) string {
	t.Helper()
	uid := m.Get(t, apiserver.Pods, "default", pod).GetUID()
	filter := `labels."io.kubernetes.pod.uid"==` + string(uid) + `,labels."io.cri-containerd.kind"==sandbox`
	return strings.TrimSpace(runCommand(t, m.containerd.Ctr("containers", "list", "--quiet", filter)))
}

// waitForSysctl waits until the agent has set the sysctl with the given path to 1.
func (m *machine) waitForSysctl(t testing.TB, path string) {
	t.Helper()
	waitFor(t, "the agent to enable "+filepath.Base(path), func() error {
		content := runCommand(t, m.containerd.Command("cat", path))
		if got := strings.TrimSpace(content); got != "1" {
			return fmt.Errorf("%s is %s", path, got)
		}
		return nil
	})
}

// TestSandboxLoss verifies that the agent removes the entries of a pod that has lost its sandbox. When a second pod reuses
// the IP, the agent must keep the second pod's entries.
func TestSandboxLoss(t *testing.T) {
	c := useCluster(t)
	m := c.machines[1]
	m.waitForSysctl(t, conntrackTimestampSysctl)
	kernelTables := newTables(t, m)
	originalIP := m.runPod(t, "first")
	kernelTables.add(t, originalIP)

	m.killSandbox(t, "first")
	kernelTables.waitForRemoval(t, "the entries of the lost sandbox to be removed", originalIP)
	waitFor(t, "the agent to report the lost sandbox", func() error {
		reasons, err := m.pendingReleases("default/first")
		if err != nil {
			return err
		}
		if !slices.Contains(reasons, string(verdict.SandboxLost)) {
			return fmt.Errorf("got reasons %v", reasons)
		}
		return nil
	})

	// killSandbox has blocked IP allocation. EnableNetwork unblocks it, so the first pod gets a new sandbox with
	// another IP. A second pod then reuses the original IP, because runPod assigns the lowest free IP.
	if err := m.containerd.EnableNetwork(); err != nil {
		t.Fatal(err)
	}
	newIP := m.waitForPodIP(t, "first", originalIP)
	kernelTables.add(t, newIP)
	secondIP := m.runPod(t, "second")
	if secondIP != originalIP {
		t.Fatalf("the second pod got the IP %s, want %s", secondIP, originalIP)
	}
	kernelTables.add(t, secondIP)

	// Delete the first pod. The agent must remove the entries for newIP. It must keep the entries for the original IP,
	// which now belongs to the second pod.
	c.kubectl(t, "delete", "pod", "first")
	kernelTables.waitForRemoval(t, "the entries of the deleted pod to be removed", newIP)
	waitFor(t, "the agent to finish with the first pod's IPs", func() error {
		reasons, err := m.pendingReleases("default/first")
		if err != nil {
			return err
		}
		if len(reasons) > 0 {
			return fmt.Errorf("releases are pending with the reasons %v", reasons)
		}
		return m.checkMemberCount(machineCount)
	})
	allTables := []string{"members", "endpoints"}
	if got := kernelTables.tablesWith(t, secondIP); !slices.Equal(got, allTables) {
		t.Errorf("the second pod's IP is only in the tables %q, want all", got)
	}
	c.kubectl(t, "delete", "pod", "second")
}

// signalAgent sends a signal to the agent on the machine.
func (m *machine) signalAgent(t testing.TB, signal string) {
	t.Helper()
	running := strings.Fields(runCommand(t, m.containerd.Ctr("tasks", "list", "--quiet")))
	agents := strings.Fields(runCommand(t, m.containerd.Ctr("containers", "list", "--quiet", `labels."io.kubernetes.container.name"==unstale`)))
	i := slices.IndexFunc(agents, func(id string) bool { return slices.Contains(running, id) })
	if i < 0 {
		t.Fatalf("no agent runs on %s", m.name())
	}
	runCommand(t, m.containerd.Ctr("tasks", "kill", "--signal", signal, agents[i]))
}

// serveEndlessImage starts a registry on the machine that never finishes sending a manifest. It returns the name of an image
// there, a flag that is set once a pull waits, and a function that makes the pull fail.
func (m *machine) serveEndlessImage(t testing.TB) (image string, isPulled *atomic.Bool, stop func()) {
	t.Helper()
	var listener net.Listener
	err := inNetwork(t, filepath.Join("/proc", m.containerd.PID()), func() (err error) {
		listener, err = net.Listen("tcp4", "127.0.0.1:0")
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	isPulled = &atomic.Bool{}
	registry := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/vnd.oci.image.manifest.v1+json")
		w.Header().Set("Content-Length", "100")
		w.Header().Set("Docker-Content-Digest", "sha256:"+strings.Repeat("0", 64))
		if r.Method == http.MethodGet {
			w.(http.Flusher).Flush()
			isPulled.Store(true)
			<-r.Context().Done()
		}
	})}
	go registry.Serve(listener)
	stop = func() { registry.Close() }
	t.Cleanup(stop)
	return listener.Addr().String() + "/endless:1", isPulled, stop
}

// addUnlistedSandbox gives the IP to a network namespace that the runtime does not list, and links that to the machine without a host
// route, until the test ends.
func (m *machine) addUnlistedSandbox(t testing.TB, ip netip.Addr) {
	t.Helper()
	ns, err := framework.NewNetNS()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(ns.Close)
	runCommand(t, m.containerd.Command("ip", "link", "add", "unlisted", "type", "veth", "peer", "name", "eth0", "netns", fmt.Sprint(ns.PID())))
	t.Cleanup(func() { runCommand(t, m.containerd.Command("ip", "link", "delete", "unlisted")) })
	if err := ns.Do(exec.Command("ip", "address", "add", ip.String(), "dev", "eth0").Run); err != nil {
		t.Fatalf("assign %s to the sandbox: %v", ip, err)
	}
}

// TestIPReuseDuringImagePull ends three pods, and reuses two of their IPs before the kubelet reports that. One goes to a pod that
// waits for its image, and that only the container runtime shows. The other goes to a sandbox that only the kernel shows, which the
// chart's privileges must suffice to see. The entries of both must stay, and those of the third IP must go.
func TestIPReuseDuringImagePull(t *testing.T) {
	c := useCluster(t)
	m := c.machines[1]
	kernelTables := newTables(t, m)
	image, isPulled, stopRegistry := m.serveEndlessImage(t)
	reusedIP, unlistedIP, unusedIP := m.runPod(t, "old-1"), m.runPod(t, "old-2"), m.runPod(t, "old-3")
	kernelTables.add(t, reusedIP)
	kernelTables.add(t, unlistedIP)
	kernelTables.add(t, unusedIP)

	// The agent is suspended while the IP changes hands, so that the grace period cannot end first on a slow machine.
	m.signalAgent(t, "SIGSTOP")
	resumeAgent := sync.OnceFunc(func() { m.signalAgent(t, "SIGCONT") })
	defer resumeAgent()
	c.kubectl(t, "delete", "pod", "old-1")
	c.kubectl(t, "delete", "pod", "old-2")
	c.kubectl(t, "delete", "pod", "old-3")
	if err := m.containerd.ResetIPAllocator(); err != nil {
		t.Fatal(err)
	}
	m.Apply(t, "default", fmt.Sprintf("{apiVersion: v1, kind: Pod, metadata: {name: next}, spec: {nodeName: %s, containers: [{name: main, image: %q}]}}", m.name(), image))
	waitFor(t, "the pull of the next pod's image", func() error {
		if !isPulled.Load() {
			return errors.New("the registry has had no request")
		}
		return nil
	})
	// The pod's link would protect the entries too, but a pod with ipvlan has none on the host.
	route := strings.Fields(runCommand(t, m.containerd.Command("ip", "route", "show", reusedIP.String()))) // IP dev LINK ...
	if len(route) < 3 {
		t.Fatalf("the next pod did not get the IP %s", reusedIP)
	}
	runCommand(t, m.containerd.Command("ip", "link", "delete", route[2]))
	m.addUnlistedSandbox(t, unlistedIP)
	resumeAgent()

	kernelTables.waitForRemoval(t, "the entries of the unused IP to be removed", unusedIP)
	for _, ip := range []netip.Addr{reusedIP, unlistedIP} {
		c.waitForFinding(t, ip.String(), verdict.Keep, verdict.SandboxExists)
		if got := kernelTables.tablesWith(t, ip); !slices.Equal(got, []string{"members", "endpoints"}) {
			t.Errorf("the reused IP %s is only in the tables %q, want all", ip, got)
		}
	}
	if ip := c.kubectl(t, "get", "pod", "next", "--output=jsonpath={.status.podIP}"); ip != "" {
		t.Errorf("the kubelet has reported the IP %s, so the test does not depend on the runtime", ip)
	}

	stopRegistry()
	c.kubectl(t, "delete", "pod", "next")
	waitFor(t, "the agent to rejoin the others", func() error { return m.checkMemberCount(machineCount) })
}
