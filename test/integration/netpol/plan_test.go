//go:build linux && kernel

package netpol

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/cilium/ebpf"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/bpfmap"
	"github.com/unstale/unstale/dataplane/conntrack"
	"github.com/unstale/unstale/dataplane/ipset"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// runPlan runs "kernel plan" on the node, checks its exit code, and returns its standard output.
func (n *node) runPlan(wantCode int, args ...string) string {
	n.t.Helper()
	var stdout, stderr bytes.Buffer
	cmd := exec.Command(os.Args[0], append([]string{"kernel", "plan", "--node", n.name, "--kubeconfig", n.api.Kubeconfig}, args...)...)
	cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), runCLIEnv+"=1"), &stdout, &stderr
	if err := n.netns.Do(cmd.Run); cmd.ProcessState.ExitCode() != wantCode {
		n.t.Fatalf("%s: got %v, want exit code %d\n%s%s", cmd, err, wantCode, &stdout, &stderr)
	}
	return stdout.String()
}

// nameEntry identifies an entry of a BPF map by its key, because the text before that depends on the IP that it was read for.
func nameEntry(table, text string) string {
	return table + " " + text[max(strings.Index(text, "key hex"), 0):]
}

// plannedRemovals names each entry that "kernel plan" marks for removal, sorted.
func (a *agent) plannedRemovals() (entries []string) {
	a.t.Helper()
	var plan printer.Plan
	must(a.t, json.Unmarshal([]byte(a.node.runPlan(0, "--config", a.configFile, "-o", "json")), &plan))
	for _, target := range plan.Targets {
		for _, table := range target.Resources {
			for _, f := range table.Findings {
				if f.Verdict == verdict.Remove {
					entries = append(entries, nameEntry(table.Name, f.Path))
				}
			}
		}
	}
	slices.Sort(entries)
	return entries
}

// listEntries names each entry, except for the traffic to the API server and the agent.
func (n *node) listEntries(tables ...dataplane.Table) sets.Set[string] {
	n.t.Helper()
	entries := sets.New[string]()
	visit := func(e dataplane.Entry) {
		if !e.IP.IsLoopback() {
			entries.Insert(nameEntry(e.Table, e.Text))
		}
	}
	for _, table := range tables {
		must(n.t, n.netns.Do(func() error { return table.Read(n.t.Context(), nil, visit) }))
	}
	return entries
}

// addConnection adds an established TCP connection. It is forwarded if the backend is not its destination.
func (n *node) addConnection(source, destination, backend netip.Addr) {
	n.t.Helper()
	n.addConnectionInState("ESTABLISHED", source, destination, backend)
}

func (n *node) addConnectionInState(state string, source, destination, backend netip.Addr) {
	n.t.Helper()
	n.runCommand(nil, "conntrack", strings.Fields(fmt.Sprintf(
		"-I -p tcp -s %s -d %s --sport %d --dport 80 -r %s -q %[1]s --reply-port-src 80 --reply-port-dst %[3]d --state %[5]s -t 3600",
		source, destination, n.allocatePort(), backend, state))...)
}

