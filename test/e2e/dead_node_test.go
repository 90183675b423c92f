//go:build linux && e2e

package e2e

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/framework/node"
)

// The arguments of probedService are the name and the cluster IP.
const probedService = `
apiVersion: v1
kind: Service
metadata: {name: %[1]s, labels: {test: dead-node}}
spec: {clusterIP: %[2]s, selector: {app: %[1]s}, ports: [{port: 80, targetPort: 8080}]}
`

// probedPod is ready while it accepts connections. Its arguments are the name, the Service, the node, hostNetwork and the image.
const probedPod = `
apiVersion: v1
kind: Pod
metadata: {name: %s, labels: {app: %s, test: dead-node}}
spec:
  nodeName: %s
  hostNetwork: %t
  terminationGracePeriodSeconds: 1
  containers: [{name: main, image: %q, imagePullPolicy: Never, readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}}]
`

// A service has a client that is connected to the pod NAME-1. The pod NAME-2 is a spare, unless the Service has only one backend.
type service struct {
	name, clusterIP    string
	node               *machine // of the first pod
	hostNetwork, alone bool

	listener net.Listener // of the first pod
	conn     net.Conn     // the client's end
}

// TestClientsOfDeadNode powers a node off, and nobody taints it. The clients of its pods must reach another backend. Meanwhile,
// two backends on a live node stop serving, and must keep their connections: one still answers, and the other is its Service's
// only backend, and is cut off for a minute.
func TestClientsOfDeadNode(t *testing.T) {
	const recoveryLimit = 4 * time.Minute
	c := useCluster(t)
	liveNode, clientNode, deadNode := c.machines[0], c.machines[1], c.machines[2]
	clientNode.waitForSysctl(t, conntrackTimestampSysctl)
	clientNode.waitForSysctl(t, conntrackAccountingSysctl)
	clientNode.waitForMode(t, status.Enforce)
	clientNode.startKubeProxy(t)

	plain := &service{name: "plain", clusterIP: "10.96.0.81", node: deadNode}
	host := &service{name: "host", clusterIP: "10.96.0.82", node: deadNode, hostNetwork: true}
	unready := &service{name: "unready", clusterIP: "10.96.0.83", node: liveNode}
	only := &service{name: "only", clusterIP: "10.96.0.84", node: liveNode, alone: true}
	defer func() { // the next test boots the machine again
		c.kubectl(t, "delete", "pods", "--field-selector=spec.nodeName="+deadNode.name(), "--force")
		c.kubectl(t, "delete", "services,pods", "--selector=test=dead-node")
		c.kubectl(t, "delete", "--ignore-not-found", "pod/client")
	}()
	clientNode.runPod(t, "client")
	clientNode.connectToServices(t, liveNode, plain, host, unready, only)
	onlyStarted := clientNode.connectionStart(t, only.clusterIP)

	// The test holds the backends' sockets, which would keep the machine's network alive. Without its link, it sends nothing more.
	runCommand(t, deadNode.containerd.Command("ip", "link", "delete", "eth0"))
	poweredOff := time.Now()
	deadNode.powerOff(t)
	unready.listener.Close() // fails the probe, but leaves the connection open
	setPolicy := func(policy string) {
		for _, chain := range []string{"INPUT", "OUTPUT"} { // the backend's keepalives would show that it is alive
			if err := liveNode.inPod(t, "only-1", exec.Command("iptables", "--policy", chain, policy).Run); err != nil {
				t.Fatalf("set the policy of %s in the pod: %v", chain, err)
			}
		}
	}
	setPolicy("DROP")

	for _, s := range []*service{plain, host, only} {
		if _, err := io.WriteString(s.conn, "request\n"); err != nil {
			t.Fatal(err)
		}
	}
	ctx, stopRequests := context.WithCancel(t.Context())
	defer stopRequests()
	unreadyErr := make(chan error, 1)
	go func() { unreadyErr <- keepRequesting(ctx, unready.conn) }()

	c.waitForServing(t, unready.name, "unready-2")
	c.waitForServing(t, only.name, "")
	logStep("Keeping only-1 cut off for a minute")
	sleep(t, time.Minute)
	setPolicy("ACCEPT")

	for _, s := range []*service{plain, host} {
		if _, err := readLine(s.conn, max(time.Until(poweredOff.Add(recoveryLimit)), time.Second)); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("the client of %s got the error %v, want a reset", s.name, err)
			continue
		}
		_, pod := clientNode.connect(t, "client", s.clusterIP+":80")
		elapsed := time.Since(poweredOff)
		logStep("  the client of %s reached %s within %.0f s of the power failure", s.name, pod, elapsed.Seconds())
		if pod != s.name+"-2" || elapsed > recoveryLimit {
			t.Errorf("the client of %s reached %s after %s, want the spare within %s", s.name, pod, elapsed, recoveryLimit)
		}
		if c.Get(t, apiserver.Pods, "default", s.name+"-1").GetDeletionTimestamp() != nil {
			t.Errorf("%s-1 was evicted, so the reset may have another cause", s.name)
		}
	}
	if taints := c.kubectl(t, "get", "node", deadNode.name(), "--output=jsonpath={.spec.taints}"); strings.Contains(taints, "out-of-service") {
		t.Errorf("the Node has the taints %s, so the resets may have another cause", taints)
	}
	log := c.kubectl(t, "logs", "--namespace", "unstale", c.agentPods(t)[clientNode.name()].GetName())
	for _, s := range []*service{plain, host} {
		removal := regexp.MustCompile(`.*removing.*` + regexp.QuoteMeta(s.clusterIP+":80 ") + `.*`).FindString(log)
		if !strings.Contains(removal, string(verdict.BackendUnresponsive)) {
			t.Errorf("the agent logged the removal %q for %s, want the reason %s", removal, s.name, verdict.BackendUnresponsive)
		}
	}

	if answer, err := readLine(only.conn, framework.Timeout); answer != "only-1" {
		t.Errorf("after the outage, the client of the only backend got %q and the error %v, want its answer", answer, err)
	}
	// The client need not notice a removal, because its first packet after the outage can create an entry with the same backend.
	if started := clientNode.connectionStart(t, only.clusterIP); started != onlyStarted {
		t.Errorf("the entry for the only backend has %s, want the original one with %s", started, onlyStarted)
	}
	stopRequests()
	if err := <-unreadyErr; err != nil {
		t.Errorf("the client of the unready backend got the error %v", err)
	}
}

