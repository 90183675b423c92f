//go:build wine

// Package windows runs the program for Windows under Wine, with a Host Networking Service of files
// (dll/computenetwork.c), against a real API server.
package windows

import (
	"bytes"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/test/framework/apiserver"
)

func TestMain(m *testing.M) { os.Exit(apiserver.Run(m)) }

// endpointID is a GUID as HNS has them, with a number.
func endpointID(n int) string { return fmt.Sprintf("00000000-0000-0000-0000-%012d", n) }

// A host is a Windows node with its HNS.
type host struct {
	*testing.T
	server          *apiserver.Server
	node, namespace string
	hns, state      string
	kubeconfig      string
}

func newHost(t *testing.T) *host {
	server := apiserver.Shared(t)
	h := &host{T: t, server: server, node: apiserver.Unique("windows"), namespace: server.Namespace(t),
		hns: t.TempDir(), state: t.TempDir()}
	server.CreateNodes(t, h.node)
	h.kubeconfig = server.Proxy(t).Kubeconfig(t)
	return h
}

// write replaces a file at once.
func (h *host) write(name, text string) {
	h.Helper()
	part := filepath.Join(h.state, "part")
	if err := os.WriteFile(part, []byte(text), 0o644); err != nil {
		h.Fatal(err)
	}
	if err := os.Rename(part, filepath.Join(h.hns, name)); err != nil {
		h.Fatal(err)
	}
}

func (h *host) read(name string) string {
	text, err := os.ReadFile(filepath.Join(h.hns, name))
	if err != nil && !os.IsNotExist(err) {
		h.Fatal(err)
	}
	return string(text)
}

const nat = `{"Type":"OutBoundNAT","Settings":{"Exceptions":["10.0.0.0/8"],"New":[1,2.50]}}`

// acl is a rule of a network policy, with a field that nobody knows.
func (h *host) acl(policy string) string {
	return fmt.Sprintf(
		`{"Type":"ACL","Settings":{"Id":"azure-acl-%s-%s","Action":"Block","Direction":"In","New":{"b":1,"a":2}}}`,
		h.namespace, policy)
}

// The states of endpoints that count here.
const (
	attached        = 2
	attachedSharing = 3
	detached        = 4
)

// endpoint makes one that is attached to a container, or to none.
func (h *host) endpoint(n int, address string, state int, policies ...string) {
	h.Helper()
	h.endpointWith(0, n, address, state, policies...)
}

// remote are the flags of an endpoint of another host.
const remote = 1

func (h *host) endpointWith(flags, n int, address string, state int, policies ...string) {
	h.Helper()
	id := endpointID(n)
	h.write(id+".state", fmt.Sprint(state))
	h.write(id+".policies", "["+strings.Join(policies, ",")+"]")
	h.write(id+".endpoint", fmt.Sprintf(
		`{"ID":"%s","Name":"e%d","Flags":%d,"IpConfigurations":[{"IpAddress":"%s","PrefixLength":24}]`,
		strings.ToUpper(id), n, flags, address))
}

// pod makes a running pod of this node, or changes its address; "": none.
func (h *host) pod(name, address string, labels map[string]string) {
	h.Helper()
	if !h.server.Exists(h.T, apiserver.Pods, h.namespace, name) {
		h.server.CreatePod(h.T, h.namespace, name, h.node, labels)
	}
	ips := fmt.Sprintf(`"podIP": "%s", "podIPs": [{"ip": "%[1]s"}]`, address)
	if address == "" {
		ips = `"podIP": null, "podIPs": null`
	}
	h.server.PatchStatus(h.T, apiserver.Pods, h.namespace, name, `{"status": {"phase": "Running", `+ips+`}}`)
}

// A log is what the program says.
type log struct {
	mu   sync.Mutex
	text bytes.Buffer // guarded by mu
}

