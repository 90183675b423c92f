package app

import (
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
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

// chartMemory is the limit of resources in the chart's values.yaml.
const chartMemory = 256 << 20

// entries is more than an agent keeps in memory. A resource can have 75,000, for which the API server takes minutes.
const entries = 20_100

// Five agents with the memory that the chart gives them go on cleaning, and none ends, while others do their worst: who
// reaches the gossip port floods it, who writes cleaned resources fills them, who makes pods and objects puts into them
// what nobody expects. SECURITY.md has a test for each alone.
func TestAgentsUnderAttack(t *testing.T) {
	server := apiserver.Shared(t)
	leases := schema.GroupVersionResource{Group: "coordination.k8s.io", Version: "v1", Resource: "leases"}
	crd := apiserver.CRD{Group: apiserver.Unique("attacks") + ".example.com"}
	server.Install(t, crd.YAML())
	namespace := server.Namespace(t)
	widget := func(name, status string) {
		server.Apply(t, namespace, fmt.Sprintf("apiVersion: %s/v1\nkind: Widget\nmetadata: {name: %s}\nstatus: {nodes: {%s}}\n",
			crd.Group, name, status))
	}
	var nodes, ips, peers []string
	for range 5 {
		nodes, ips = append(nodes, apiserver.Unique("node")), append(ips, apiserver.LoopbackIP())
		peers = append(peers, ips[len(ips)-1]+":7947")
	}
	server.CreateNodes(t, nodes...)
	widget("small", nodes[0]+": 1")
	key := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(key, []byte(gossip.GenerateKey()+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	var agents []*exec.Cmd
	for i, node := range nodes {
		config := writeFile(t, fmt.Sprintf(`apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
mode: Enforce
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
`, ips[i], key, strings.Join(peers, ", "), t.TempDir(), crd.Group, namespace))
		agent := newCommand(t, "agent", "--config", config, "--node", node, "--kubeconfig", server.Kubeconfig)
		agent.Env = append(agent.Env, fmt.Sprintf("GOMEMLIMIT=%d", chartMemory/10*9)) // as a container's limit has it
		log := &logWatcher{}
		agent.Stderr = log
		applied := log.line("configuration applied")
		if err := agent.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			if t.Failed() {
				t.Logf("%s said\n%.5000s", node, log)
			}
		})
		select {
		case <-applied:
		case <-time.After(time.Minute):
			t.Fatalf("the agent of %s does not work", node)
		}
		agents = append(agents, agent)
	}

	ctx, stop := context.WithCancel(t.Context())
	var attackers sync.WaitGroup
	defer attackers.Wait()
	defer stop()
	for _, peer := range peers {
		attackers.Go(func() { flood(ctx, peer) })
	}
	for i := range 20 {
		server.Apply(t, namespace, fmt.Sprintf(`apiVersion: v1
kind: Pod
metadata: {name: pod-%d, annotations: {cni.projectcalico.org/podIP: %q}}
spec: {nodeName: %s, terminationGracePeriodSeconds: 31536000, containers: [{name: c, image: none}]}
`, i, strings.Repeat("1::,", 60_000), nodes[0]))
	}
	for i := range 10 {
		server.Apply(t, namespace, fmt.Sprintf("apiVersion: coordination.k8s.io/v1\nkind: Lease\nmetadata: {name: gone-%d, "+
			"ownerReferences: [{apiVersion: v1, kind: Pod, name: ../secrets/x, uid: u}]}\n", i))
	}
	// This comes last, because sweeping it slows down the API server.
	var keys strings.Builder
	for i := range entries {
		fmt.Fprintf(&keys, "n%d: 1, ", i)
	}
	widget("huge", keys.String())
	defer server.Delete(t, crd.GVR(), namespace, "huge") // later tests scan the shared server

	for round := range 2 {
		gone := fmt.Sprintf("gone-%d", round)
		server.PatchStatus(t, crd.GVR(), namespace, "small", fmt.Sprintf(`{"status":{"nodes":{%q:1}}}`, gone))
		server.Apply(t, namespace, fmt.Sprintf("apiVersion: coordination.k8s.io/v1\nkind: Lease\nmetadata: {name: lease-%s}\n",
			gone))
		apiserver.Eventually(t, "what the node left is gone", func() error {
			if text := fmt.Sprint(server.Get(t, crd.GVR(), namespace, "small").Object["status"]); strings.Contains(text, gone) {
				return fmt.Errorf("the status is %s", text)
			}
			if server.Exists(t, leases, namespace, "lease-"+gone) {
				return fmt.Errorf("the Lease is there")
			}
			return nil
		})
	}
	for i, agent := range agents {
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", agent.Process.Pid))
		most := regexp.MustCompile(`VmHWM:\s+(\d+) kB`).FindSubmatch(status)
		if err != nil || most == nil {
			t.Errorf("the agent of %s has ended: %v", nodes[i], err)
			continue
		}
		kB, _ := strconv.Atoi(string(most[1]))
		t.Logf("%s took up to %d MB", nodes[i], kB>>10)
		if kB<<10 > chartMemory {
			t.Errorf("the agent of %s took %d MB", nodes[i], kB>>10)
		}
	}
}

// flood opens streams to a gossip port until ctx ends, and begins long messages in some.
func flood(ctx context.Context, address string) {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(apiserver.LoopbackIP())}} // not that of the agents
	var open []net.Conn
	defer func() {
		for _, conn := range open {
			conn.Close()
		}
	}()
	for pause := time.NewTicker(10 * time.Millisecond); ; {
		select {
		case <-ctx.Done():
			return
		case <-pause.C:
		}
		conn, err := dialer.DialContext(ctx, "tcp", address)
		if err != nil {
			continue
		}
		if len(open)%2 == 0 {
			_, _ = conn.Write(binary.BigEndian.AppendUint32(nil, 4<<20))
			_, _ = conn.Write(make([]byte, 256<<10))
		}
		if open = append(open, conn); len(open) > 1000 {
			open[0].Close()
			open = open[1:]
		}
	}
}