// TestPlanMatchesEnforce verifies that a plan in Report mode marks exactly the entries that Enforce mode then removes.
func TestPlanMatchesEnforce(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	must(t, n.netns.Do(func() error { return os.WriteFile("/proc/sys/net/netfilter/nf_conntrack_timestamp", []byte("1"), 0) }))
	pinPath := filepath.Join(framework.NewBPFFS(t), "pairs")
	pairs, err := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Hash, KeySize: 8, ValueSize: 1, MaxEntries: 20})
	must(t, err)
	defer pairs.Close()
	must(t, pairs.Pin(pinPath))
	n.applyIPSets("create pods hash:ip")

	live, dead, reused := n.runPod("live", n.allocateIP()), n.runPod("dead", n.allocateIP()), n.runPod("reused", n.allocateIP())
	remote, service, neverSeen := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("198.51.100.1"), n.allocateIP()
	for _, ip := range []netip.Addr{live.ip, dead.ip, neverSeen} {
		n.addConnection(ip, remote, remote)
		n.addConnection(remote, ip, ip)
		n.addConnection(ip, service, remote)
		n.addConnection(remote, service, ip)
		n.applyIPSets("add pods " + ip.String())
		must(t, pairs.Put(slices.Concat(ip.AsSlice(), remote.AsSlice()), uint8(0)))
		must(t, pairs.Put(slices.Concat(remote.AsSlice(), ip.AsSlice()), uint8(0)))
		// The first IP of these two is also released, but is no reason to remove them.
		n.addConnection(reused.ip, ip, ip)
		must(t, pairs.Put(slices.Concat(reused.ip.AsSlice(), ip.AsSlice()), uint8(0)))
	}
	tables := []dataplane.Table{
		&conntrack.Table{},
		ipset.NewTable(ipset.Selector{NamePattern: "^pods$", Types: []string{"hash:ip"}}),
		&bpfmap.Table{PinPath: pinPath, Layout: bpfmap.Layout{IPFields: []bpfmap.IPField{{Size: 4}}}},
	}
	before := n.listEntries(tables...)

	a := startAgent(n, report, "")
	a.tables = `ipsets: [{name: pods, namePattern: ^pods$, types: ["hash:ip"], scope: Node, writer: PerSandbox}],
  bpfMaps: [{name: pairs, pinPath: ` + pinPath + `, ipFields: [{size: 4}, {offset: 4, size: 4}], scope: Node, writer: PerSandbox}]`
	a.reloadConfig(report, "")
	dead.stopSandbox()
	dead.setStatus("Running", withoutIP)
	a.waitForReason(dead.ip, "IPReleased")
	a.stopProcess()
	reused.stopSandbox()
	reused.setStatus("Succeeded", withIP)
	n.runPod("successor", reused.ip)

	planned := a.plannedRemovals()
	a.writeConfig(enforce, "")
	a.startProcess()
	a.waitForSweep()
	removed := sets.List(before.Difference(n.listEntries(tables...)))
	framework.Equal(t, planned, removed)
	if len(removed) != 9 {
		t.Errorf("got the removals %q, want five connections, a member and three map entries of %s", removed, dead.ip)
	}
}

// TestPlanShowsRestoredMembers verifies that a plan marks a member that the agent has restored, once no pod needs it. No pod
// has released that member's IP.
func TestPlanShowsRestoredMembers(t *testing.T) {
	t.Parallel()
	f := newFixture(t, enforce)
	f.writer.crash()
	f.deletePod(f.web)
	f.waitForScrub(f.web)
	apiserver.Eventually(t, "the agent to forget the release", func() error {
		if strings.Contains(framework.ReadFile(t, filepath.Join(f.agent.stateDir, "journal")), string(f.web.uid)) {
			return errors.New("the pod is in the journal")
		}
		return nil
	})
	f.web = f.runPod("web", f.web.ip)
	f.waitForRestore()
	f.agent.stopProcess()
	framework.Equal(t, f.agent.plannedRemovals(), nil)

	f.web.setAppLabel("other")
	framework.Equal(t, f.agent.plannedRemovals(), []string{nameEntry(webSet, f.web.ip.String())})
	f.agent.startProcess()
	f.waitForMember(webSet, f.web.ip, false)
}

