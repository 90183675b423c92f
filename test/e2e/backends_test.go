//go:build linux && e2e

package e2e

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane/backend"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework"
)

const (
	serviceAddress = "10.96.0.80:80"
	// resetLimit is the kernel grace period in the Helm values, plus 5 seconds.
	resetLimit = 2*time.Second + 5*time.Second
)

const serviceManifest = `
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {clusterIP: 10.96.0.80, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
`

// TestDeadBackend verifies that a client on another node is reset and reconnects after its backend has died without
// closing the connection, and that it hangs while the agents are paused.
func TestDeadBackend(t *testing.T) {
	c := useCluster(t)
	clientNode, backendNode := c.machines[1], c.machines[2]
	clientNode.waitForSysctl(t, conntrackTimestampSysctl)
	clientNode.startKubeProxy(t)
	c.editConfig(t, "paused: false", "paused: true")

	pods := []string{"web-1", "web-2", "web-3"}
	defer c.kubectl(t, "delete", "--ignore-not-found", "service/web", "pod/client", "pod/web-1", "pod/web-2", "pod/web-3")
	c.Apply(t, "default", serviceManifest)
	for _, pod := range pods {
		backendNode.createPod(t, pod, "web")
	}
	clientIP := clientNode.runPod(t, "client")
	ips := map[string]string{}
	for _, pod := range pods {
		ips[pod] = backendNode.waitForPodIP(t, pod, netip.Addr{}).String()
		backendNode.serve(t, pod)
	}

	// The test holds the backend's sockets, so the deletion of the pod cuts its connections without a FIN or a reset.
	// The client sends its next request when the backend leaves the Service. The grace period and TCP's backoff then
	// start together, however long the kubelet and the controller have taken.
	killBackend := func() (conn net.Conn, pod string, sent time.Time) {
		conn, pod = clientNode.connect(t, "client", serviceAddress)
		c.waitForEndpoint(t, ips[pod], true)
		c.kubectl(t, "delete", "pod", pod, "--wait=false")
		c.waitForEndpoint(t, ips[pod], false)
		if _, err := io.WriteString(conn, "request\n"); err != nil {
			t.Fatal(err)
		}
		return conn, pod, time.Now()
	}

	clientNode.waitForMode(t, status.Report)
	conn, pod, _ := killBackend()
	c.waitForFinding(t, ips[pod], verdict.Remove, verdict.PodFinished, verdict.PodNotFound)
	if _, err := readLine(conn, resetLimit); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("during the pause, the client got the error %v, want it to hang", err)
	} else {
		logStep("  ✓ the client hangs during the pause")
	}
	clientNode.followKernelPlan(t, ips[pod], clientIP.String())
	if _, err := readLine(conn, framework.Timeout); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("after the printed command, the client got the error %v, want a reset", err)
	}

	c.editConfig(t, "paused: true", "paused: false")
	for _, m := range c.machines {
		m.waitForMode(t, status.Enforce)
	}
	conn, pod, sent := killBackend()
	if _, err := readLine(conn, framework.Timeout); !errors.Is(err, syscall.ECONNRESET) {
		t.Fatalf("the client got the error %v, want a reset", err)
	}
	elapsed := time.Since(sent)
	logStep("  the client was reset %.1f s after %s left the Service", elapsed.Seconds(), pod)
	if elapsed > resetLimit {
		t.Errorf("the client was reset after %s, want at most %s", elapsed, resetLimit)
	}
	clientNode.connect(t, "client", serviceAddress)
}

