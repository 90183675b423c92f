package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"runtime/pprof"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/verdict"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/framework/memnet"
)

// fastConfig shortens the grace period and the resync interval. Gossip keeps its production timings.
const fastConfig = "gracePeriod: 1s\nsweepInterval: 1s"

// fixture runs agents in this process against a real API server. They gossip over loopback sockets, and clean the
// target "shared", which by default is one Widget of the same name.
//
// Fixtures run in parallel and share Nodes, so another test can trigger a resync at any time.
type fixture struct {
	*testing.T
	server     *apiserver.Server
	resource   schema.GroupVersionResource
	namespace  string
	agents     map[string]*testAgent
	packetLoss atomic.Pointer[func(protocol, from, to string) bool]

	// These fields are used when a configuration is written.
	keyFile    string
	reportName string
	peers      []string
	service    string // replaces peers if set
	target     string // fields of the target, in YAML flow style
	options    string // lines that follow the target
}

// testAgent is an agent that can be restarted. Its proxy records API requests and injects faults.
type testAgent struct {
	f            *fixture
	name, ip     string
	configFile   string
	debugAddress string
	proxy        *apiserver.Proxy
	logs         *observer.ObservedLogs
	agent        *Agent // nil unless running
	cancel       context.CancelFunc
	result       chan error // receives the result of Run
}

func newFixture(t *testing.T, options ...string) *fixture {
	t.Helper()
	t.Parallel()
	return newFixtureOn(t, apiserver.Shared(t), options...)
}

func newFixtureOn(t *testing.T, server *apiserver.Server, options ...string) *fixture {
	t.Helper()
	crd := apiserver.CRD{Group: apiserver.Unique("agents") + ".example.com"}
	server.Install(t, crd.YAML())
	f := &fixture{
		T: t, server: server, resource: crd.GVR(), namespace: server.Namespace(t), agents: map[string]*testAgent{},
		keyFile: filepath.Join(t.TempDir(), "keys"), target: "names: [shared], trusted: true", options: strings.Join(options, "\n"),
	}
	writeFile(t, f.keyFile, gossip.GenerateKey())
	return f
}

// writeFile replaces a file atomically, so that a running agent never reads part of it.
func writeFile(t *testing.T, path, content string) {
	t.Helper()
	if err := errors.Join(os.WriteFile(path+".new", []byte(content), 0o600), os.Rename(path+".new", path)); err != nil {
		t.Fatal(err)
	}
}

func (f *fixture) waitFor(description string, condition func() bool) {
	f.Helper()
	apiserver.Eventually(f.T, description, func() error {
		if !condition() {
			return errors.New("condition is false")
		}
		return nil
	})
}

// diffNames returns an error unless got and want have the same elements.
func diffNames(got, want []string) error {
	if !sets.New(got...).Equal(sets.New(want...)) {
		return fmt.Errorf("got %v, want %v", got, want)
	}
	return nil
}

// without returns a copy of items that lacks item.
func without[T comparable](items []T, item T) []T {
	return slices.DeleteFunc(slices.Clone(items), func(other T) bool { return other == item })
}

func (f *fixture) createNodes(count int) []string {
	f.Helper()
	names := make([]string, count)
	for i := range names {
		names[i] = apiserver.Unique("node")
	}
	f.server.CreateNodes(f.T, names...)
	return names
}

func (f *fixture) createNode() string { return f.createNodes(1)[0] }

func statusWithKeys(keys []string) string {
	var fields []string
	for _, key := range keys {
		fields = append(fields, fmt.Sprintf(`%q: {"status": "Success"}`, key))
	}
	return `{"nodes": {` + strings.Join(fields, ", ") + "}}"
}

func (f *fixture) createWidget(name string, keys ...string) {
	f.Helper()
	f.server.Apply(f, f.namespace, fmt.Sprintf("apiVersion: %s/v1\nkind: Widget\nmetadata: {name: %s}\nstatus: %s\n", f.resource.Group, name, statusWithKeys(keys)))
}