func (l *log) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *log) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// windowsPath is how Wine has a file.
func windowsPath(file string) string { return `Z:` + strings.ReplaceAll(file, "/", `\`) }

// agent starts the agent in Enforce mode. hnsOptions holds additional YAML fields for kernel.hns.
func (h *host) agent(hnsOptions string) (stop func(), said *log) {
	h.Helper()
	config := filepath.Join(h.state, "unstale.yaml")
	text := fmt.Sprintf(`apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
report: {name: ""}
gossip: {bindAddress: %s, insecure: true}
http: {debugAddress: "", metricsAddress: ""}
kernel: {mode: Enforce, hns: {mode: Enforce, %s}, gracePeriod: 1s, stateDir: '%s'}
`, apiserver.LoopbackIP(), hnsOptions, windowsPath(h.state))
	if err := os.WriteFile(config, []byte(text), 0o644); err != nil {
		h.Fatal(err)
	}
	said = &log{}
	cmd := exec.Command("wine", os.Getenv("UNSTALE_WINDOWS"), "agent", "--config", windowsPath(config), "--node",
		h.node, "--kubeconfig", windowsPath(h.kubeconfig), "--log-format", "console")
	cmd.Env = append(os.Environ(), "WINEDEBUG=-all", "UNSTALE_TEST_HNS="+windowsPath(h.hns))
	cmd.Stderr = said
	if err := cmd.Start(); err != nil {
		h.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	var once sync.Once
	stop = func() {
		once.Do(func() {
			if err := cmd.Process.Signal(os.Interrupt); err != nil {
				h.Error(err)
			}
			if err := <-ended; err != nil {
				h.Errorf("the agent ended with %v and said:\n%s", err, said)
			}
		})
	}
	h.Cleanup(stop)
	return stop, said
}

// awaitJournal waits until the agent has written down who has an address.
func (h *host) awaitJournal(said *log, address string) {
	h.Helper()
	apiserver.Eventually(h.T, "the journal has "+address, func() error {
		journal, err := scrub.JournalDir(h.state).Load()
		has := func(p podip.PodRecord) bool { return slices.Contains(p.PrimaryIPs, netip.MustParseAddr(address)) }
		if err != nil || !slices.ContainsFunc(journal.Pods, has) {
			return fmt.Errorf("it has %v (%v); the agent said:\n%s", journal, err, said)
		}
		return nil
	})
}

// awaitPolicies waits until an endpoint has these and no others, in this order, byte for byte.
func (h *host) awaitPolicies(said *log, n int, policies ...string) {
	h.Helper()
	want := "[" + strings.Join(policies, ",") + "]"
	apiserver.Eventually(h.T, "the endpoint has what it should", func() error {
		if got := h.read(endpointID(n) + ".policies"); got != want {
			return fmt.Errorf("it has\n%s\nwant\n%s\nthe agent said:\n%s", got, want, said)
		}
		return nil
	})
}

// Pods restart without an IP, and their ACLs are left on the endpoints of the pods that reuse those IPs. The second reuse
// happens while the agent is down.
func TestAgent(t *testing.T) {
	h := newHost(t)
	h.server.Apply(t, h.namespace,
		"apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: db}\nspec: {podSelector: "+
			"{matchLabels: {app: db}}}\n")
	h.endpoint(1, "10.1.0.1", attachedSharing, nat, h.acl("web"))
	h.endpoint(2, "10.1.0.2", attached, h.acl("web"), nat)
	h.endpoint(3, "10.1.0.3", attachedSharing, nat, h.acl("web"))
	h.endpoint(4, "10.1.0.1", detached, nat, h.acl("web"))
	h.endpointWith(remote, 5, "10.1.0.1", attached, nat, h.acl("web"))
	h.endpoint(6, "10.1.0.6", attached) // goes while the endpoints are listed
	h.write(endpointID(6)+".going", "")
	h.pod("a", "10.1.0.1", nil)
	h.pod("b", "10.1.0.2", nil)
	h.pod("stays", "10.1.0.3", nil)
	stop, said := h.agent("")
	h.awaitJournal(said, "10.1.0.1")
	h.pod("stays", "", nil) // its endpoint is still attached
	h.pod("a", "", nil)
	h.pod("successor", "10.1.0.1", nil)
	h.awaitPolicies(said, 1, nat)
	stop()
	if strings.Contains(said.String(), "Unavailable") {
		t.Errorf("an endpoint that went while they were listed had the list fail:\n%s", said)
	}

	h.endpoint(2, "10.1.0.2", attached, h.acl("web"), nat, h.acl("db"))
	h.pod("c", "10.1.0.2", map[string]string{"app": "db"})
	h.pod("b", "", nil)
	stop, said = h.agent("")
	h.awaitPolicies(said, 2, nat, h.acl("db"))
	stop()
	h.awaitPolicies(said, 3, nat, h.acl("web"))
	h.awaitPolicies(said, 4, nat, h.acl("web"))
	h.awaitPolicies(said, 5, nat, h.acl("web"))
	if requests := strings.Count(h.read("requests"), "\n"); requests != 2 {
		t.Errorf("HNS was asked to change something %d times:\n%s", requests, h.read("requests"))
	}
}

// Where HNS refuses, the log says what to do, and it is asked again.
func TestAgentIsRefused(t *testing.T) {
	h := newHost(t)
	h.endpoint(1, "10.2.0.1", attachedSharing, nat, h.acl("web"))
	h.write("fail", "")
	h.pod("a", "10.2.0.1", nil)
	stop, said := h.agent("")
	h.awaitJournal(said, "10.2.0.1")
	h.pod("a", "", nil)
	h.pod("successor", "10.2.0.1", nil)
	apiserver.Eventually(t, "the agent says what it lacks", func() error {
		if !strings.Contains(said.String(), "HostProcess") {
			return fmt.Errorf("it said:\n%s", said)
		}
		return nil
	})
	if err := os.Remove(filepath.Join(h.hns, "fail")); err != nil {
		t.Fatal(err)
	}
	h.awaitPolicies(said, 1, nat)
	stop()
}

// With deleteOrphanEndpoints the endpoint of a pod that has ended goes, if no container has it; others without a
// container stay.
func TestAgentDeletesOrphans(t *testing.T) {
	h := newHost(t)
	h.endpoint(1, "10.3.0.1", detached, nat)
	h.endpoint(2, "10.3.0.2", detached, nat) // of no pod that anybody knows
	h.endpoint(3, "10.3.0.3", attached, nat)
	h.pod("a", "10.3.0.1", nil)
	h.pod("b", "10.3.0.3", nil)
	stop, said := h.agent("deleteOrphanEndpoints: true")
	h.awaitJournal(said, "10.3.0.1")
	h.awaitJournal(said, "10.3.0.3")
	for _, pod := range []string{"a", "b"} {
		h.server.PatchStatus(t, apiserver.Pods, h.namespace, pod, `{"status": {"phase": "Succeeded"}}`)
	}
	apiserver.Eventually(t, "the endpoint goes", func() error {
		if h.read(endpointID(1)+".endpoint") != "" {
			return fmt.Errorf("it is there; the agent said:\n%s", said)
		}
		return nil
	})
	stop()
	for _, n := range []int{2, 3} {
		if h.read(endpointID(n)+".endpoint") == "" {
			t.Errorf("endpoint %d is gone too; the agent said:\n%s", n, said)
		}
	}
}
