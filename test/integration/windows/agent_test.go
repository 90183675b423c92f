//go:build wine

// Package windows tests the Windows agent under Wine, against a real API server. The Host Networking Service (HNS) is
// replaced by dll/computenetwork.c, which stores endpoints and networks in files. Run the tests with "make test-windows".
package windows

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/unstale/unstale/dataplane/journal"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/test/framework/apiserver"
)

func TestMain(m *testing.M) { os.Exit(apiserver.Run(m)) }

// endpointID returns the GUID of the nth endpoint.
func endpointID(n int) string { return fmt.Sprintf("00000000-0000-0000-0000-%012d", n) }

// fixture is a Windows Node and the state of its fake HNS.
type fixture struct {
	*testing.T
	server           *apiserver.Server
	node, namespace  string
	hnsDir, stateDir string
	kubeconfig       string
	debugAddress     string
	enforce          string // items of the list; defaults to "*", which omits hns-sets
	kernelOptions    string // further fields of the kernel section, in YAML flow style
}

// newFixture creates a Node, a namespace for its pods, and a fake HNS without endpoints.
func newFixture(t *testing.T) *fixture {
	server := apiserver.Shared(t)
	f := &fixture{
		T:         t,
		server:    server,
		node:      apiserver.Unique("windows"),
		namespace: server.Namespace(t),
		hnsDir:    t.TempDir(),
		stateDir:  t.TempDir(),
	}
	server.CreateNodes(t, f.node)
	f.kubeconfig = server.Proxy(t).Kubeconfig(t)
	return f
}

// writeHNSFile atomically replaces a file of the fake HNS.
func (f *fixture) writeHNSFile(name, text string) {
	f.Helper()
	temp := filepath.Join(f.stateDir, "hns.tmp")
	if err := os.WriteFile(temp, []byte(text), 0o644); err != nil {
		f.Fatal(err)
	}
	if err := os.Rename(temp, filepath.Join(f.hnsDir, name)); err != nil {
		f.Fatal(err)
	}
}

// readHNSFile returns a file of the fake HNS, or "" if it does not exist.
func (f *fixture) readHNSFile(name string) string {
	text, err := os.ReadFile(filepath.Join(f.hnsDir, name))
	if err != nil && !os.IsNotExist(err) {
		f.Fatal(err)
	}
	return string(text)
}

// natPolicy is an endpoint policy that the agent must preserve byte for byte.
const natPolicy = `{"Type":"OutBoundNAT","Settings":{"Exceptions":["10.0.0.0/8"],"New":[1,2.50]}}`

// newACL returns the ACL of the named NetworkPolicy. It has an unknown field, which the agent must preserve.
func (f *fixture) newACL(policy string) string {
	return fmt.Sprintf(
		`{"Type":"ACL","Settings":{"Id":"azure-acl-%s-%s","Action":"Block","Direction":"In","New":{"b":1,"a":2}}}`,
		f.namespace, policy)
}

// HNS endpoint states.
const (
	attached        = 2
	attachedSharing = 3
	detached        = 4
)

// addEndpoint creates or replaces the nth endpoint as a local endpoint.
func (f *fixture) addEndpoint(n int, ip string, state int, policies ...string) {
	f.Helper()
	const noFlags = 0
	f.addEndpointWithFlags(noFlags, n, ip, state, policies...)
}

// flagRemote marks an endpoint that belongs to another node.
const flagRemote = 1

// addEndpointWithFlags creates or replaces the nth endpoint by writing the files that dll/computenetwork.c reads.
func (f *fixture) addEndpointWithFlags(flags, n int, ip string, state int, policies ...string) {
	f.Helper()
	id := endpointID(n)
	f.writeHNSFile(id+".state", fmt.Sprint(state))
	f.writeHNSFile(id+".policies", "["+strings.Join(policies, ",")+"]")
	// This file makes the endpoint visible, so it comes last. The fake appends the missing closing brace.
	f.writeHNSFile(id+".endpoint", fmt.Sprintf(
		`{"ID":"%s","Name":"e%d","Flags":%d,"IpConfigurations":[{"IpAddress":"%s","PrefixLength":24}]`,
		strings.ToUpper(id), n, flags, ip))
}

// setPodIP sets the IP of a running pod, creating the pod with the given labels if needed. An empty ip clears it.
func (f *fixture) setPodIP(name, ip string, labels map[string]string) {
	f.Helper()
	if !f.server.Exists(f.T, apiserver.Pods, f.namespace, name) {
		f.server.CreatePod(f.T, f.namespace, name, f.node, labels)
	}
	ips := fmt.Sprintf(`"podIP": "%s", "podIPs": [{"ip": "%[1]s"}]`, ip)
	if ip == "" {
		ips = `"podIP": null, "podIPs": null`
	}
	f.server.PatchStatus(f.T, apiserver.Pods, f.namespace, name, `{"status": {"phase": "Running", `+ips+`}}`)
}