// TestBackendRestartsWithoutIP reboots a backend's machine without a network plugin, so that its pod stays, but gets no IP. A client
// on another node must be reset, and then reach the Service's other backend.
func TestBackendRestartsWithoutIP(t *testing.T) {
	c := useCluster(t)
	otherNode, clientNode, backendNode := c.machines[0], c.machines[1], c.machines[2]
	clientNode.waitForSysctl(t, conntrackTimestampSysctl)
	clientNode.waitForMode(t, status.Enforce)
	clientNode.startKubeProxy(t)

	defer c.kubectl(t, "delete", "--ignore-not-found", "service/web", "pod/client", "pod/web-1", "pod/web-2")
	c.Apply(t, "default", serviceManifest)
	clientNode.runPod(t, "client")
	startBackend := func(m *machine, pod string) (ip string) {
		m.createPod(t, pod, "web")
		ip = m.waitForPodIP(t, pod, netip.Addr{}).String()
		m.serve(t, pod)
		c.waitForEndpoint(t, ip, true)
		return ip
	}
	oldIP := startBackend(backendNode, "web-1")
	conn, _ := clientNode.connect(t, "client", serviceAddress) // to web-1, which is the only backend so far
	startBackend(otherNode, "web-2")

	if err := backendNode.containerd.DisableNetwork(); err != nil {
		t.Fatal(err)
	}
	defer func() { // the pod cannot be deleted without the plugin
		if err := backendNode.containerd.EnableNetwork(); err != nil {
			t.Error(err)
		}
	}()
	backendNode.reboot(t)
	c.waitForEndpoint(t, oldIP, false)

	if _, err := io.WriteString(conn, "request\n"); err != nil {
		t.Fatal(err)
	}
	if _, err := readLine(conn, framework.Timeout); !errors.Is(err, syscall.ECONNRESET) {
		t.Fatalf("the client got the error %v, want a reset", err)
	}
	logStep("  ✓ the client was reset")
	if got := c.kubectl(t, "get", "pod", "web-1", "--output=jsonpath={.status.phase}{.status.podIP}"); got != "Running" {
		t.Errorf("the pod has the phase and IP %q, want Running and none, so the reset may have another cause", got)
	}
	if _, pod := clientNode.connect(t, "client", serviceAddress); pod != "web-2" {
		t.Errorf("the client reached %s, want web-2", pod)
	}
}

// followKernelPlan runs "kernel plan" in the agent's container, and then the commands that it prints for a dead backend. The
// printed check must tell that backend from a running pod.
func (m *machine) followKernelPlan(t testing.TB, deadIP, liveIP string) {
	t.Helper()
	plan := m.kubectl(t, "--namespace", "unstale", "exec", m.agentPods(t)[m.name()].GetName(), "--",
		"/unstale", "kernel", "plan", "--config", "/etc/unstale/unstale.yaml")
	check, removal := regexp.MustCompile(`kubectl get .*`).FindString(plan), regexp.MustCompile(`conntrack -D .*`).FindAllString(plan, -1)
	if check == "" || len(removal) != 1 {
		t.Fatalf("want a check and one removal, got:\n%s", plan)
	}
	for ip, wantRunning := range map[string]bool{deadIP: false, liveIP: true} {
		cmd := exec.Command("sh", "-c", strings.ReplaceAll(check, deadIP, ip))
		cmd.Env = append(os.Environ(), "KUBECONFIG="+m.Kubeconfig)
		if out, _ := cmd.CombinedOutput(); strings.Contains(string(out), "Running") != wantRunning {
			t.Errorf("%s: got %q, want a running pod: %t", cmd, out, wantRunning)
		}
	}
	runCommand(t, m.containerd.Command("sh", "-c", removal[0]))
}

// startKubeProxy runs kube-proxy on the machine, and removes its rules when the test ends.
func (m *machine) startKubeProxy(t testing.TB) {
	t.Helper()
	// The kubernetes Service has no endpoints (see exposeAPIServer), so kube-proxy would reject its traffic.
	m.kubectl(t, "label", "--overwrite", "service", "kubernetes", "service.kubernetes.io/service-proxy-name=none")

	// kube-proxy needs the /proc of its own PID namespace, so it enters only the machine's network namespace.
	command := func(args ...string) *exec.Cmd {
		return exec.Command("nsenter", append([]string{"--target", m.containerd.PID(), "--net", "kube-proxy"}, args...)...)
	}
	logStep("Starting kube-proxy on %s", m.name())
	proxy := command("--kubeconfig="+m.kubeconfig, "--hostname-override="+m.name(), "--proxy-mode=iptables",
		"--oom-score-adj=0", "--conntrack-max-per-core=0") // the defaults require privileges on the host
	var log strings.Builder
	proxy.Stderr = &log
	if err := proxy.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		proxy.Process.Kill()
		proxy.Wait()
		if t.Failed() {
			fmt.Printf("\nLog of kube-proxy:\n%s\n", &log)
		}
		runCommand(t, command("--cleanup"))
	})
}

