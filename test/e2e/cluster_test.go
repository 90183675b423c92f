//go:build linux && e2e

package e2e

import (
	"context"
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
	hub     = "172.31.0.1" // the control plane's address in the nodes' network
	service = "10.96.0.1"  // the API server's, as pods know it
)

// A cluster has a control plane and three machines. All tests share it; each finds it whole, and leaves it as it likes.
type cluster struct {
	*apiserver.Server
	kubeconfig string // as nodes use it
	machines   []*machine
	writers    *writers
	values     string // the chart's file
	installed  bool
}

var shared struct {
	sync.Mutex
	*cluster
	started bool
}

// scene gives a test the whole cluster: three Ready nodes, an agent on each, and all keys in their places.
func scene(t *testing.T) *cluster {
	t.Helper()
	shared.Lock()
	t.Cleanup(shared.Unlock)
	if !shared.started {
		shared.started = true
		shared.cluster = newCluster(t)
	}
	c := shared.cluster
	if c == nil {
		t.Fatal("there is no cluster: the first test says why")
	}
	t.Cleanup(func() {
		if t.Failed() {
			c.tellAll()
		}
	})
	t.Cleanup(func() { c.writers.check(t) })
	c.repair(t)
	return c
}

var begun = time.Now()

// say tells whoever watches what is being done.
func say(format string, args ...any) {
	now := time.Since(begun)
	fmt.Printf("%3d:%02d  %s\n", int(now.Minutes()), int(now.Seconds())%60, fmt.Sprintf(format, args...))
}

// waitLimit is generous: nothing is slow by it when all is well.
const waitLimit = 8 * time.Minute

// await waits until check returns nil, and says how long that took.
func await(t testing.TB, what string, check func() error) {
	t.Helper()
	start := time.Now()
	deadline := time.After(waitLimit)
	pause := time.NewTicker(250 * time.Millisecond)
	defer pause.Stop()
	for {
		err := check()
		if err == nil {
			say("  ✓ %s (%.0f s)", what, time.Since(start).Seconds())
			return
		}
		select {
		case <-pause.C:
		case <-deadline:
			t.Fatalf("not after %s: %s: %v", waitLimit, what, err)
		}
	}
}

func newCluster(t *testing.T) *cluster {
	t.Helper()
	say("Starting a control plane: etcd, kube-apiserver, kube-controller-manager, kube-scheduler")
	for _, command := range []string{
		"ip link set lo up", "ip link add nodes type bridge", "ip address add " + hub + "/24 dev nodes",
		"ip address add " + service + "/32 dev nodes",
		"ip link set nodes up",
	} {
		if out, err := exec.Command("sh", "-c", command).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", command, err, out)
		}
	}
	server, err := apiserver.Launch("--kubelet-preferred-address-types=InternalIP") // nobody resolves the nodes' names
	if err != nil {
		t.Fatal(err)
	}
	c := &cluster{Server: server, kubeconfig: filepath.Join(os.TempDir(), "kubeconfig")}
	address := strings.TrimPrefix(server.Config().Host, "https://")
	forward(t, service+":443", address)
	text, err := os.ReadFile(server.Kubeconfig)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(c.kubeconfig, []byte(strings.ReplaceAll(string(text), address, service+":443")),
		0o600); err != nil {
		t.Fatal(err)
	}
	data := filepath.Join(filepath.Dir(server.Kubeconfig), "data")
	background(t, "kube-controller-manager", "--kubeconfig="+c.kubeconfig, "--leader-elect=false", "--secure-port=0",
		"--service-account-private-key-file="+filepath.Join(data, "service-account.key"), "--root-ca-file="+
			filepath.Join(data, "certs/apiserver.crt"),
		"--node-monitor-grace-period=30s") // the default is 50 s
	background(t, "kube-scheduler", "--kubeconfig="+c.kubeconfig, "--leader-elect=false", "--secure-port=0")

	c.writers = newWriters(t, c)
	for i := range 3 {
		c.machines = append(c.machines, &machine{cluster: c, number: i + 1})
	}
	return c
}

