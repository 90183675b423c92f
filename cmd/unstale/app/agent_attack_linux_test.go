//go:build kernel

package app

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"syscall"
	"testing"

	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	// chartMemoryLimit is resources.limits.memory in the chart's values.yaml, in bytes.
	chartMemoryLimit = 256 << 20
	// oversizedEntryCount exceeds the number of entries that an agent keeps in memory. A resource can hold 75,000, but the
	// API server takes minutes to write that many.
	oversizedEntryCount = 20_100
)

// attackConfig is a format string. Its arguments are the gossip IP, the key file, the state directory, the API group
// of Widgets and the namespace of Leases.
const attackConfig = configHeader + `enforce: ["*"]
gracePeriod: 1s
sweepInterval: 2s
maxStale: 100%%
report: {name: ""}
gossip: {bindAddress: %s, keyFile: %s}
http: {debugAddress: "", metricsAddress: ""}
kernel: {stateDir: %s, conntrack: {enabled: false}}
entries:
- {name: widgets, trusted: true, resource: {group: %s, version: v1, resource: widgets}, paths: [{path: status.nodes}]}
objects:
- {name: leases, trusted: true, namespace: %s, resource: {group: coordination.k8s.io, version: v1, resource: leases}, nodeName: {name: {}}}
`

// TestAgentUnderAttack verifies that an agent keeps sweeping within the chart's memory limit under simultaneous
// attacks: a flood of the gossip port, an oversized resource, and malicious pods and Leases. SECURITY.md lists the
// tests for the individual attacks. Like the kernel tests, this stress test is left out of make test.
func TestAgentUnderAttack(t *testing.T) {
	server := emptyServer(t) // the scans of other tests would read the oversized resource
	leases := schema.GroupVersionResource{Group: "coordination.k8s.io", Version: "v1", Resource: "leases"}
	crd := apiserver.CRD{Group: apiserver.Unique("attacks") + ".example.com"}
	server.Install(t, crd.YAML())
	namespace := server.Namespace(t)
	applyWidget := func(name, entries string) {
		server.Apply(t, namespace,
			fmt.Sprintf("{apiVersion: %s/v1, kind: Widget, metadata: {name: %s}, status: {nodes: {%s}}}", crd.Group, name, entries))
	}
	applyLease := func(metadata string) {
		server.Apply(t, namespace, "{apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {"+metadata+"}}")
	}

	// A single agent owns every resource, so it bears all attacks.
	node, ip := apiserver.Unique("node"), apiserver.LoopbackIP()
	server.CreateNodes(t, node)
	applyWidget("small", node+": 1")
	config := fmt.Sprintf(attackConfig, ip, writeFile(t, gossip.GenerateKey()+"\n"), t.TempDir(), crd.Group, namespace)
	cmd := newCommand(t, "agent", "--config", writeFile(t, config), "--node", node, "--kubeconfig", server.Kubeconfig)
	// In a container, the agent sets GOMEMLIMIT to 90% of the memory limit.
	cmd.Env = append(cmd.Env, "GOGC=100", fmt.Sprintf("GOMEMLIMIT=%d", chartMemoryLimit/10*9))
	process := startAgent(t, cmd)
	t.Cleanup(func() { process.wait() })

	// Create pods with a huge list of IPs and a termination grace period of one year.
	for i := range 20 {
		server.Apply(t, namespace, fmt.Sprintf(`apiVersion: v1
kind: Pod
metadata: {name: pod-%d, annotations: {cni.projectcalico.org/podIP: %q}}
spec: {nodeName: %s, terminationGracePeriodSeconds: 31536000, containers: [{name: c, image: none}]}
`, i, strings.Repeat("1::,", 60_000), node))
	}

	// Create Leases whose owner's name attempts a path traversal.
	for i := range 10 {
		applyLease(fmt.Sprintf("name: gone-%d, ownerReferences: [{apiVersion: v1, kind: Pod, name: ../secrets/x, uid: u}]", i))
	}

	entries := map[string]any{}
	for i := range oversizedEntryCount {
		entries[fmt.Sprint("n", i)] = 1
	}
	// An object that is created without fields gets no managedFields, which would be slow to compute for so many keys.
	server.Apply(t, namespace, fmt.Sprintf("{apiVersion: %s/v1, kind: Widget, metadata: {name: huge}}", crd.Group))
	server.SetStatus(t, crd.GVR(), namespace, "huge", map[string]any{"nodes": entries})

	// During the attacks, the agent must still remove new stale state, twice in a row.
	for round := range 2 {
		deletedNode := fmt.Sprint("stale-", round)
		server.PatchStatus(t, crd.GVR(), namespace, "small", fmt.Sprintf(`{"status": {"nodes": {%q: 1}}}`, deletedNode))
		applyLease("name: " + deletedNode)
		floodGossipPort(t, net.JoinHostPort(ip, gossipPort))
		apiserver.Eventually(t, "the stale entry and Lease are removed", func() error {
			if keys := statusKeys(server.Get(t, crd.GVR(), namespace, "small")); !slices.Equal(keys, []string{node}) {
				return fmt.Errorf("got keys %v", keys)
			}
			if server.Exists(t, leases, namespace, deletedNode) {
				return errors.New("the Lease still exists")
			}
			return nil
		})
	}

	if peak := peakMemory(t, cmd.Process.Pid); peak > chartMemoryLimit && !isRaceBuild() {
		t.Errorf("got a peak RSS of %d MiB, want at most %d MiB", peak>>20, chartMemoryLimit>>20)
	}
}

// floodGossipPort opens 500 TCP connections, and keeps them open until the test ends. On every other one, it announces
// a 4 MiB message and sends only the beginning.
func floodGossipPort(t *testing.T, address string) {
	t.Helper()
	partialMessage := binary.BigEndian.AppendUint32(nil, 4<<20)
	partialMessage = append(partialMessage, make([]byte, 256<<10)...)
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(apiserver.LoopbackIP())}} // not the agent's IP
	for i := range 500 {
		conn, err := dialer.Dial("tcp", address)
		if errors.Is(err, syscall.ECONNRESET) {
			continue // the agent has already evicted the connection
		}
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		if i%2 == 0 {
			_, _ = conn.Write(partialMessage)
		}
	}
}
