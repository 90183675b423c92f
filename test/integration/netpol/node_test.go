//go:build linux && kernel

package netpol

import (
	"bytes"
	"context"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"

	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// nodeCount gives each node a distinct pod CIDR. The tests share an API server, and the agent keeps the entries of an
// IP that a pod on another node holds.
var nodeCount atomic.Uint32

// node is a Node and its network namespace. Its methods simulate the kubelet, and must be called from the test's
// goroutine.
type node struct {
	t         *testing.T
	api       *apiserver.Server
	name      string
	namespace string // Kubernetes namespace of all pods
	netns     *framework.NetNS
	lastIP    netip.Addr
	lastPort  int
	// onPodChange is called after each pod update or deletion.
	onPodChange func(*pod)
}

// newNode creates a Node with its own pod CIDR, and a network namespace from which the API server is reachable.
func newNode(t *testing.T) *node {
	t.Helper()
	api := apiserver.Shared(t)
	ns, err := framework.NewNetNS()
	must(t, err)
	t.Cleanup(ns.Close)
	must(t, ns.Forward(api.Config().Host))

	// The nth node gets the nth /24 in 10.0.0.0/8.
	id := nodeCount.Add(1)
	podNetwork := netip.AddrFrom4([4]byte{10, byte(id >> 8), byte(id), 0})
	n := &node{
		t:           t,
		api:         api,
		name:        apiserver.Unique("node"),
		namespace:   api.Namespace(t),
		netns:       ns,
		lastIP:      podNetwork,
		lastPort:    10000, // arbitrary; allocatePort counts up from here
		onPodChange: func(*pod) {},
	}
	api.CreateNode(t, n.name, nil)
	patch := fmt.Appendf(nil, `{"spec": {"podCIDR": "%s/24"}}`, podNetwork)
	_, err = api.Dynamic().Resource(apiserver.Nodes).Patch(t.Context(), n.name, types.MergePatchType, patch, metav1.PatchOptions{})
	must(t, err)

	n.enableForwarding()
	return n
}

// enableForwarding makes the node forward established connections, and pass new connections through the empty chain
// POLICY. A rule blocks a packet by jumping to the chain DENY. That chain rejects the packet instead of dropping it, so
// that no test has to wait for a timeout.
func (n *node) enableForwarding() {
	n.t.Helper()
	n.applyRules("filter", ":POLICY -", ":DENY -",
		"-A DENY -p tcp -j REJECT --reject-with tcp-reset",
		"-A DENY -j REJECT",
		"-A FORWARD -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT",
		"-A FORWARD -j POLICY")

	sysctls := map[string]string{
		"ipv4/ip_forward":              "1",
		"ipv6/conf/all/forwarding":     "1",
		"ipv6/conf/default/accept_dad": "0",
		"ipv4/icmp_ratemask":           "0", // Answer every rejected datagram.
		// UDP flows must not expire during a slow test.
		"netfilter/nf_conntrack_udp_timeout":        "3600",
		"netfilter/nf_conntrack_udp_timeout_stream": "3600",
	}
	for name, value := range sysctls {
		must(n.t, n.netns.Do(func() error { return os.WriteFile("/proc/sys/net/"+name, []byte(value), 0) }))
	}
}

// runCommand runs a command in the node's network namespace, and returns its output.
func (n *node) runCommand(stdin []string, name string, args ...string) string {
	n.t.Helper()
	var out bytes.Buffer
	cmd := exec.Command(name, args...)
	cmd.Stdin = strings.NewReader(strings.Join(stdin, "\n") + "\n")
	cmd.Stdout = &out
	cmd.Stderr = &out
	if err := n.netns.Do(cmd.Run); err != nil {
		n.t.Fatalf("%s with input %q: %v\n%s", cmd, stdin, err, &out)
	}
	return out.String()
}

// applyRules atomically applies iptables commands to a table.
func (n *node) applyRules(table string, commands ...string) {
	n.t.Helper()
	input := slices.Concat([]string{"*" + table}, commands, []string{"COMMIT"})
	n.runCommand(input, "iptables-restore", "--wait", "--noflush")
}

// applyIPSets runs ipset commands. Adding an existing member or deleting a missing one is not an error.
func (n *node) applyIPSets(commands ...string) {
	n.t.Helper()
	if len(commands) > 0 {
		n.runCommand(commands, "ipset", "-exist", "restore")
	}
}

func (n *node) hasMember(set string, ip netip.Addr) bool {
	n.t.Helper()
	dump := n.runCommand(nil, "ipset", "save", set)
	return slices.Contains(strings.Fields(dump), ip.String())
}

// waitForMember waits until an ipset contains the IP (want is true) or lacks the IP (want is false). A timeout is not
// fatal, so that the test also reports the effect on traffic.
func (n *node) waitForMember(set string, ip netip.Addr, want bool) {
	n.t.Helper()
	done := func(context.Context) (bool, error) {
		// If the test has already failed, do not spend the timeout on it.
		return n.t.Failed() || n.hasMember(set, ip) == want, nil
	}
	wait.PollUntilContextTimeout(n.t.Context(), 100*time.Millisecond, ioTimeout, true, done)
	n.expectMember(set, ip, want)
}

// expectMember checks whether an ipset contains ip.
func (n *node) expectMember(set string, ip netip.Addr, want bool) {
	n.t.Helper()
	if got := n.hasMember(set, ip); got != want {
		n.t.Errorf("ipset %s contains %s: got %t, want %t", set, ip, got, want)
	}
}

func (n *node) allocateIP() netip.Addr {
	n.lastIP = n.lastIP.Next()
	return n.lastIP
}

// allocatePort returns a source port that matches no existing conntrack entry.
func (n *node) allocatePort() int {
	n.lastPort++
	return n.lastPort
}

// pod is a Pod on a node.
type pod struct {
	onBridge bool // the sandbox is a port of br0, has no host route, and has its IP on lo
	node     *node
	name     string
	uid      types.UID
	app      string // value of the pod's only label, app
	ip       netip.Addr

	phase       string
	statusHasIP bool
	deleted     bool
	// stopSandbox destroys the network namespace and the route to it. It is idempotent.
	stopSandbox func()
	netns       *framework.NetNS
}

// createPod creates a Pending pod without a sandbox.
func (n *node) createPod(app string, ip netip.Addr) *pod {
	n.t.Helper()
	p := &pod{node: n, name: apiserver.Unique(app), app: app, ip: ip}
	p.uid = n.api.CreatePod(n.t, n.namespace, p.name, n.name, map[string]string{"app": app}).GetUID()
	return p
}

// runPod creates a Running pod with a sandbox.
func (n *node) runPod(app string, ip netip.Addr) *pod {
	n.t.Helper()
	p := n.createPod(app, ip)
	p.startSandbox()
	p.setStatus("Running", withIP)
	return p
}

// Arguments of setStatus.
const withIP, withoutIP = true, false

// setStatus sets the pod's phase, sets or clears the IP in its status, and notifies the writer. It does not affect the
// sandbox.
func (p *pod) setStatus(phase string, hasIP bool) {
	n := p.node
	n.t.Helper()
	ips := `"podIP": null, "podIPs": null`
	if hasIP {
		ips = fmt.Sprintf(`"podIP": "%s", "podIPs": [{"ip": "%[1]s"}]`, p.ip)
	}
	n.api.PatchStatus(n.t, apiserver.Pods, n.namespace, p.name, fmt.Sprintf(`{"status": {"phase": %q, %s}}`, phase, ips))
	p.phase = phase
	p.statusHasIP = hasIP
	n.onPodChange(p)
}

// setAppLabel relabels the pod, and notifies the writer.
func (p *pod) setAppLabel(app string) {
	n := p.node
	n.t.Helper()
	patch := fmt.Appendf(nil, `{"metadata": {"labels": {"app": %q}}}`, app)
	pods := n.api.Dynamic().Resource(apiserver.Pods).Namespace(n.namespace)
	_, err := pods.Patch(n.t.Context(), p.name, types.MergePatchType, patch, metav1.PatchOptions{})
	must(n.t, err)
	p.app = app
	n.onPodChange(p)
}

// deletePod simulates a graceful deletion: it stops the sandbox, marks the pod as Succeeded, and deletes it.
func (n *node) deletePod(p *pod) {
	n.t.Helper()
	p.stopSandbox()
	p.setStatus("Succeeded", withIP)
	n.api.Delete(n.t, apiserver.Pods, n.namespace, p.name)
	p.deleted = true
	n.onPodChange(p)
}

// holdsIP reports whether the pod holds its IP according to its status.
func (p *pod) holdsIP() bool { return p.phase == "Running" && p.statusHasIP }
