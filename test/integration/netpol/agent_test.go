//go:build linux && kernel

package netpol

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/framework/fakeruntime"
)

// Each agent has its own network namespace, so all use the default ports.
const (
	debugURL   = "http://127.0.0.1:7950/debug"
	metricsURL = "http://127.0.0.1:7951/metrics"
)

const configTemplate = `apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
enforce: [%s]
presets: [%s]
%s
gossip: {bindAddress: 127.0.0.1, insecure: true}
report: {name: ""}
`

// agent is an unstale process on a node.
type agent struct {
	t          *testing.T
	node       *node
	configFile string
	stateDir   string
	endpoint   string // of the container runtime
	tables     string // further fields of the kernel section
	log        *os.File
	client     *http.Client
	cmd        *exec.Cmd
}

// startAgent starts an agent and waits until it has observed the node's pods. preset may be empty.
func startAgent(n *node, m mode, preset string) *agent {
	t := n.t
	t.Helper()
	dir := t.TempDir()
	log, err := os.Create(filepath.Join(dir, "log"))
	must(t, err)
	t.Cleanup(func() {
		log.Close()
		if t.Failed() {
			t.Logf("agent log:\n%s", framework.ReadFile(t, log.Name()))
		}
	})

	dialFromNode := func(_ context.Context, network, address string) (net.Conn, error) {
		return dialInNamespace(n.netns, &net.Dialer{}, network, address)
	}
	a := &agent{
		t:          t,
		node:       n,
		configFile: filepath.Join(dir, "config.yaml"),
		stateDir:   filepath.Join(dir, "state"),
		endpoint:   fakeruntime.New(t, n.api.Config(), n.name).Endpoint,
		log:        log,
		client:     &http.Client{Transport: &http.Transport{DialContext: dialFromNode}, Timeout: ioTimeout},
	}
	a.writeConfig(m, preset)
	a.startProcess()
	t.Cleanup(a.killProcess)
	a.waitForPodSync()
	return a
}

// writeConfig atomically replaces the configuration file. preset is a comma-separated list, and may be empty. The file
// has a kernel section, unless m is noKernelSection, and ends with the given lines. Only ipsets and BPF maps require a
// container runtime, so the tests of conntrack run without one.
func (a *agent) writeConfig(m mode, preset string, lines ...string) {
	a.t.Helper()
	enforced, kernel := string(m), ""
	switch m {
	case report:
		enforced = ""
	case enforce, noKernelSection:
		enforced = `"*"`
	}
	endpoint := ""
	if preset != "" || a.tables != "" {
		endpoint = a.endpoint
	}
	if m != noKernelSection {
		kernel = fmt.Sprintf("kernel: {gracePeriod: 1s, stateDir: %q, runtimeEndpoint: %q, %s}", a.stateDir, endpoint, a.tables)
	}
	content := fmt.Appendf(nil, configTemplate, enforced, preset, kernel)
	content = append(content, strings.Join(lines, "\n")...)
	must(a.t, os.WriteFile(a.configFile+".new", content, 0o600))
	must(a.t, os.Rename(a.configFile+".new", a.configFile))
}

// reloadConfig changes the configuration and waits until the agent has applied it. Call it at most once per process,
// because it waits for generation 2.
func (a *agent) reloadConfig(m mode, preset string, lines ...string) {
	a.t.Helper()
	a.writeConfig(m, preset, lines...)
	apiserver.Eventually(a.t, "the reload", func() error {
		body, err := a.getURL(debugURL + "/status")
		if err == nil && !bytes.Contains(body, []byte(`"generation": 2,`)) {
			return fmt.Errorf("got the status %s, want generation 2", body)
		}
		return err
	})
}

// startProcess starts the agent in the node's network namespace.
func (a *agent) startProcess() {
	a.t.Helper()
	n := a.node
	args := []string{os.Args[0], "agent", "--config", a.configFile, "--node", n.name, "--kubeconfig", n.api.Kubeconfig}
	a.cmd = exec.Command(args[0], args[1:]...)
	a.cmd.Env = append(os.Environ(), runCLIEnv+"=1")
	a.cmd.Stderr = a.log
	a.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must(a.t, n.netns.Do(a.cmd.Start))
}

// killProcess sends SIGKILL and waits for the process to exit.
func (a *agent) killProcess() {
	if a.cmd.Process != nil {
		a.cmd.Process.Kill()
		a.cmd.Wait()
	}
}

// stopProcess sends SIGTERM and waits for a clean exit.
func (a *agent) stopProcess() {
	a.t.Helper()
	must(a.t, a.cmd.Process.Signal(syscall.SIGTERM))
	must(a.t, a.cmd.Wait())
}

