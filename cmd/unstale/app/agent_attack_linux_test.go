package app

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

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

// attackConfig is a format string. Its arguments are the gossip IP, the key file, the peers, the state directory, the
// API group of Widgets and the namespace of Leases.
const attackConfig = configHeader + `mode: Enforce
gracePeriod: 1s
sweepInterval: 2s
maxStale: 100%%
report: {name: ""}
gossip: {bindAddress: %s, keyFile: %s, peers: [%s]}
http: {debugAddress: "", metricsAddress: ""}
kernel: {stateDir: %s, conntrack: {enabled: false}}
entries:
- {name: widgets, trusted: true, resource: {group: %s, version: v1, resource: widgets}, paths: [{path: status.nodes}]}
objects:
- {name: leases, trusted: true, namespace: %s, resource: {group: coordination.k8s.io, version: v1, resource: leases}, nodeName: {name: {}}}
`

// TestAgentsUnderAttack verifies that five agents keep sweeping within the chart's memory limit under simultaneous
// attacks: a flood of the gossip port, an oversized resource, and malicious pods and Leases. SECURITY.md lists the
// tests for the individual attacks.
func TestAgentsUnderAttack(t *testing.T) {
	server := apiserver.Shared(t)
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

	nodes := make([]string, 5)
	for i := range nodes {
		nodes[i] = apiserver.Unique("node")
	}
	server.CreateNodes(t, nodes...)
	applyWidget("small", nodes[0]+": 1")
	agents, peers := startAttackedAgents(t, server, nodes, crd.Group, namespace)

	// Flood the gossip port of every agent until the test ends.
	ctx, cancel := context.WithCancel(t.Context())
	var attackers sync.WaitGroup
	defer attackers.Wait()
	defer cancel()
	for _, peer := range peers {
		attackers.Go(func() { floodGossipPort(ctx, peer) })
	}

	// Create pods with a huge list of IPs and a termination grace period of one year.
	for i := range 20 {
		server.Apply(t, namespace, fmt.Sprintf(`apiVersion: v1
kind: Pod
metadata: {name: pod-%d, annotations: {cni.projectcalico.org/podIP: %q}}
spec: {nodeName: %s, terminationGracePeriodSeconds: 31536000, containers: [{name: c, image: none}]}
`, i, strings.Repeat("1::,", 60_000), nodes[0]))
	}

	// Create Leases whose owner's name attempts a path traversal.
	for i := range 10 {
		applyLease(fmt.Sprintf("name: gone-%d, ownerReferences: [{apiVersion: v1, kind: Pod, name: ../secrets/x, uid: u}]", i))
	}

	// The oversized resource is created last, because sweeping it slows down the API server.
	var entries strings.Builder
	for i := range oversizedEntryCount {
		fmt.Fprintf(&entries, "n%d: 1, ", i)
	}
	applyWidget("huge", entries.String())
	defer server.Delete(t, crd.GVR(), namespace, "huge") // later tests scan the shared server

	// During the attacks, the agents must still remove new stale state, twice in a row.
	for round := range 2 {
		deletedNode := fmt.Sprintf("gone-%d", round)
		server.PatchStatus(t, crd.GVR(), namespace, "small", fmt.Sprintf(`{"status": {"nodes": {%q: 1}}}`, deletedNode))
		applyLease("name: lease-" + deletedNode)
		apiserver.Eventually(t, "the stale entry and Lease are removed", func() error {
			widget := server.Get(t, crd.GVR(), namespace, "small")
			if status := fmt.Sprint(widget.Object["status"]); strings.Contains(status, deletedNode) {
				return fmt.Errorf("got status %s", status)
			}
			if server.Exists(t, leases, namespace, "lease-"+deletedNode) {
				return errors.New("the Lease still exists")
			}
			return nil
		})
	}

	expectPeakRSSWithinLimit(t, agents)
}

// startAttackedAgents starts an agent with attackConfig for each node. It returns the agents by node name, and their
// gossip addresses. If the test fails, their logs are printed.
func startAttackedAgents(
	t *testing.T, server *apiserver.Server, nodes []string, widgetGroup, namespace string,
) (agents map[string]*runningAgent, peers []string) {
	t.Helper()
	var ips []string
	for range nodes {
		ip := apiserver.LoopbackIP()
		ips = append(ips, ip)
		peers = append(peers, ip+":7947") // the default gossip port
	}
	keyFile := writeFile(t, gossip.GenerateKey()+"\n")

	agents = map[string]*runningAgent{}
	for i, node := range nodes {
		config := fmt.Sprintf(attackConfig, ips[i], keyFile, strings.Join(peers, ", "), t.TempDir(), widgetGroup, namespace)
		cmd := newCommand(t, "agent", "--config", writeFile(t, config), "--node", node, "--kubeconfig", server.Kubeconfig)
		// In a container, the agent sets GOMEMLIMIT to 90% of the memory limit.
		cmd.Env = append(cmd.Env, fmt.Sprintf("GOMEMLIMIT=%d", chartMemoryLimit/10*9))
		agent := startAgent(t, cmd)
		agents[node] = agent
		t.Cleanup(func() {
			if t.Failed() {
				t.Logf("log of %s:\n%.5000s", node, agent.log.String())
			}
		})
	}
	return agents, peers
}

// expectPeakRSSWithinLimit checks that every agent is still running, and has never exceeded the chart's memory limit.
func expectPeakRSSWithinLimit(t *testing.T, agents map[string]*runningAgent) {
	t.Helper()
	for node, agent := range agents {
		peak, err := readPeakRSS(agent.cmd.Process.Pid)
		if err != nil {
			t.Errorf("agent of %s: %v", node, err)
			continue
		}
		t.Logf("agent of %s: peak RSS %d MiB", node, peak>>20)
		if peak > chartMemoryLimit {
			t.Errorf("agent of %s: got peak RSS %d MiB, want at most %d MiB", node, peak>>20, chartMemoryLimit>>20)
		}
	}
}

// readPeakRSS returns the peak resident set size of a process in bytes. It fails if the process has exited.
func readPeakRSS(pid int) (int, error) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0, err
	}
	match := regexp.MustCompile(`VmHWM:\s+(\d+) kB`).FindSubmatch(status)
	if match == nil {
		return 0, errors.New("the process has exited")
	}
	kiB, err := strconv.Atoi(string(match[1]))
	return kiB << 10, err
}

// floodGossipPort opens a TCP connection every 10 ms until ctx is done, and keeps the last 1,000 open. On some of them
// it announces a 4 MiB message and sends only the beginning.
func floodGossipPort(ctx context.Context, address string) {
	const (
		maxOpenConns   = 1000
		announcedBytes = 4 << 20
		sentBytes      = 256 << 10
	)
	// Use a source IP that no agent has.
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(apiserver.LoopbackIP())}}
	var conns []net.Conn
	defer func() {
		for _, conn := range conns {
			conn.Close()
		}
	}()

	ticker := time.NewTicker(10 * time.Millisecond)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}

		conn, err := dialer.DialContext(ctx, "tcp", address)
		if err != nil {
			continue
		}
		// Until maxOpenConns is reached, every other connection stays silent. After that, all of them send data.
		if len(conns)%2 == 0 {
			_, _ = conn.Write(binary.BigEndian.AppendUint32(nil, announcedBytes))
			_, _ = conn.Write(make([]byte, sentBytes))
		}
		conns = append(conns, conn)
		if len(conns) > maxOpenConns {
			conns[0].Close()
			conns = conns[1:]
		}
	}
}
