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

// machine runs containerd and a kubelet in a network namespace that is attached to the cluster's bridge.
type machine struct {
	*cluster
	number   int
	starts   int  // number of boots with an empty disk
	isolated bool // from its peers or from the API server
	// kubeletSince and agentSince are when the kubelet and the agent were last restarted. Older status was written by
	// a previous process.
	kubeletSince, agentSince time.Time

	containerd *node.Containerd // nil while the machine is off
	kubelet    *node.Kubelet    // nil while the kubelet is stopped
}

func (m *machine) name() string { return fmt.Sprintf("node-%d", m.number) }

// ip returns the machine's IP, which is in the same subnet as controlPlaneIP. The offset of 10 avoids a collision with
// controlPlaneIP.
func (m *machine) ip() string { return fmt.Sprintf("172.31.0.%d", 10+m.number) }

func (m *machine) isPoweredOn() bool { return m.containerd != nil }

// podCIDR returns the IPv4 subnet of the machine's pods.
func (m *machine) podCIDR() string { return fmt.Sprintf("10.88.%d.0/24", m.number) }

// diskDir returns the directory that holds the machine's files. Each call of start creates a new one.
func (m *machine) diskDir() string {
	return filepath.Join(os.TempDir(), fmt.Sprintf("%s.%d", m.name(), m.starts))
}

// blackholeMAC belongs to no interface. A neighbor entry with this address silently drops traffic, like a failed
// network.
const blackholeMAC = "02:00:00:00:00:ff"

// apiNow returns the current time at the precision of API timestamps.
func apiNow() time.Time { return time.Now().Truncate(time.Second) }

// isAtOrAfter reports whether timestamp is an RFC 3339 string that is not before reference.
func isAtOrAfter(timestamp any, reference time.Time) bool {
	s, _ := timestamp.(string)
	at, err := time.Parse(time.RFC3339, s)
	return err == nil && !at.Before(reference)
}

// runCommand returns the combined output of cmd. It fails the test on error.
func runCommand(t testing.TB, cmd *exec.Cmd) string {
	t.Helper()
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", strings.Join(cmd.Args, " "), err, out)
	}
	return string(out)
}

// start boots the machine with an empty disk: it starts containerd, connects it to the cluster, loads the agent's image,
// and starts the kubelet.
func (m *machine) start(t testing.TB) {
	t.Helper()
	m.starts++ // gives this boot a new diskDir
	m.agentSince = apiNow()
	logStep("Starting %s: containerd and a kubelet", m.name())
	if err := os.Mkdir(m.diskDir(), 0o755); err != nil {
		t.Fatal(err)
	}

	podNetwork := node.Options{IPv4: m.podCIDR(), IPv6: fmt.Sprintf("fd00:88:%d::/64", m.number)}
	containerd, err := node.StartContainerd(m.diskDir(), podNetwork)
	if err != nil {
		t.Fatal(err)
	}
	m.containerd = containerd

	m.configureHost(t)
	m.loadAgentImage(t)
	m.startKubelet(t)
}

// configureHost attaches the machine to the cluster's bridge, routes the pod CIDRs, and mounts its BPF file system.
func (m *machine) configureHost(t testing.TB) {
	t.Helper()
	// Create a veth pair. One end becomes the machine's eth0, and the other end joins the control plane's bridge
	// "nodes". Each boot uses a new name, which avoids a collision with the previous boot's pair.
	veth := fmt.Sprintf("node%d-%s", m.number, m.containerd.PID())
	runCommand(t, exec.Command("ip", "link", "add", veth, "type", "veth", "peer", "name", "eth0", "netns", m.containerd.PID()))
	runCommand(t, exec.Command("ip", "link", "set", veth, "master", "nodes", "up"))
	runCommand(t, exec.Command("ip", "route", "replace", m.podCIDR(), "via", m.ip()))

	// Inside the machine, configure eth0 and mount the BPF file system. The mount must be shared, because the agent's
	// pod uses HostToContainer propagation.
	machineScript := fmt.Sprintf(`ip link set lo up
ip address add %s/24 dev eth0
ip link set eth0 up
ip route add default via %s
mount -t bpf bpf /sys/fs/bpf
mount --make-shared /sys/fs/bpf`, m.ip(), controlPlaneIP)
	for _, other := range m.machines {
		if other != m {
			machineScript += fmt.Sprintf("\nip route add %s via %s", other.podCIDR(), other.ip())
		}
	}
	runCommand(t, m.containerd.Command("sh", "-ec", machineScript))
}

// loadAgentImage imports the image under test. It also tags it as "next", so that tests can roll out an upgrade.
func (m *machine) loadAgentImage(t testing.TB) {
	t.Helper()
	if err := m.containerd.ImportImage(os.Getenv("UNSTALE_IMAGE")); err != nil {
		t.Fatal(err)
	}
	runCommand(t, m.containerd.Ctr("images", "tag", "ghcr.io/unstale/unstale:dev", "ghcr.io/unstale/unstale:next"))
}