// whileSuspended suspends the agent's process, calls fn, and resumes the process. The agent then observes all of fn's
// changes within one grace period, however long fn takes.
func (a *agent) whileSuspended(fn func()) {
	a.t.Helper()
	must(a.t, a.cmd.Process.Signal(syscall.SIGSTOP))
	fn()
	must(a.t, a.cmd.Process.Signal(syscall.SIGCONT))
}

// waitForPodSync waits until the agent has observed all previous pod changes. It creates and returns a marker pod, and
// waits for the marker to appear in the journal. The watch delivers events in order, so the agent sees the marker last.
func (a *agent) waitForPodSync() *pod {
	a.t.Helper()
	marker := a.node.createPod(markerApp, a.node.allocateIP())
	marker.setStatus("Running", withIP)
	apiserver.Eventually(a.t, "the agent to observe "+marker.name, func() error {
		journal, err := os.ReadFile(filepath.Join(a.stateDir, "journal"))
		if err != nil {
			return err
		}
		if !bytes.Contains(journal, []byte(marker.uid)) {
			return errors.New("the pod is not in the journal")
		}
		return nil
	})
	return marker
}

// markerApp labels the pods that only serve to synchronize with the agent. Writers ignore them.
const markerApp = "marker"

// waitForSweep waits until the agent has swept all previously released IPs, even if the agent removed nothing.
//
// waitForSweep releases a marker pod's IP, and waits for the verdict on a conntrack entry of that IP. That verdict
// proves that the earlier IPs are done: the agent sweeps IPs in release order, and publishes verdicts when a sweep
// ends.
func (a *agent) waitForSweep() {
	a.t.Helper()
	marker := a.waitForPodSync()
	a.node.createConntrackEntry(marker.ip)
	marker.setStatus("Succeeded", withIP)
	a.waitForReason(marker.ip, "PodFinished", "AgeUnknown") // Report mode does not enable conntrack timestamps
}

// createConntrackEntry adds a UDP flow from ip to the gateway. It does not expire during a test.
func (n *node) createConntrackEntry(ip netip.Addr) {
	n.t.Helper()
	podIP := ip.AsSlice()
	flow := &netlink.ConntrackFlow{
		FamilyType: netlink.FAMILY_V4,
		TimeOut:    3600, // seconds
		Forward:    netlink.IPTuple{Protocol: syscall.IPPROTO_UDP, SrcIP: podIP, SrcPort: 1, DstIP: gatewayIP, DstPort: 1},
		Reverse:    netlink.IPTuple{Protocol: syscall.IPPROTO_UDP, SrcIP: gatewayIP, SrcPort: 1, DstIP: podIP, DstPort: 1},
	}
	must(n.t, n.netns.Do(func() error {
		return netlink.ConntrackCreate(netlink.ConntrackTable, netlink.FAMILY_V4, flow)
	}))
}

// waitForReason waits until the agent's debug endpoint shows a decision with one of the reasons for ip in any kernel table.
func (a *agent) waitForReason(ip netip.Addr, reasons ...string) {
	a.t.Helper()
	apiserver.Eventually(a.t, fmt.Sprintf("an entry of %s with reason %s", ip, reasons), func() error {
		body, err := a.getURL(debugURL + "/decisions?key=" + ip.String())
		if err != nil {
			return err
		}
		var list struct{ Items []struct{ Reason string } }
		if err := json.Unmarshal(body, &list); err != nil {
			return err
		}
		for _, item := range list.Items {
			if slices.Contains(reasons, item.Reason) {
				return nil
			}
		}
		return fmt.Errorf("got %s", body)
	})
}

// waitForMetric sums the values of all series with the given prefix, and waits until the sum reaches the given minimum.
func (a *agent) waitForMetric(prefix string, minimum float64) {
	a.t.Helper()
	apiserver.Eventually(a.t, prefix, func() error {
		body, err := a.getURL(metricsURL)
		if err != nil {
			return err
		}
		var sum float64
		for line := range strings.SplitSeq(string(body), "\n") {
			if strings.HasPrefix(line, prefix) {
				lastField := line[strings.LastIndex(line, " ")+1:]
				value, err := strconv.ParseFloat(lastField, 64)
				must(a.t, err)
				sum += value
			}
		}
		if sum < minimum {
			return fmt.Errorf("got %g, want at least %g", sum, minimum)
		}
		return nil
	})
}

// getURL returns the body of a response from one of the agent's HTTP endpoints, or an error unless the status is 200.
func (a *agent) getURL(url string) ([]byte, error) {
	resp, err := a.client.Get(url)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("GET %s: %s", url, resp.Status)
	}
	return io.ReadAll(resp.Body)
}