// logBuffer collects the agent's output. It is safe for concurrent use.
type logBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer // guarded by mu
}

func (l *logBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// windowsPath returns the path under which Wine exposes a Unix file.
func windowsPath(file string) string { return `Z:` + strings.ReplaceAll(file, "/", `\`) }

// startAgent starts the agent. stop interrupts the agent and waits for it to exit.
func (f *fixture) startAgent() (stop func(), log *logBuffer) {
	f.Helper()
	config := filepath.Join(f.stateDir, "unstale.yaml")
	ip := apiserver.LoopbackIP()
	f.debugAddress = fmt.Sprint(ip, ":7950")
	// Wine 8 binds a UDP socket to all addresses if no interface has the requested one. The default gossip port would then
	// collide with the agents of other test processes. The second octet of the IP is unique to this process.
	gossipPort := 20000 + int(netip.MustParseAddr(ip).As4()[1])
	text := fmt.Sprintf(`apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
enforce: [%s]
report: {name: ""}
gossip: {bindAddress: %s, port: %d, insecure: true}
http: {debugAddress: "%s", metricsAddress: ""}
kernel: {gracePeriod: 1s, stateDir: '%s', %s}
`, cmp.Or(f.enforce, `"*"`), ip, gossipPort, f.debugAddress, windowsPath(f.stateDir), f.kernelOptions)
	if err := os.WriteFile(config, []byte(text), 0o644); err != nil {
		f.Fatal(err)
	}

	log = &logBuffer{}
	cmd := exec.Command("wine", os.Getenv("UNSTALE_WINDOWS"), "agent",
		"--config", windowsPath(config),
		"--node", f.node,
		"--kubeconfig", windowsPath(f.kubeconfig),
		"--log-format", "console")
	cmd.Env = append(os.Environ(), "WINEDEBUG=-all", "UNSTALE_TEST_HNS="+windowsPath(f.hnsDir))
	cmd.Stderr = log
	if err := cmd.Start(); err != nil {
		f.Fatal(err)
	}

	stop = sync.OnceFunc(func() {
		if err := cmd.Process.Signal(os.Interrupt); err != nil {
			f.Error(err)
		}
		if err := cmd.Wait(); err != nil {
			f.Errorf("agent exited with %v; log:\n%s", err, log)
		}
	})
	f.Cleanup(stop)
	return stop, log
}

// waitForJournal waits until the agent's journal lists a pod with the given IP.
func (f *fixture) waitForJournal(log *logBuffer, ip string) {
	f.Helper()
	apiserver.Eventually(f.T, "the journal to list "+ip, func() error {
		checkpoint, err := journal.Dir(f.stateDir).Load()
		holdsIP := func(p podip.PodRecord) bool { return !p.IPs[netip.MustParseAddr(ip)].IsZero() }
		if err != nil || !slices.ContainsFunc(checkpoint.Pods, holdsIP) {
			return fmt.Errorf("got journal %v, error %v; agent log:\n%s", checkpoint, err, log)
		}
		return nil
	})
}

// waitForDebug waits until done accepts the response of a debug endpoint.
func (f *fixture) waitForDebug(log *logBuffer, path string, done func(body []byte) bool) {
	f.Helper()
	apiserver.Eventually(f.T, "the debug endpoint "+path, func() error {
		response, err := http.Get("http://" + f.debugAddress + "/debug/" + path)
		if err != nil {
			return err
		}
		defer response.Body.Close()
		if body, _ := io.ReadAll(response.Body); !done(body) {
			return fmt.Errorf("got %s; agent log:\n%s", body, log)
		}
		return nil
	})
}

// waitForPolicies waits until the nth endpoint has exactly the given policies, in order. Each policy is the JSON of an
// HNS endpoint policy. log is only used in the failure message.
func (f *fixture) waitForPolicies(log *logBuffer, n int, policies ...string) {
	f.Helper()
	want := "[" + strings.Join(policies, ",") + "]"
	apiserver.Eventually(f.T, fmt.Sprint("the policies of endpoint ", n), func() error {
		if got := f.readHNSFile(endpointID(n) + ".policies"); got != want {
			return fmt.Errorf("got\n%s\nwant\n%s\nagent log:\n%s", got, want, log)
		}
		return nil
	})
}

// TestAgentRemovesStaleACLs verifies that the agent removes a pod's ACLs from an endpoint once another pod reuses the
// IP. That must also work if the IP is reused while the agent is down. All other endpoints and policies must remain
// unchanged.
func TestAgentRemovesStaleACLs(t *testing.T) {
	f := newFixture(t)
	f.kernelOptions = "runtimeEndpoint: 'unix:///run/containerd/containerd.sock'" // meant for the Linux nodes
	f.server.Apply(t, f.namespace, `apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: db}
spec: {podSelector: {matchLabels: {app: db}}}
`)

	// The test creates no NetworkPolicy named web, so the ACL of web applies to none of the pods. Only endpoints 1 and
	// 2 may lose that ACL.
	f.addEndpoint(1, "10.1.0.1", attachedSharing, natPolicy, f.newACL("web"))
	f.addEndpoint(2, "10.1.0.2", attached, f.newACL("web"), natPolicy)
	f.addEndpoint(3, "10.1.0.3", attachedSharing, natPolicy, f.newACL("web"))
	f.addEndpoint(4, "10.1.0.1", detached, natPolicy, f.newACL("web"))
	f.addEndpointWithFlags(flagRemote, 5, "10.1.0.1", attached, natPolicy, f.newACL("web"))
	f.addEndpoint(6, "10.1.0.6", attached)
	f.writeHNSFile(endpointID(6)+".delete-on-query", "") // simulates a deletion during a list
	f.setPodIP("a", "10.1.0.1", nil)
	f.setPodIP("b", "10.1.0.2", nil)
	f.setPodIP("attached", "10.1.0.3", nil)

	// The IP of endpoint 1 is reused while the agent is running.
	stop, log := f.startAgent()
	f.waitForJournal(log, "10.1.0.1")
	f.setPodIP("attached", "", nil) // its endpoint is still attached
	f.setPodIP("a", "", nil)
	f.setPodIP("successor", "10.1.0.1", nil)
	f.waitForPolicies(log, 1, natPolicy)
	stop()
	if strings.Contains(log.String(), "Unavailable") {
		t.Errorf("listing failed because an endpoint was deleted concurrently; agent log:\n%s", log)
	}

	// The IP of endpoint 2 is reused while the agent is down. The NetworkPolicy db selects the new pod, so its ACL must
	// remain.
	f.addEndpoint(2, "10.1.0.2", attached, f.newACL("web"), natPolicy, f.newACL("db"))
	f.setPodIP("c", "10.1.0.2", map[string]string{"app": "db"})
	f.setPodIP("b", "", nil)
	stop, log = f.startAgent()
	f.waitForPolicies(log, 2, natPolicy, f.newACL("db"))
	stop()

	// The other endpoints are unchanged: 3 has no new pod, 4 is detached, and 5 belongs to another node.
	f.waitForPolicies(log, 3, natPolicy, f.newACL("web"))
	f.waitForPolicies(log, 4, natPolicy, f.newACL("web"))
	f.waitForPolicies(log, 5, natPolicy, f.newACL("web"))
	requests := f.readHNSFile("requests") // one line per update
	if count := strings.Count(requests, "\n"); count != 2 {
		t.Errorf("got %d HNS updates, want 2:\n%s", count, requests)
	}
}

// TestAgentRetriesAfterAccessDenied verifies that the agent logs a hint if HNS denies access, and retries. Endpoint 1
// starts with a NAT policy, which must remain, and an ACL, which becomes stale.
func TestAgentRetriesAfterAccessDenied(t *testing.T) {
	f := newFixture(t)
	f.addEndpoint(1, "10.2.0.1", attachedSharing, natPolicy, f.newACL("web"))
	f.writeHNSFile("fail", "") // listing endpoints fails with E_ACCESSDENIED
	f.setPodIP("a", "10.2.0.1", nil)
	stop, log := f.startAgent()
	f.waitForJournal(log, "10.2.0.1")

	// Another pod reuses the IP, but the agent cannot list the endpoints.
	f.setPodIP("a", "", nil)
	f.setPodIP("successor", "10.2.0.1", nil)
	apiserver.Eventually(t, "a hint about HostProcess containers", func() error {
		if !strings.Contains(log.String(), "HostProcess") {
			return fmt.Errorf("agent log:\n%s", log)
		}
		return nil
	})

	// Once access is granted, the agent removes the stale ACL.
	if err := os.Remove(filepath.Join(f.hnsDir, "fail")); err != nil {
		t.Fatal(err)
	}
	f.waitForPolicies(log, 1, natPolicy)
	stop()
}