// startKubelet starts the kubelet unless it is running.
func (m *machine) startKubelet(t testing.TB) {
	t.Helper()
	if m.kubelet != nil {
		return
	}
	m.kubeletSince = apiNow()
	binary, err := exec.LookPath("kubelet")
	if err != nil {
		t.Fatal(err)
	}
	dir := filepath.Join(m.diskDir(), "kubelet")
	m.kubelet, err = m.containerd.StartKubelet(binary, m.kubeconfig, dir, m.name(), m.ip())
	if err != nil {
		t.Fatal(err)
	}
}

// stopKubelet stops the kubelet. Its pods keep running.
func (m *machine) stopKubelet(t testing.TB) {
	t.Helper()
	logStep("Stopping the kubelet of %s", m.name())
	if err := m.kubelet.Stop(); err != nil {
		t.Fatal(err)
	}
	m.kubelet = nil
}

// powerOff stops the machine's simulated writer, and kills the kubelet, containerd and all pods at once.
func (m *machine) powerOff(t testing.TB) {
	t.Helper()
	logStep("Powering off %s", m.name())
	m.writers.stop(m)
	if err := m.containerd.Close(); err != nil {
		t.Fatal(err)
	}
	m.containerd, m.kubelet = nil, nil
}

// reboot kills the kubelet, containerd and all pods at once, and boots the machine again with the same disk.
func (m *machine) reboot(t testing.TB) {
	t.Helper()
	logStep("Rebooting %s", m.name())
	m.agentSince, m.kubelet = apiNow(), nil
	if err := m.containerd.Reboot(); err != nil {
		t.Fatal(err)
	}
	m.configureHost(t)
	m.startKubelet(t)
}

// waitForReady waits until the machine's Node is Ready. It ignores a condition that a previous kubelet process reported.
func (m *machine) waitForReady(t testing.TB) {
	t.Helper()
	waitFor(t, "Node "+m.name()+" to be Ready", func() error {
		if !m.Exists(t, apiserver.Nodes, "", m.name()) {
			return errors.New("the Node does not exist")
		}
		ready := findCondition(m.Get(t, apiserver.Nodes, "", m.name()), "Ready")
		if ready["status"] != "True" || !isAtOrAfter(ready["lastHeartbeatTime"], m.kubeletSince) {
			return fmt.Errorf("the Ready condition is %v", ready)
		}
		return nil
	})
}

// waitForUnknown waits until the Ready condition of the machine's Node is Unknown, which means that the control plane no
// longer receives the kubelet's heartbeats.
func (m *machine) waitForUnknown(t testing.TB) {
	t.Helper()
	waitFor(t, "Node "+m.name()+" to be Unknown", func() error {
		ready := findCondition(m.Get(t, apiserver.Nodes, "", m.name()), "Ready")
		if ready["status"] != "Unknown" {
			return fmt.Errorf("the Ready condition is %v", ready)
		}
		return nil
	})
}

// isolateFromPeers drops all traffic between this machine and the other machines.
func (m *machine) isolateFromPeers(t testing.TB) {
	t.Helper()
	logStep("Isolating %s from the other nodes", m.name())
	m.isolated = true
	for _, other := range m.machines {
		if other != m && other.isPoweredOn() {
			m.dropTrafficTo(t, other)
			other.dropTrafficTo(t, m)
		}
	}
}

// dropTrafficTo drops the packets that this machine sends to peer, by resolving the peer's IP to blackholeMAC.
func (m *machine) dropTrafficTo(t testing.TB, peer *machine) {
	t.Helper()
	cmd := m.containerd.Command("ip", "neighbor", "replace", peer.ip(), "lladdr", blackholeMAC, "dev", "eth0", "nud", "permanent")
	runCommand(t, cmd)
}

// isolateFromAPIServer drops all traffic from the control plane to this machine, by resolving the machine's IP to
// blackholeMAC on the bridge "nodes".
func (m *machine) isolateFromAPIServer(t testing.TB) {
	t.Helper()
	logStep("Isolating %s from the API server", m.name())
	m.isolated = true
	runCommand(t, exec.Command("ip", "neighbor", "replace", m.ip(), "lladdr", blackholeMAC, "dev", "nodes", "nud", "permanent"))
}

// reconnect reverts isolateFromPeers and isolateFromAPIServer. Those functions drop traffic by adding permanent
// neighbor (ARP) entries that point to blackholeMAC. reconnect deletes the entries.
func (m *machine) reconnect(t testing.TB) {
	t.Helper()
	if !m.isolated {
		return
	}
	logStep("Reconnecting %s", m.name())
	m.isolated = false

	// This script deletes the permanent neighbor entry for the IP $0 on the interface $1, if there is one.
	const deleteNeighbor = `ip neighbor show to "$0" nud permanent | grep -q . || exit 0; ip neighbor del "$0" dev "$1"`

	// Restore the traffic from the control plane, whose interface is the bridge "nodes". Then restore both directions for
	// each peer.
	runCommand(t, exec.Command("sh", "-c", deleteNeighbor, m.ip(), "nodes"))
	for _, other := range m.machines {
		if other == m {
			continue
		}
		if other.isPoweredOn() {
			runCommand(t, other.containerd.Command("sh", "-c", deleteNeighbor, m.ip(), "eth0"))
		}
		if m.isPoweredOn() {
			runCommand(t, m.containerd.Command("sh", "-c", deleteNeighbor, other.ip(), "eth0"))
		}
	}
}