// createWidgetsPerOwner creates Widgets with the given keys, and chooses their names so that each member of the active
// set owns the given number of them. It returns the owner of each Widget by the Widget's name.
func (f *fixture) createWidgetsPerOwner(active []string, count int, keys ...string) map[string]string {
	f.Helper()
	owners := map[string]string{}
	owned := map[string]int{}
	for i := 0; len(owners) < count*len(active); i++ {
		name := fmt.Sprint("widget-", i)
		if owner := gossip.Owner(active, f.electionKey(name)); owned[owner] < count {
			owners[name] = owner
			owned[owner]++
			f.createWidget(name, keys...)
		}
	}
	return owners
}

func (f *fixture) electionKey(widget string) string {
	return election.Key(f.resource, types.NamespacedName{Namespace: f.namespace, Name: widget})
}

func (f *fixture) addKeys(keys ...string) {
	f.Helper()
	f.server.PatchStatus(f, f.resource, f.namespace, "shared", `{"status": `+statusWithKeys(keys)+"}")
}

// diffKeys returns an error unless every Widget has exactly the given keys.
func (f *fixture) diffKeys(want []string) error {
	list, err := f.server.Dynamic().Resource(f.resource).Namespace(f.namespace).List(f.Context(), metav1.ListOptions{})
	if err != nil || len(list.Items) == 0 {
		return cmp.Or(err, errors.New("no Widget exists"))
	}
	for _, widget := range list.Items {
		nodes, _, _ := unstructured.NestedMap(widget.Object, "status", "nodes")
		if err := diffNames(slices.Sorted(maps.Keys(nodes)), want); err != nil {
			return fmt.Errorf("keys of %s: %w", widget.GetName(), err)
		}
	}
	return nil
}

func (f *fixture) waitForKeys(want ...string) {
	f.Helper()
	apiserver.Eventually(f.T, "keys", func() error { return f.diffKeys(want) })
}

func (f *fixture) assertKeys(want ...string) {
	f.Helper()
	if err := f.diffKeys(want); err != nil {
		f.Error(err)
	}
}

// listEvents returns the highest count of each reason among the Events for an object.
func (f *fixture) listEvents(namespace, name string) map[string]int64 {
	f.Helper()
	list, err := f.server.Dynamic().Resource(corev1.SchemeGroupVersion.WithResource("events")).Namespace(namespace).
		List(f.Context(), metav1.ListOptions{FieldSelector: "involvedObject.name=" + name})
	if err != nil {
		f.Fatal(err)
	}
	counts := map[string]int64{}
	for _, event := range list.Items {
		reason, _ := event.Object["reason"].(string)
		count, _ := event.Object["count"].(int64)
		counts[reason] = max(counts[reason], count)
	}
	return counts
}

func (f *fixture) waitForEvent(namespace, name, reason string) {
	f.Helper()
	f.waitFor("Event "+reason+" on "+name, func() bool { return f.listEvents(namespace, name)[reason] > 0 })
}

// newAgent adds an agent to the peers, but does not start it.
func (f *fixture) newAgent(name string) *testAgent {
	f.Helper()
	a := &testAgent{f: f, name: name, ip: apiserver.LoopbackIP(), proxy: f.server.Proxy(f.T), configFile: filepath.Join(f.TempDir(), "config.yaml")}
	f.agents[name] = a
	f.peers = append(f.peers, strconv.Quote(a.ip+":7947"))
	return a
}

