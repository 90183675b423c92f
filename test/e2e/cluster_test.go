//go:build linux && e2e

package e2e

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	controlPlaneIP = "172.31.0.1" // IP of the control plane on the nodes' bridge
	apiServerIP    = "10.96.0.1"  // ClusterIP of the kubernetes Service
)

// cluster is a control plane with three machines. All tests share one cluster; see useCluster.
type cluster struct {
	*apiserver.Server
	kubeconfig string // path of the kubeconfig for nodes and control plane components
	machines   []*machine
	writers    *writers
	values     string // path of the Helm values file
	installed  bool   // the release matches the values file
}

var shared struct {
	sync.Mutex
	*cluster
	started bool
}

// useCluster gives the test exclusive use of the shared cluster, reset to three Ready nodes with an agent on each. When
// the test ends, it verifies that no state of a live node was removed.
func useCluster(t *testing.T) *cluster {
	t.Helper()
	shared.Lock()
	t.Cleanup(shared.Unlock)
	if !shared.started {
		shared.started = true
		shared.cluster = newCluster(t)
	}
	c := shared.cluster
	if c == nil {
		t.Fatal("the cluster failed to start; see the first test")
	}
	t.Cleanup(func() {
		if t.Failed() {
			c.dumpState()
		}
	})
	t.Cleanup(func() { c.writers.verify(t) })
	c.reset(t)
	return c
}

var startTime = time.Now()

// logStep prints a progress message with the time since the tests started.
func logStep(format string, args ...any) {
	elapsed := time.Since(startTime)
	fmt.Printf("%3d:%02d  %s\n", int(elapsed.Minutes()), int(elapsed.Seconds())%60, fmt.Sprintf(format, args...))
}

// waitTimeout is the limit for waitFor. It is generous, because only a failing test reaches it.
const waitTimeout = 8 * time.Minute

// waitFor polls check until it returns nil, and logs how long that took. It fails the test after waitTimeout.
func waitFor(t testing.TB, description string, check func() error) {
	t.Helper()
	start := time.Now()
	deadline := time.After(waitTimeout)
	ticker := time.NewTicker(250 * time.Millisecond)
	defer ticker.Stop()
	for {
		err := check()
		if err == nil {
			logStep("  ✓ waited for %s (%.0f s)", description, time.Since(start).Seconds())
			return
		}
		select {
		case <-ticker.C:
		case <-deadline:
			t.Fatalf("timed out after %s waiting for %s: %v", waitTimeout, description, err)
		}
	}
}

// newCluster creates the node network and starts the control plane. The machines are started by reset.
func newCluster(t *testing.T) *cluster {
	t.Helper()
	logStep("Starting a control plane: etcd, kube-apiserver, kube-controller-manager, kube-scheduler")
	for _, command := range []string{
		"ip link set lo up", "ip link add nodes type bridge", "ip address add " + controlPlaneIP + "/24 dev nodes",
		"ip address add " + apiServerIP + "/32 dev nodes",
		"ip link set nodes up",
	} {
		if out, err := exec.Command("sh", "-c", command).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", command, err, out)
		}
	}
	server, err := apiserver.Launch("--kubelet-preferred-address-types=InternalIP") // node names do not resolve
	if err != nil {
		t.Fatal(err)
	}
	c := &cluster{Server: server, kubeconfig: filepath.Join(os.TempDir(), "kubeconfig")}
	address := strings.TrimPrefix(server.Config().Host, "https://")
	forwardTCP(t, apiServerIP+":443", address)
	text, err := os.ReadFile(server.Kubeconfig)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(c.kubeconfig, []byte(strings.ReplaceAll(string(text), address, apiServerIP+":443")),
		0o600); err != nil {
		t.Fatal(err)
	}
	data := filepath.Join(filepath.Dir(server.Kubeconfig), "data")
	startProcess(t, "kube-controller-manager", "--kubeconfig="+c.kubeconfig, "--leader-elect=false", "--secure-port=0",
		"--service-account-private-key-file="+filepath.Join(data, "service-account.key"), "--root-ca-file="+
			filepath.Join(data, "certs/apiserver.crt"),
		"--node-monitor-grace-period=30s") // the default is 50 s
	startProcess(t, "kube-scheduler", "--kubeconfig="+c.kubeconfig, "--leader-elect=false", "--secure-port=0")

	c.writers = newWriters(t, c)
	for i := range 3 {
		c.machines = append(c.machines, &machine{cluster: c, number: i + 1})
	}
	return c
}

// startProcess starts a binary in the background and logs its output to a file. It is killed with the tests' PID
// namespace.
func startProcess(t testing.TB, name string, args ...string) {
	t.Helper()
	log, err := os.Create(filepath.Join(os.TempDir(), name+".log"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	cmd := exec.Command(name, args...)
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
}

// forwardTCP proxies connections from one address to another. It replaces kube-proxy for the kubernetes Service.
func forwardTCP(t testing.TB, from, to string) {
	t.Helper()
	listener, err := net.Listen("tcp", from)
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			go func() {
				defer client.Close()
				server, err := net.Dial("tcp", to)
				if err != nil {
					return // the API server is down
				}
				defer server.Close()
				go func() {
					_, _ = io.Copy(server, client) // closing either side closes the other
					server.Close()
				}()
				_, _ = io.Copy(client, server)
			}()
		}
	}()
}

// reset reverts the failures that earlier tests injected, and waits until all nodes and agents are ready.
func (c *cluster) reset(t testing.TB) {
	t.Helper()
	for _, m := range c.machines {
		m.reconnect(t)
		if m.containerd == nil {
			m.start(t)
		}
		m.startKubelet(t)
	}
	for _, m := range c.machines {
		m.waitForReady(t)
		c.writers.start(t, m)
	}
	c.install(t)
	c.waitForAgents(t)
	c.waitForReadyReport(t)
}

// kubectl logs and runs a kubectl command, and returns its output. It fails the test on error.
func (c *cluster) kubectl(t testing.TB, args ...string) string {
	t.Helper()
	logStep("$ kubectl %s", strings.Join(args, " "))
	out, err := exec.Command("kubectl", append([]string{"--kubeconfig", c.Kubeconfig}, args...)...).CombinedOutput()
	if err != nil {
		t.Fatalf("kubectl %s: %v: %s", strings.Join(args, " "), err, out)
	}
	return string(out)
}

// dumpState prints the nodes, pods, SweepReport, Events and agent logs, to help debug a failed test.
func (c *cluster) dumpState() {
	for _, args := range [][]string{
		{"get", "nodes,pods", "-A", "-o", "wide"},
		{"get", "sweepreport", "unstale", "-o", "yaml"},
		{"get", "events", "-A", "--sort-by=.lastTimestamp"},
		{"logs", "-n", "unstale", "-l", "app.kubernetes.io/name=unstale", "--tail=60", "--prefix"},
	} {
		// Errors appear in the output.
		out, _ := exec.Command("kubectl", append([]string{"--kubeconfig", c.Kubeconfig}, args...)...).CombinedOutput()
		lines := strings.Split(string(out), "\n")
		fmt.Printf("\n$ kubectl %s\n%s\n", strings.Join(args, " "), strings.Join(lines[max(0, len(lines)-250):], "\n"))
	}
}

// findCondition returns the status condition of the given type, or nil.
func findCondition(obj *unstructured.Unstructured, conditionType string) map[string]any {
	conditions, _, _ := unstructured.NestedSlice(obj.Object, "status", "conditions")
	for _, c := range conditions {
		if c := c.(map[string]any); c["type"] == conditionType {
			return c
		}
	}
	return nil
}