// connectToServices creates the Services and their pods, and connects the machine's pod "client" to the first pod of each.
func (m *machine) connectToServices(t testing.TB, spareNode *machine, services ...*service) {
	t.Helper()
	for _, s := range services {
		m.Apply(t, "default", fmt.Sprintf(probedService, s.name, s.clusterIP))
		m.Apply(t, "default", fmt.Sprintf(probedPod, s.name+"-1", s.name, s.node.name(), s.hostNetwork, node.Image))
		if !s.alone {
			m.Apply(t, "default", fmt.Sprintf(probedPod, s.name+"-2", s.name, spareNode.name(), s.hostNetwork, node.Image))
		}
	}
	m.kubectl(t, "wait", "pods", "--selector=test=dead-node", "--for=jsonpath={.status.phase}=Running", "--timeout="+waitTimeout.String())

	for _, s := range services {
		s.listener = s.node.serve(t, s.name+"-1")
	}
	for _, s := range services {
		s.conn, _ = m.connect(t, "client", s.clusterIP+":80") // to the first pod, because the spare is not ready yet
		if !s.alone {
			spareNode.serve(t, s.name+"-2")
		}
	}
	for _, s := range services {
		if !s.alone {
			m.waitForServing(t, s.name, s.name+"-1 "+s.name+"-2")
		}
	}
}

// waitForServing waits until exactly the given pods serve in the Service's EndpointSlices. They are sorted, and separated by spaces.
func (c *cluster) waitForServing(t testing.TB, service, want string) {
	t.Helper()
	waitFor(t, fmt.Sprintf("the serving pods of %s to be [%s]", service, want), func() error {
		out := runCommand(t, c.kubectlCommand("get", "endpointslices", "--selector=kubernetes.io/service-name="+service,
			"--output=jsonpath={.items[*].endpoints[?(@.conditions.serving==true)].targetRef.name}"))
		if got := strings.Join(slices.Sorted(strings.FieldsSeq(out)), " "); got != want {
			return fmt.Errorf("got [%s]", got)
		}
		return nil
	})
}

// connectionStart returns the start time of the machine's established connection to the IP, as conntrack prints it.
func (m *machine) connectionStart(t testing.TB, ip string) string {
	t.Helper()
	out := runCommand(t, m.containerd.Command("conntrack", "-L", "-p", "tcp", "--state", "ESTABLISHED", "--orig-dst", ip, "-o", "ktimestamp"))
	start := regexp.MustCompile(`start=[^]]+`).FindString(out)
	if start == "" {
		t.Fatalf("want a connection to %s with a start time, got: %s", ip, out)
	}
	return start
}

// keepRequesting sends a request every second and waits for its answer, until that fails or ctx is canceled.
func keepRequesting(ctx context.Context, conn net.Conn) error {
	for ; ctx.Err() == nil; time.Sleep(time.Second) {
		if _, err := io.WriteString(conn, "request\n"); err != nil {
			return err
		}
		if _, err := readLine(conn, framework.Timeout); err != nil {
			return err
		}
	}
	return nil
}