// writeConfig writes the fixture's configuration, followed by the given lines, to the agent's file. mode defaults to
// Enforce, and maxStale to 100%.
func (a *testAgent) writeConfig(lines ...string) {
	f := a.f
	f.Helper()
	options := "\n" + f.options + "\n" + strings.Join(lines, "\n")
	if !strings.Contains(options, "\nmode:") {
		options += "\nmode: Enforce"
	}
	if !strings.Contains(options, "\nmaxStale:") {
		options += "\nmaxStale: 100%"
	}
	discovery := "peers: [" + strings.Join(f.peers, ", ") + "]"
	if f.service != "" {
		discovery = fmt.Sprintf("service: {namespace: %s, name: %s}", f.namespace, f.service)
	}
	writeFile(f.T, a.configFile, minimalConfig+fmt.Sprintf(`gossip: {bindAddress: %s, keyFile: %s, %s}
http: {debugAddress: %q, metricsAddress: ""}
report: {name: %q}
entries:
- {name: shared, resource: {group: %s, version: v1, resource: widgets}, namespace: %s, paths: [{path: status.nodes}], %s}%s
`, a.ip, f.keyFile, discovery, a.debugAddress, f.reportName, f.resource.Group, f.namespace, f.target, options))
}

func (a *testAgent) waitForMode(mode status.Mode) {
	a.f.Helper()
	a.f.waitFor("mode "+string(mode), func() bool { return a.agent.config.Load().AgentMode() == mode })
}

