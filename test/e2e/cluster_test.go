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
	machineCount   = 3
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

// shared holds the cluster that useCluster returns. A test holds the lock until it ends.
var shared struct {
	sync.Mutex
	*cluster      // nil if it failed to start
	started  bool // a test has attempted to start the cluster
}

// useCluster gives the test exclusive use of the shared cluster, reset to three Ready nodes with an agent on each. When
// the test ends, it verifies that no state of a live node was removed.
func useCluster(t *testing.T) *cluster {
	t.Helper()
	shared.Lock()
	t.Cleanup(shared.Unlock)

	// Only the first test tries to start the cluster. If newCluster fails that test, shared.cluster stays nil.
	if !shared.started {
		shared.started = true
		shared.cluster = newCluster(t)
	}
	c := shared.cluster
	if c == nil {
		t.Fatal("the cluster failed to start; see the first test")
	}

	// Cleanups run in reverse order, so the state is also dumped if the verification fails.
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
	minutes := int(elapsed.Minutes())
	seconds := int(elapsed.Seconds()) % 60
	fmt.Printf("%3d:%02d  %s\n", minutes, seconds, fmt.Sprintf(format, args...))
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
	createNodeBridge(t)
	server, err := apiserver.Launch("--kubelet-preferred-address-types=InternalIP") // node names do not resolve
	if err != nil {
		t.Fatal(err)
	}

	c := &cluster{Server: server, kubeconfig: filepath.Join(os.TempDir(), "kubeconfig")}
	c.exposeAPIServer(t)
	c.startControllers(t)
	c.writers = newWriters(t, c)
	for i := range machineCount {
		c.machines = append(c.machines, &machine{cluster: c, number: i + 1})
	}
	return c
}

// createNodeBridge creates the bridge "nodes", which connects the machines to each other and to the control plane.
func createNodeBridge(t testing.TB) {
	t.Helper()
	commands := []string{
		"ip link set lo up",
		// By default, a bridge has the lowest MAC address of its ports. It would then change when a machine starts or stops,
		// and cut the others off from the API server until their ARP entries expire.
		"ip link add nodes address 02:00:00:00:00:01 type bridge",
		"ip address add " + controlPlaneIP + "/24 dev nodes",
		// Most tests run without kube-proxy, so the bridge also has the IP of the kubernetes Service.
		"ip address add " + apiServerIP + "/32 dev nodes",
		"ip link set nodes up",
	}
	for _, command := range commands {
		runCommand(t, exec.Command("sh", "-c", command))
	}
}

// exposeAPIServer makes the API server, which listens on loopback, reachable from the machines at the address of the
// kubernetes Service. It writes a kubeconfig with that address to c.kubeconfig.
func (c *cluster) exposeAPIServer(t testing.TB) {
	t.Helper()
	const serviceAddress = apiServerIP + ":443"
	loopbackAddress := strings.TrimPrefix(c.Config().Host, "https://")
	forwardTCP(t, serviceAddress, loopbackAddress)

	original, err := os.ReadFile(c.Server.Kubeconfig)
	if err != nil {
		t.Fatal(err)
	}
	rewritten := strings.ReplaceAll(string(original), loopbackAddress, serviceAddress)
	if err := os.WriteFile(c.kubeconfig, []byte(rewritten), 0o600); err != nil {
		t.Fatal(err)
	}
}

// startControllers starts kube-controller-manager and kube-scheduler.
func (c *cluster) startControllers(t testing.TB) {
	t.Helper()
	serverDataDir := filepath.Join(filepath.Dir(c.Server.Kubeconfig), "data")
	startProcess(t, "kube-controller-manager",
		"--kubeconfig="+c.kubeconfig,
		"--leader-elect=false",
		"--secure-port=0",
		"--service-account-private-key-file="+filepath.Join(serverDataDir, "service-account.key"),
		"--root-ca-file="+filepath.Join(serverDataDir, "certs/apiserver.crt"),
		"--node-monitor-grace-period=30s", // the default is 50 s
	)
	startProcess(t, "kube-scheduler", "--kubeconfig="+c.kubeconfig, "--leader-elect=false", "--secure-port=0")
}

// startProcess starts a binary in the background, and writes its output to a log file. The process needs no cleanup,
// because it dies with the tests' PID namespace.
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

// forwardTCP listens on the "from" address, and proxies each connection to the "to" address. It replaces kube-proxy for
// the kubernetes Service.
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
			go forwardConn(client, to)
		}
	}()
}

// forwardConn dials the address, and copies data in both directions between the client and the new connection. When
// either connection closes, forwardConn closes the other connection.
func forwardConn(client net.Conn, address string) {
	defer client.Close()
	server, err := net.Dial("tcp", address)
	if err != nil {
		return // the API server is down
	}
	defer server.Close()

	go func() {
		_, _ = io.Copy(server, client)
		server.Close()
	}()
	_, _ = io.Copy(client, server)
}

// reset reverts the failures that earlier tests injected, and waits until all nodes and agents are ready.
func (c *cluster) reset(t testing.TB) {
	t.Helper()
	for _, m := range c.machines {
		m.reconnect(t)
		if !m.isPoweredOn() {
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
	out, err := c.kubectlCommand(args...).CombinedOutput()
	if err != nil {
		t.Fatalf("kubectl %s: %v: %s", strings.Join(args, " "), err, out)
	}
	return string(out)
}

// kubectlCommand returns a command that runs kubectl as the cluster's administrator.
func (c *cluster) kubectlCommand(args ...string) *exec.Cmd {
	globalFlags := []string{"--kubeconfig", c.Kubeconfig}
	return exec.Command("kubectl", append(globalFlags, args...)...)
}

// dumpState prints the nodes, pods, SweepReport, Events and agent logs, to help debug a failed test.
func (c *cluster) dumpState() {
	const maxLines = 250 // per command
	commands := [][]string{
		{"get", "nodes,pods", "-A", "-o", "wide"},
		{"get", "sweepreport", "unstale", "-o", "yaml"},
		{"get", "events", "-A", "--sort-by=.lastTimestamp"},
		{"logs", "-n", "unstale", "-l", "app.kubernetes.io/name=unstale", "--tail=60", "--prefix"},
	}
	for _, args := range commands {
		out, _ := c.kubectlCommand(args...).CombinedOutput() // errors appear in the output
		lines := strings.Split(string(out), "\n")
		tail := lines[max(0, len(lines)-maxLines):]
		fmt.Printf("\n$ kubectl %s\n%s\n", strings.Join(args, " "), strings.Join(tail, "\n"))
	}
}

// findCondition returns the status condition of the given type, or nil.
func findCondition(obj *unstructured.Unstructured, conditionType string) map[string]any {
	conditions, _, _ := unstructured.NestedSlice(obj.Object, "status", "conditions")
	for _, item := range conditions {
		condition := item.(map[string]any)
		if condition["type"] == conditionType {
			return condition
		}
	}
	return nil
}

// isReady reports whether the object's Ready condition is True.
func isReady(obj *unstructured.Unstructured) bool {
	return findCondition(obj, "Ready")["status"] == "True"
}
