//go:build linux && e2e

package e2e

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/framework/node"
)

// A machine runs a node: containerd and a kubelet, in a network of its own that is joined to the others' by a bridge.
type machine struct {
	*cluster
	number int
	starts int
	cut    bool // from the others, or from the API server
	// What its kubelet and its agent say counts from these times on: before, it was another's word.
	kubeletSince, agentSince time.Time

	containerd *node.Containerd // nil: the machine is off
	kubelet    *node.Kubelet    // nil: it does not run
}

func (m *machine) name() string    { return fmt.Sprintf("node-%d", m.number) }
func (m *machine) address() string { return fmt.Sprintf("172.31.0.%d", 10+m.number) }

// bogus is a hardware address that nobody has. What is sent there is lost without a word, as in a network that has
// failed.
const bogus = "02:00:00:00:00:ff"

// now is the time as the API's objects have it.
func now() time.Time { return time.Now().Truncate(time.Second) }

// after reports whether a time from an object is that time or later.
func after(text any, than time.Time) bool {
	s, _ := text.(string)
	at, err := time.Parse(time.RFC3339, s)
	return err == nil && !at.Before(than)
}

func run(t testing.TB, cmd *exec.Cmd) string {
	t.Helper()
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", strings.Join(cmd.Args, " "), err, out)
	}
	return string(out)
}

// start turns the machine on, with an empty disk.
func (m *machine) start(t testing.TB) {
	t.Helper()
	m.starts++
	m.agentSince = now()
	say("Starting %s: containerd and a kubelet", m.name())
	dir := filepath.Join(os.TempDir(), fmt.Sprintf("%s.%d", m.name(), m.starts))
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	containerd, err := node.StartContainerd(dir, node.Options{IPv4: fmt.Sprintf("10.88.%d.0/24", m.number),
		IPv6: fmt.Sprintf("fd00:88:%d::/64", m.number)})
	if err != nil {
		t.Fatal(err)
	}
	m.containerd = containerd
	cable := fmt.Sprintf("node%d-%d", m.number, m.starts)
	run(t, exec.Command("ip", "link", "add", cable, "type", "veth", "peer", "name", "eth0", "netns", containerd.PID()))
	run(t, exec.Command("ip", "link", "set", cable, "master", "nodes", "up"))
	run(t, exec.Command("ip", "route", "replace", fmt.Sprintf("10.88.%d.0/24", m.number), "via", m.address()))
	run(t, containerd.Command("sh", "-ec", fmt.Sprintf(`ip link set lo up
ip address add %s/24 dev eth0
ip link set eth0 up
ip route add default via %s
mount -t bpf bpf /sys/fs/bpf
mount --make-shared /sys/fs/bpf`, m.address(), hub)))
	if err := containerd.ImportImage(os.Getenv("UNSTALE_IMAGE")); err != nil {
		t.Fatal(err)
	}
	run(t, exec.Command("ctr", "--address", containerd.Socket, "--namespace", "k8s.io", "images", "tag",
		"ghcr.io/unstale/unstale:dev", "ghcr.io/unstale/unstale:next"))
	m.startKubelet(t)
}

func (m *machine) startKubelet(t testing.TB) {
	t.Helper()
	if m.kubelet != nil {
		return
	}
	m.kubeletSince = now()
	program, err := exec.LookPath("kubelet")
	if err != nil {
		t.Fatal(err)
	}
	m.kubelet, err = m.containerd.StartKubelet(program, m.kubeconfig,
		filepath.Join(os.TempDir(), fmt.Sprintf("%s.%d/kubelet", m.name(), m.starts)), m.name(), m.address())
	if err != nil {
		t.Fatal(err)
	}
}

// stopKubelet ends it; the pods run on.
func (m *machine) stopKubelet(t testing.TB) {
	t.Helper()
	say("The kubelet of %s stops; its pods run on", m.name())
	if err := m.kubelet.Stop(); err != nil {
		t.Fatal(err)
	}
	m.kubelet = nil
}

// powerOff ends the kubelet, containerd and all pods at once.
func (m *machine) powerOff(t testing.TB) {
	t.Helper()
	say("%s loses its power: kubelet, containerd and agent end at once", m.name())
	m.writers.stop(m)
	if err := m.containerd.Close(); err != nil {
		t.Fatal(err)
	}
	m.containerd, m.kubelet = nil, nil
}

func (m *machine) awaitReady(t testing.TB) {
	t.Helper()
	await(t, m.name()+" is Ready", func() error {
		if !m.Exists(t, apiserver.Nodes, "", m.name()) {
			return errors.New("no Node")
		}
		ready := condition(m.Get(t, apiserver.Nodes, "", m.name()), "Ready")
		if ready["status"] != "True" || !after(ready["lastHeartbeatTime"], m.kubeletSince) {
			return fmt.Errorf("Ready is %v", ready)
		}
		return nil
	})
}

func (m *machine) awaitUnknown(t testing.TB) {
	t.Helper()
	await(t, "the Node of "+m.name()+" is Unknown", func() error {
		if ready := condition(m.Get(t, apiserver.Nodes, "", m.name()), "Ready"); ready["status"] != "Unknown" {
			return fmt.Errorf("Ready is %v", ready)
		}
		return nil
	})
}

// cutFromOthers loses what it and the other machines send one another.
func (m *machine) cutFromOthers(t testing.TB) {
	t.Helper()
	say("%s is cut off from the other nodes", m.name())
	m.cut = true
	for _, other := range m.machines {
		if other != m && other.containerd != nil {
			run(t, m.containerd.Command("ip", "neighbor", "replace", other.address(), "lladdr", bogus, "dev", "eth0", "nud",
				"permanent"))
			run(t, other.containerd.Command("ip", "neighbor", "replace", m.address(), "lladdr", bogus, "dev", "eth0", "nud",
				"permanent"))
		}
	}
}

// cutFromServer loses what the API server answers it.
func (m *machine) cutFromServer(t testing.TB) {
	t.Helper()
	say("%s is cut off from the API server", m.name())
	m.cut = true
	run(t, exec.Command("ip", "neighbor", "replace", m.address(), "lladdr", bogus, "dev", "nodes", "nud", "permanent"))
}

// connect undoes both.
func (m *machine) connect(t testing.TB) {
	t.Helper()
	if !m.cut {
		return
	}
	say("%s is connected again", m.name())
	m.cut = false
	const forget = `ip neighbor show to "$0" nud permanent | grep -q . || exit 0; ip neighbor del "$0" dev "$1"`
	run(t, exec.Command("sh", "-c", forget, m.address(), "nodes"))
	for _, other := range m.machines {
		if other != m && other.containerd != nil {
			run(t, other.containerd.Command("sh", "-c", forget, m.address(), "eth0"))
		}
		if other != m && m.containerd != nil {
			run(t, m.containerd.Command("sh", "-c", forget, other.address(), "eth0"))
		}
	}
}