// start runs the agent in the background until it is stopped or the test ends. It writes a configuration file if there
// is none. At the end of the test, it prints the agent's log after a failure, and checks the log for duplicate fields.
func (a *testAgent) start(overrides ...func(*Options)) {
	f := a.f
	f.Helper()
	if _, err := os.Stat(a.configFile); err != nil {
		a.writeConfig()
	}
	core, logs := observer.New(zap.InfoLevel)
	opts := Options{
		ConfigFile: a.configFile, Node: a.name, Version: "test", API: a.proxy.Config(), UserAgent: "unstale-" + a.name,
		Log: zap.New(core), reloadInterval: time.Second, settleTime: 400 * time.Millisecond,
		// These tests check the result of a shutdown. The simulations cover the default timeouts on a fake clock.
		clearTimeout: 45 * time.Second, ownerTimeout: 10 * time.Second,
		Gossip: func(cfg *gossip.Config) {
			cfg.RejoinInterval = 2 * time.Second
			cfg.RejoinProbability = 1
			cfg.Transport = a.newTransport
		},
	}
	for _, override := range overrides {
		override(&opts)
	}
	agent, err := New(opts)
	if err != nil {
		f.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	result := make(chan error, 1)
	a.agent = agent
	a.logs = logs
	a.cancel = cancel
	a.result = result
	// The label identifies leaked goroutines.
	go pprof.Do(ctx, pprof.Labels("agent", a.name), func(ctx context.Context) { result <- agent.Run(ctx) })
	f.Cleanup(func() {
		if f.Failed() {
			for _, e := range logs.All() {
				f.Log(e.Time.Format(time.StampMilli), e.Level, e.Message, e.ContextMap())
			}
		}
		if a.agent == agent {
			a.kill()
		}
		for _, e := range logs.All() {
			fields := sets.New[string]()
			for _, field := range e.Context {
				if fields.Has(field.Key) {
					f.Errorf("log entry %q has duplicate field %q", e.Message, field.Key)
				}
				fields.Insert(field.Key)
			}
		}
	})
}

// newTransport returns a gossip transport that applies the fixture's packet loss.
func (a *testAgent) newTransport(cfg *memberlist.Config) (memberlist.NodeAwareTransport, error) {
	sockets, err := gossip.NewSocketTransport(cfg)
	if err != nil {
		return nil, err
	}
	return memnet.NewLossyTransport(sockets, func(protocol string, to netip.Addr) bool {
		drop := a.f.packetLoss.Load()
		if drop == nil {
			return false
		}
		if (*drop)(protocol, a.ip, to.String()) {
			return true
		}
		// A TCP connection also fails if the reverse direction is blocked.
		return protocol == "tcp" && (*drop)(protocol, to.String(), a.ip)
	}), nil
}

// hasStarted reports whether the agent is running and its components may be accessed.
func (a *testAgent) hasStarted() bool { return a.agent != nil && a.agent.config.Load().generation > 0 }

func (a *testAgent) state() *election.State { return a.agent.elector.State() }

// waitForExit returns the result of Run.
func (a *testAgent) waitForExit() error {
	a.f.Helper()
	a.agent = nil
	select {
	case err := <-a.result:
		return err
	case <-time.After(2 * time.Minute):
		a.f.Fatalf("%s did not exit", a.name)
		return nil
	}
}

// stop simulates SIGTERM and returns the result of Run.
func (a *testAgent) stop() error {
	a.f.Helper()
	a.cancel()
	return a.waitForExit()
}

// kill simulates SIGKILL: the agent sends no further messages or requests.
func (a *testAgent) kill() {
	a.disconnectAPI()
	if a.hasStarted() {
		a.agent.cluster.Close()
	}
	_ = a.stop()
	a.proxy.SetFault(nil)
}

// disconnectAPI closes the agent's connections to the API server, and drops its new requests.
func (a *testAgent) disconnectAPI() {
	a.proxy.SetFault(apiserver.OnEach(&apiserver.Fault{Drop: true}))
	a.proxy.CutConnections()
}

// injectFault applies a fault to a class of requests. The result reports whether such a request has arrived.
func (a *testAgent) injectFault(class string, fault apiserver.Fault) (triggered func() bool) {
	var arrived atomic.Bool
	fault.Before = func(*http.Request) { arrived.Store(true) }
	a.proxy.SetFault(apiserver.On(class, &fault))
	return arrived.Load
}

// startAgents starts an agent for each name and waits for the election.
func (f *fixture) startAgents(names ...string) []*testAgent {
	f.Helper()
	var agents []*testAgent
	for _, name := range names {
		agents = append(agents, f.newAgent(name))
	}
	for _, a := range agents {
		a.start()
	}
	f.waitForMembers(len(f.agents))
	return agents
}

// startCluster creates Nodes, each with an agent and a key in the shared Widget.
func (f *fixture) startCluster(size int) ([]string, []*testAgent) {
	f.Helper()
	nodes := f.createNodes(size)
	f.createWidget("shared", nodes...)
	return nodes, f.startAgents(nodes...)
}

// startIsolatedAgents starts agents without peers. Unless there is a SweepReport, each of them owns every resource.
func (f *fixture) startIsolatedAgents(names ...string) {
	f.Helper()
	for _, name := range names {
		a := f.newAgent(name)
		f.peers = nil
		a.start()
	}
	f.waitForMembers(1)
}

// stopAgents stops the agents concurrently and expects clean exits.
func (f *fixture) stopAgents(agents ...*testAgent) {
	f.Helper()
	for _, a := range agents {
		a.cancel()
	}
	for _, a := range agents {
		if err := a.waitForExit(); err != nil {
			f.Errorf("stop %s: %v", a.name, err)
		}
	}
}

// waitForMembers waits until each running agent sees the given number of eligible members, and has applied the resulting
// election. With several members and a short grace period, it also waits until all have reached the minimum age.
func (f *fixture) waitForMembers(count int) {
	f.Helper()
	for _, a := range f.agents {
		if a.agent == nil {
			continue
		}
		apiserver.Eventually(f.T, "the election on "+a.name, func() error {
			if len(a.result) > 0 {
				f.Fatalf("%s exited: %v", a.name, a.waitForExit())
			}
			if !a.hasStarted() {
				return errors.New("not started")
			}
			eligible := 0
			grace := a.agent.config.Load().GracePeriod.Duration
			for _, m := range a.agent.cluster.Members() {
				if m.Eligible {
					eligible++
				}
				// The active set changes as members reach the minimum age, and the elector notices within a second.
				age := time.Since(time.Unix(0, int64(m.Incarnation)))
				waitForMinimumAge := count > 1 && grace < 10*time.Second
				if waitForMinimumAge && age < grace+time.Second {
					return fmt.Errorf("%s joined recently", m.Name)
				}
			}
			active, _ := a.agent.elector.Ranking()
			if eligible != count {
				return fmt.Errorf("got %d eligible members, want %d", eligible, count)
			}
			if state := a.state(); !slices.Equal(state.Active, active) || state.IsActive != slices.Contains(active, a.name) {
				return fmt.Errorf("got election state %+v, want the active set %v", state, active)
			}
			return nil
		})
	}
}

// ownersOf returns the agents that consider themselves the owner of a target's first resource.
func (f *fixture) ownersOf(target string) []*testAgent {
	var owners []*testAgent
	for _, a := range f.agents {
		if !a.hasStarted() {
			continue
		}
		for _, t := range a.agent.config.Load().targets {
			key := append(t.FixedKeys(), types.NamespacedName{})[0]
			if state := a.state(); t.Name == target && state.IsActive && state.Owner(&t, key) == a.name {
				owners = append(owners, a)
			}
		}
	}
	return owners
}

func (f *fixture) waitForOwner(target string) *testAgent {
	f.Helper()
	var owners []*testAgent
	f.waitFor("a single owner of "+target, func() bool {
		owners = f.ownersOf(target)
		return len(owners) == 1
	})
	return owners[0]
}

func (f *fixture) getClass() string   { return "GET widgets." + f.resource.Group }
func (f *fixture) patchClass() string { return "PATCH widgets." + f.resource.Group + "/status" }

// requestCounts sums the requests of all agents by class.
func (f *fixture) requestCounts() map[string]int {
	counts := map[string]int{}
	for _, a := range f.agents {
		for class, n := range a.proxy.Counts() {
			counts[class] += n
		}
	}
	return counts
}

func (f *fixture) resetRequests() {
	for _, a := range f.agents {
		a.proxy.Reset()
	}
}

func (f *fixture) assertPatches(want int) {
	f.Helper()
	if got := f.requestCounts()[f.patchClass()]; got != want {
		f.Errorf("got %d patches, want %d", got, want)
	}
}

func (f *fixture) waitForRequests(class string, count int) {
	f.Helper()
	want := f.requestCounts()[class] + count
	f.waitFor("more "+class, func() bool { return f.requestCounts()[class] >= want })
}

// waitForSweeps waits for reconciles that span more than the grace period of fastConfig. A count of reconciles would
// not ensure that, because other tests trigger resyncs.
func (f *fixture) waitForSweeps() {
	f.Helper()
	f.waitForRequests(f.getClass(), 1)
	for start := time.Now(); time.Since(start) < 2*time.Second; {
		f.waitForRequests(f.getClass(), 1)
	}
}

// interruptedRequest matches the errors of requests that were canceled or timed out, which depends on scheduling.
var interruptedRequest = regexp.MustCompile(`context canceled|context deadline exceeded|request did not complete within`)

// assertNoSweepWarnings fails the test if a sweep logged a warning or an error, for example because of a write conflict.
// Interrupted requests and agents without a Node are expected when a test stops agents or deletes Nodes.
func (f *fixture) assertNoSweepWarnings() {
	f.Helper()
	for _, a := range f.agents {
		for _, e := range a.logs.All() {
			fields := e.ContextMap()
			expected := interruptedRequest.MatchString(fmt.Sprint(fields)) || fields["reason"] == string(verdict.AgentWithoutNode)
			if e.LoggerName == "sweep" && e.Level >= zap.WarnLevel && !expected {
				f.Errorf("%s logged %q: %v", a.name, e.Message, fields)
			}
		}
	}
}

func (f *fixture) dropPackets(drop func(protocol, from, to string) bool) { f.packetLoss.Store(&drop) }

// partition blocks gossip between the group and all other agents.
func (f *fixture) partition(group ...*testAgent) {
	ips := sets.New[string]()
	for _, a := range group {
		ips.Insert(a.ip)
	}
	f.dropPackets(func(_, from, to string) bool { return ips.Has(from) != ips.Has(to) })
}

func (f *fixture) healNetwork() { f.packetLoss.Store(nil) }