// waitForMode waits until the machine's agent has service-backends in the given mode, and has read the EndpointSlices again.
func (m *machine) waitForMode(t testing.TB, mode status.Mode) {
	t.Helper()
	m.waitForConfig(t, fmt.Sprintf("the agent of %s to have service-backends in %s mode", m.name(), mode), func() error {
		var targets struct{ Items []status.TargetReport }
		if err := m.getDebug("targets?target="+backend.TargetName, &targets); err != nil {
			return err
		}
		if len(targets.Items) != 1 || targets.Items[0].Mode != mode || targets.Items[0].State != status.OK {
			return fmt.Errorf("got the targets %+v", targets.Items)
		}
		return nil
	})
}

// waitForEndpoint waits until the EndpointSlices list the IP, or until they no longer do.
func (c *cluster) waitForEndpoint(t testing.TB, ip string, wantListed bool) {
	t.Helper()
	description := "the EndpointSlices to drop " + ip
	if wantListed {
		description = "an EndpointSlice to list " + ip
	}
	waitFor(t, description, func() error {
		list := string(c.GetJSON(t, "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"))
		if strings.Contains(list, `"`+ip+`"`) != wantListed {
			return fmt.Errorf("got %s", list)
		}
		return nil
	})
}

// serve listens in the pod's network namespace, and answers each line with the pod's name.
func (m *machine) serve(t testing.TB, pod string) net.Listener {
	t.Helper()
	var listener net.Listener
	err := m.inPod(t, pod, func() (err error) {
		listener, err = net.Listen("tcp4", ":8080")
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				for lines := bufio.NewScanner(conn); lines.Scan(); {
					fmt.Fprintln(conn, pod)
				}
			}()
		}
	}()
	return listener
}

// connect opens a connection from the pod to a Service, and returns it with the name of the backend that answered.
func (m *machine) connect(t testing.TB, pod, address string) (conn net.Conn, answer string) {
	t.Helper()
	waitFor(t, "the Service to answer", func() error {
		// An attempt gets no answer if it precedes kube-proxy's rules.
		return m.inPod(t, pod, func() (err error) {
			conn, err = net.DialTimeout("tcp4", address, time.Second)
			return err
		})
	})
	t.Cleanup(func() { conn.Close() })
	if _, err := io.WriteString(conn, "request\n"); err != nil {
		t.Fatal(err)
	}
	answer, err := readLine(conn, framework.Timeout)
	if err != nil {
		t.Fatal(err)
	}
	logStep("    backend: %s", answer)
	return conn, answer
}

func readLine(conn net.Conn, timeout time.Duration) (string, error) {
	conn.SetReadDeadline(time.Now().Add(timeout))
	line, err := bufio.NewReader(conn).ReadString('\n')
	return strings.TrimSpace(line), err
}

// inPod calls fn in the network namespace of the pod. The sockets that fn creates stay there.
func (m *machine) inPod(t testing.TB, pod string, fn func() error) error {
	t.Helper()
	bundle := filepath.Join(m.diskDir(), "state/io.containerd.runtime.v2.task/k8s.io", m.sandboxID(t, pod))
	pid, err := os.ReadFile(filepath.Join(bundle, "init.pid")) // in the machine's PID namespace
	if err != nil {
		t.Fatal(err)
	}
	return inNetwork(t, filepath.Join("/proc", m.containerd.PID(), "root/proc", string(pid)), fn)
}

// inNetwork calls fn in the network namespace of the process that has the given directory in /proc.
func inNetwork(t testing.TB, process string, fn func() error) error {
	t.Helper()
	namespace, err := os.Open(filepath.Join(process, "ns/net"))
	if err != nil {
		t.Fatal(err)
	}
	defer namespace.Close()

	result := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so that the thread exits with the goroutine
		err := unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNET)
		if err == nil {
			err = fn()
		}
		result <- err
	}()
	return <-result
}