// background runs a program until the tests end: everything here ends with them.
func background(t testing.TB, name string, args ...string) {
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

// forward does for the API server's Service what kube-proxy does on each node.
func forward(t testing.TB, from, to string) {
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
					_, _ = io.Copy(server, client) // whoever ends first ends both
					server.Close()
				}()
				_, _ = io.Copy(client, server)
			}()
		}
	}()
}

// repair makes the cluster whole, whatever the tests before have left.
func (c *cluster) repair(t testing.TB) {
	t.Helper()
	for _, m := range c.machines {
		m.connect(t)
		if m.containerd == nil {
			m.start(t)
		}
		m.startKubelet(t)
	}
	for _, m := range c.machines {
		m.awaitReady(t)
		c.writers.join(t, m)
	}
	c.install(t)
	c.awaitAgents(t)
	c.waitForReadyReport(t)
}

// kubectl runs it and shows what it is called with.
func (c *cluster) kubectl(t testing.TB, args ...string) string {
	t.Helper()
	say("$ kubectl %s", strings.Join(args, " "))
	out, err := exec.Command("kubectl", append([]string{"--kubeconfig", c.Kubeconfig}, args...)...).CombinedOutput()
	if err != nil {
		t.Fatalf("kubectl %s: %v: %s", strings.Join(args, " "), err, out)
	}
	return string(out)
}

// said is what the agents say of what matches all the words: lines of `unstale status --addr`, from each.
func (c *cluster) said(t testing.TB, words ...string) []string {
	t.Helper()
	var said []string
	for _, m := range c.machines {
		pod := c.agentOf(t, m)
		if pod == "" {
			continue
		}
		ctx, stop := context.WithTimeout(t.Context(), 10*time.Second) // a node that is cut off says nothing
		out, _ := exec.CommandContext(ctx, "kubectl", "--kubeconfig", c.Kubeconfig, "exec", "--namespace", "unstale",
			pod, "--", "/unstale", "status", "--addr", "127.0.0.1:9810").CombinedOutput()
		stop()
	lines:
		for line := range strings.Lines(string(out)) {
			for _, word := range words {
				if !strings.Contains(line, word) {
					continue lines
				}
			}
			said = append(said, m.name()+": "+strings.TrimSpace(line))
		}
	}
	return said
}

// awaitSaid waits until some agent says so.
func (c *cluster) awaitSaid(t testing.TB, what string, words ...string) {
	t.Helper()
	await(t, what, func() error {
		if len(c.said(t, words...)) == 0 {
			return fmt.Errorf("no agent says %q; they say %s", words, strings.Join(c.said(t), "\n"))
		}
		return nil
	})
}

// tellAll prints how the cluster is, after a test has failed.
func (c *cluster) tellAll() {
	for _, args := range [][]string{
		{"get", "nodes,pods", "-A", "-o", "wide"},
		{"get", "sweepreport", "unstale", "-o", "yaml"},
		{"get", "events", "-A", "--sort-by=.lastTimestamp"},
		{"logs", "-n", "unstale", "-l", "app.kubernetes.io/name=unstale", "--tail=60", "--prefix"},
	} {
		// what it cannot get, it says
		out, _ := exec.Command("kubectl", append([]string{"--kubeconfig", c.Kubeconfig}, args...)...).CombinedOutput()
		lines := strings.Split(string(out), "\n")
		fmt.Printf("\n$ kubectl %s\n%s\n", strings.Join(args, " "), strings.Join(lines[max(0, len(lines)-250):], "\n"))
	}
}

// condition is a Node's or pod's; nil where it has none.
func condition(obj *unstructured.Unstructured, name string) map[string]any {
	conditions, _, _ := unstructured.NestedSlice(obj.Object, "status", "conditions")
	for _, c := range conditions {
		if c := c.(map[string]any); c["type"] == name {
			return c
		}
	}
	return nil
}