// TestPlanFindsDeadBackends checks a node on which no agent has ever run. The printed commands must remove the forwarded
// connections of a backend that nothing accounts for, and no others.
func TestPlanFindsDeadBackends(t *testing.T) {
	t.Parallel()
	for _, family := range []string{"IPv4", "IPv6"} {
		t.Run(family, func(t *testing.T) {
			n := newNode(t)
			iptables, allocateIP := "iptables", n.allocateIP
			if family == "IPv6" {
				iptables, allocateIP = "ip6tables", func() netip.Addr { return netip.MustParseAddr("fd00::" + n.allocateIP().String()) }
			}
			client, dead := n.runPod("client", allocateIP()), n.runPod("dead", allocateIP())
			service, listed, host, local := allocateIP(), allocateIP(), allocateIP(), allocateIP()
			n.api.Apply(t, n.namespace, fmt.Sprintf(`{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: %s,
  metadata: {name: listed, labels: {kubernetes.io/service-name: web}}, ports: [{port: 80}],
  endpoints: [{addresses: ["%s"], conditions: {ready: false}}]}`, family, listed))
			n.runCommand(nil, "ip", "address", "add", host.String(), "dev", "lo")
			n.createPod("host-port", local).setStatus("Running", withIP)
			for _, backend := range []netip.Addr{listed, host, local} {
				n.addConnection(client.ip, service, backend)
			}
			n.addConnection(client.ip, dead.ip, dead.ip)
			n.addConnection(dead.ip, service, listed)
			mustStay := n.listEntries(&conntrack.Table{})

			n.runCommand(nil, iptables, "--wait", "-t", "nat", "-I", "PREROUTING", "-d", service.String(), "-j", "DNAT", "--to-destination", dead.ip.String())
			for _, source := range []net.Addr{&net.TCPAddr{}, &net.TCPAddr{}, &net.UDPAddr{}} {
				conn, err := client.dialEcho(source, service)
				must(t, err)
				t.Cleanup(func() { conn.Close() })
				must(t, roundTrip(conn))
			}
			printedCommands := func(wantCode int, args ...string) []string {
				return regexp.MustCompile(`conntrack -D .*`).FindAllString(n.runPlan(wantCode, append(args, "--exit-code")...), -1)
			}
			framework.Equal(t, printedCommands(0), nil)

			n.runCommand(nil, iptables, "--wait", "-t", "raw", "-I", "PREROUTING", "-s", dead.ip.String(), "-j", "DROP") // its FIN is lost
			n.deletePod(dead)

			framework.Equal(t, printedCommands(1, "--node", "mistyped"), nil)

			// Without the slices, every remote backend would look dead.
			proxy := n.api.Proxy(t)
			must(t, n.netns.Forward(proxy.Config().Host))
			proxy.SetFault(apiserver.On("LIST endpointslices.discovery.k8s.io", apiserver.StatusFault(403, "Forbidden", "injected")))
			framework.Equal(t, printedCommands(1, "--kubeconfig", proxy.Kubeconfig(t)), nil)

			if plan := n.runPlan(0); strings.Contains(plan, "Nothing to remove") {
				t.Errorf("the plan starts with an all-clear:\n%s", plan)
			}
			for _, command := range printedCommands(0) {
				n.runCommand(nil, "sh", "-c", command)
			}
			framework.Equal(t, n.listEntries(&conntrack.Table{}), mustStay)

			// A client that keeps trying to connect is stuck too.
			n.addConnectionInState("SYN_SENT", client.ip, service, dead.ip)
			for _, command := range printedCommands(0) {
				n.runCommand(nil, "sh", "-c", command)
			}
			framework.Equal(t, n.listEntries(&conntrack.Table{}), mustStay)

			// The plan skips a connection that is closing, so its all-clear must say that.
			n.addConnectionInState("FIN_WAIT", client.ip, service, dead.ip)
			framework.Equal(t, printedCommands(0), nil)
			if plan := n.runPlan(0); !strings.Contains(plan, "closing") {
				t.Errorf("the plan does not say what it has skipped:\n%s", plan)
			}
			if plan, unready := n.runPlan(0), netip.AddrPortFrom(listed, 80).String(); !strings.Contains(plan, unready) {
				t.Errorf("the plan does not name the unready backend %s:\n%s", unready, plan)
			}
		})
	}
}
