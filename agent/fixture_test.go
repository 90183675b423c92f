package agent

import (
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
// target "shared", which by default is one Widget of the same name. A Widget is a custom resource with a map in
// status.nodes. The keys of that map are node names, and the agents remove those that belong to no Node and no agent.
//
// Fixtures run in parallel and share Nodes, so another test can trigger a resync at any time.
type fixture struct {
	*testing.T
	server     *apiserver.Server
	resource   schema.GroupVersionResource
	namespace  string
	agents     map[string]*testAgent
	packetLoss atomic.Pointer[dropRule] // nil unless gossip is disrupted

	// These fields are used when a configuration is written.
	keyFile    string
	reportName string
	peers      []string
	service    string // replaces peers if set
	target     string // fields of the target, in YAML flow style
	options    string // lines that follow the target
}

// dropRule reports whether gossip traffic from one IP to another is lost. protocol is "tcp" or "udp".
type dropRule func(protocol, from, to string) bool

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

// newFixture marks the test as parallel, and returns a fixture on the shared API server. options are lines of YAML for
// the agents' configuration.
func newFixture(t *testing.T, options ...string) *fixture {
	t.Helper()
	t.Parallel()
	return newFixtureOn(t, apiserver.Shared(t), options...)
}

// newFixtureOn returns a fixture on the given API server, with its own Widget CRD, namespace and gossip key. It starts
// no agents. options are lines of YAML for their configuration.
func newFixtureOn(t *testing.T, server *apiserver.Server, options ...string) *fixture {
	t.Helper()
	crd := apiserver.CRD{Group: apiserver.Unique("agents") + ".example.com"}
	server.Install(t, crd.YAML())
	f := &fixture{
		T:         t,
		server:    server,
		resource:  crd.GVR(),
		namespace: server.Namespace(t),
		agents:    map[string]*testAgent{},
		keyFile:   filepath.Join(t.TempDir(), "keys"),
		// The target covers the Widget "shared". It is trusted: every key is taken to be a node name.
		target:  "names: [shared], trusted: true",
		options: strings.Join(options, "\n"),
	}
	writeFile(t, f.keyFile, gossip.GenerateKey())
	return f
}

// writeFile replaces a file atomically, so that a running agent never reads part of it.
func writeFile(t *testing.T, path, content string) {
	t.Helper()
	temporary := path + ".new"
	if err := os.WriteFile(temporary, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(temporary, path); err != nil {
		t.Fatal(err)
	}
}

// waitFor polls until the condition returns true, and fails the test on a timeout. The failure message uses the
// description to say what the test was waiting for.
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

// createNodes creates Nodes with unique names, and returns the names.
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

// statusWithKeys returns the JSON of a Widget's status that has the given keys in its nodes map.
func statusWithKeys(keys []string) string {
	var fields []string
	for _, key := range keys {
		fields = append(fields, fmt.Sprintf(`%q: {"status": "Success"}`, key))
	}
	return `{"nodes": {` + strings.Join(fields, ", ") + "}}"
}

// createWidget creates a Widget that has the given keys in status.nodes.
func (f *fixture) createWidget(name string, keys ...string) {
	f.Helper()
	const manifest = "apiVersion: %s/v1\nkind: Widget\nmetadata: {name: %s}\nstatus: %s\n"
	f.server.Apply(f, f.namespace, fmt.Sprintf(manifest, f.resource.Group, name, statusWithKeys(keys)))
}

// createWidgetsPerOwner creates Widgets with the given keys, such that each agent owns perOwner of them. A hash of the
// Widget's name determines the owner, so the function tries names until each agent has its share. The result maps each
// Widget's name to its owner.
func (f *fixture) createWidgetsPerOwner(agents []string, perOwner int, keys ...string) map[string]string {
	f.Helper()
	ownerByWidget := map[string]string{}
	countByOwner := map[string]int{}
	for i := 0; len(ownerByWidget) < perOwner*len(agents); i++ {
		name := fmt.Sprint("widget-", i)
		owner := gossip.Owner(agents, f.electionKey(name))
		if countByOwner[owner] == perOwner {
			continue
		}
		ownerByWidget[name] = owner
		countByOwner[owner]++
		f.createWidget(name, keys...)
	}
	return ownerByWidget
}

// electionKey returns the key that agents hash to elect the owner of a Widget.
func (f *fixture) electionKey(widget string) string {
	return election.Key(f.resource, types.NamespacedName{Namespace: f.namespace, Name: widget})
}

// addKeys adds keys to status.nodes of the Widget "shared".
func (f *fixture) addKeys(keys ...string) {
	f.Helper()
	f.server.PatchStatus(f, f.resource, f.namespace, "shared", `{"status": `+statusWithKeys(keys)+"}")
}

// diffKeys returns an error unless every Widget has exactly the given keys.
func (f *fixture) diffKeys(want []string) error {
	list, err := f.server.Dynamic().Resource(f.resource).Namespace(f.namespace).List(f.Context(), metav1.ListOptions{})
	if err != nil {
		return err
	}
	if len(list.Items) == 0 {
		return errors.New("no Widget exists")
	}

	for _, widget := range list.Items {
		nodes, _, _ := unstructured.NestedMap(widget.Object, "status", "nodes")
		if err := diffNames(slices.Sorted(maps.Keys(nodes)), want); err != nil {
			return fmt.Errorf("keys of %s: %w", widget.GetName(), err)
		}
	}
	return nil
}

// waitForKeys waits until every Widget has exactly the given keys.
func (f *fixture) waitForKeys(want ...string) {
	f.Helper()
	apiserver.Eventually(f.T, "keys", func() error { return f.diffKeys(want) })
}

// assertKeys fails the test unless every Widget has exactly the given keys now.
func (f *fixture) assertKeys(want ...string) {
	f.Helper()
	if err := f.diffKeys(want); err != nil {
		f.Error(err)
	}
}

// listEvents maps the reason of each Event about the named object to the Event's count. If several Events have the same
// reason, it returns the highest count.
func (f *fixture) listEvents(namespace, name string) map[string]int64 {
	f.Helper()
	events := f.server.Dynamic().Resource(corev1.SchemeGroupVersion.WithResource("events")).Namespace(namespace)
	list, err := events.List(f.Context(), metav1.ListOptions{FieldSelector: "involvedObject.name=" + name})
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

// waitForEvent waits until the named object has an Event with the given reason.
func (f *fixture) waitForEvent(namespace, name, reason string) {
	f.Helper()
	f.waitFor("Event "+reason+" on "+name, func() bool { return f.listEvents(namespace, name)[reason] > 0 })
}

// newAgent adds an agent for the named node to the fixture and its gossip peers, but does not start it. The agent gets
// its own loopback IP and its own proxy to the API server.
func (f *fixture) newAgent(name string) *testAgent {
	f.Helper()
	a := &testAgent{
		f:          f,
		name:       name,
		ip:         apiserver.LoopbackIP(),
		proxy:      f.server.Proxy(f.T),
		configFile: filepath.Join(f.TempDir(), "config.yaml"),
	}
	f.agents[name] = a
	f.peers = append(f.peers, strconv.Quote(a.ip+":7947")) // the default gossip port
	return a
}

// writeConfig writes the fixture's configuration to the agent's file, and appends the given lines. A running agent
// reloads the file. mode defaults to Enforce and maxStale to 100%; f.options or the lines can override both.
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
	resource := fmt.Sprintf("{group: %s, version: v1, resource: widgets}", f.resource.Group)

	// The list of targets comes last, so that the first line of the options can add another target to it.
	content := minimalConfig
	content += fmt.Sprintf("gossip: {bindAddress: %s, keyFile: %s, %s}\n", a.ip, f.keyFile, discovery)
	content += fmt.Sprintf("http: {debugAddress: %q, metricsAddress: \"\"}\n", a.debugAddress)
	content += fmt.Sprintf("report: {name: %q}\n", f.reportName)
	content += fmt.Sprintf("entries:\n- {name: shared, resource: %s, namespace: %s, paths: [{path: status.nodes}], %s}",
		resource, f.namespace, f.target)
	writeFile(f.T, a.configFile, content+options+"\n")
}

// waitForMode waits until the agent has applied a configuration with the given mode.
func (a *testAgent) waitForMode(mode status.Mode) {
	a.f.Helper()
	a.f.waitFor("mode "+string(mode), func() bool { return a.agent.config.Load().AgentMode() == mode })
}

// waitForFirstSweep waits until the agent has a result for the target.
func (a *testAgent) waitForFirstSweep(target string) {
	a.f.Helper()
	a.f.waitFor("the first sweep", func() bool { return a.agent.recorder.Status(target) != nil })
}

// start runs the agent in the background until the agent is stopped or the test ends. The overrides modify the default
// Options. start writes a configuration file if there is none.
//
// When the test ends, a cleanup checks the agent's log for duplicate fields. The cleanup also prints the log if the
// test failed.
func (a *testAgent) start(overrides ...func(*Options)) {
	f := a.f
	f.Helper()
	if _, err := os.Stat(a.configFile); err != nil {
		a.writeConfig()
	}

	core, logs := observer.New(zap.InfoLevel)
	opts := a.defaultOptions(zap.New(core))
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
	// All goroutines of the agent inherit the profiler label, which lets TestNoGoroutineLeaks find them.
	go pprof.Do(ctx, pprof.Labels("agent", a.name), func(ctx context.Context) { result <- agent.Run(ctx) })

	f.Cleanup(func() {
		if f.Failed() {
			for _, entry := range logs.All() {
				f.Log(entry.Time.Format(time.StampMilli), entry.Level, entry.Message, entry.ContextMap())
			}
		}
		if a.agent == agent { // the test has neither stopped nor restarted it
			a.kill()
		}
		f.assertNoDuplicateLogFields(logs)
	})
}

// defaultOptions returns Options that send the agent's API requests through its proxy, subject its gossip to the
// fixture's packet loss, and make it reload, settle and rejoin sooner than in production.
func (a *testAgent) defaultOptions(log *zap.Logger) Options {
	return Options{
		ConfigFile: a.configFile,
		Node:       a.name,
		Version:    "test",
		API:        a.proxy.Config(),
		UserAgent:  "unstale-" + a.name,
		Log:        log,
		Gossip: func(cfg *gossip.Config) {
			cfg.RejoinInterval = 2 * time.Second
			cfg.RejoinProbability = 1
			cfg.Transport = a.newTransport
		},
		reloadInterval: time.Second,
		settleTime:     400 * time.Millisecond,
		// Most tests check only the result of a shutdown, so give each owner more time than in production. The
		// simulations cover the default timeouts on a fake clock.
		clearTimeout: 45 * time.Second,
		ownerTimeout: 10 * time.Second,
	}
}

// assertNoDuplicateLogFields fails the test if a log entry has two fields with the same key.
func (f *fixture) assertNoDuplicateLogFields(logs *observer.ObservedLogs) {
	f.Helper()
	for _, entry := range logs.All() {
		seen := sets.New[string]()
		for _, field := range entry.Context {
			if seen.Has(field.Key) {
				f.Errorf("log entry %q has duplicate field %q", entry.Message, field.Key)
			}
			seen.Insert(field.Key)
		}
	}
}

// newTransport returns a gossip transport that applies the fixture's packet loss.
func (a *testAgent) newTransport(cfg *memberlist.Config) (memberlist.NodeAwareTransport, error) {
	sockets, err := gossip.NewSocketTransport(cfg)
	if err != nil {
		return nil, err
	}
	return memnet.NewLossyTransport(sockets, func(protocol string, to netip.Addr) bool {
		rule := a.f.packetLoss.Load()
		if rule == nil { // the network is healthy
			return false
		}
		drop := *rule
		if drop(protocol, a.ip, to.String()) {
			return true
		}
		// A TCP connection also fails if the reverse direction is blocked.
		return protocol == "tcp" && drop(protocol, to.String(), a.ip)
	}), nil
}

// hasStarted reports whether the agent is running and has applied its first configuration. Only then is it safe to
// access its components.
func (a *testAgent) hasStarted() bool { return a.agent != nil && a.agent.config.Load().isApplied() }

// state returns the agent's current view of the election.
func (a *testAgent) state() *election.State { return a.agent.elector.State() }

// waitForExit marks the agent as stopped, waits until its Run method returns, and returns the result.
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

// kill simulates SIGKILL. It first cuts the agent off from the API server and from gossip, so that the shutdown has no
// visible effect. After the agent has stopped, kill clears the proxy's fault to allow a restart.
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

// injectFault applies a fault to the agent's requests of a class, such as "LIST nodes" (see apiserver.Class). The
// returned function reports whether such a request has arrived.
func (a *testAgent) injectFault(class string, fault apiserver.Fault) (triggered func() bool) {
	var arrived atomic.Bool
	fault.Before = func(*http.Request) { arrived.Store(true) }
	a.proxy.SetFault(apiserver.On(class, &fault))
	return arrived.Load
}

// startAgents starts an agent for each name, and waits until all agents of the fixture have elected their owners.
func (f *fixture) startAgents(names ...string) []*testAgent {
	f.Helper()
	var agents []*testAgent
	for _, name := range names {
		agents = append(agents, f.newAgent(name))
	}
	// Start them only now, so that each configuration lists all of them as peers.
	for _, a := range agents {
		a.start()
	}
	f.waitForMembers(len(f.agents))
	return agents
}

// startCluster creates Nodes, each with a running agent and a key in the shared Widget. It returns the names of the
// Nodes and their agents, in the same order.
func (f *fixture) startCluster(size int) ([]string, []*testAgent) {
	f.Helper()
	nodes := f.createNodes(size)
	f.createWidget("shared", nodes...)
	return nodes, f.startAgents(nodes...)
}

// startIsolatedAgents starts agents without gossip peers, so that each forms a cluster of its own. Unless a SweepReport
// reveals that other agents exist, each of them considers itself the owner of every resource.
func (f *fixture) startIsolatedAgents(names ...string) {
	f.Helper()
	for _, name := range names {
		a := f.newAgent(name)
		f.peers = nil // newAgent has added the agent to the peers
		a.start()
	}
	f.waitForMembers(1) // each agent sees only itself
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

// waitForMembers waits until each running agent sees the given number of eligible gossip members, including itself. The
// agent's election state must also match those members. The test fails at once if an agent exits.
func (f *fixture) waitForMembers(count int) {
	f.Helper()
	for _, a := range f.agents {
		if a.agent == nil {
			continue
		}
		apiserver.Eventually(f.T, "the election on "+a.name, func() error {
			if a.hasExited() {
				f.Fatalf("%s exited: %v", a.name, a.waitForExit())
			}
			return a.checkElectionSettled(count)
		})
	}
}

// hasExited reports whether Run has returned a result that waitForExit has not yet received.
func (a *testAgent) hasExited() bool { return len(a.result) > 0 }

// checkElectionSettled returns an error unless all of the following hold:
//   - The agent sees wantEligible eligible members.
//   - The agent's election state matches the current ranking of the members.
//   - Every member has been running for a grace period.
//
// The last condition exists because the election prefers members of that age, so the ranking can change until then. The
// condition does not apply if there is only one member, or if the grace period is too long to wait for.
func (a *testAgent) checkElectionSettled(wantEligible int) error {
	if !a.hasStarted() {
		return errors.New("not started")
	}

	gracePeriod := a.agent.config.Load().GracePeriod.Duration
	const tooLongToWait = 10 * time.Second
	requireMinAge := wantEligible > 1 && gracePeriod < tooLongToWait
	minAge := gracePeriod + time.Second // the elector notices a member's age within a second

	eligible := 0
	for _, member := range a.agent.cluster.Members() {
		if member.Eligible {
			eligible++
		}
		startTime := time.Unix(0, int64(member.Incarnation)) // the incarnation is the process's start time
		if requireMinAge && time.Since(startTime) < minAge {
			return fmt.Errorf("%s joined recently", member.Name)
		}
	}
	wantActive, _ := a.agent.elector.Ranking()
	if eligible != wantEligible {
		return fmt.Errorf("got %d eligible members, want %d", eligible, wantEligible)
	}

	state := a.state()
	if !slices.Equal(state.Active, wantActive) || state.IsActive != slices.Contains(wantActive, a.name) {
		return fmt.Errorf("got election state %+v, want the active set %v", state, wantActive)
	}
	return nil
}

// ownersOf returns the running agents that consider themselves the owner of a target; see ownsTarget. There can be
// several if the agents cannot see each other.
func (f *fixture) ownersOf(target string) []*testAgent {
	var owners []*testAgent
	for _, a := range f.agents {
		if a.hasStarted() && a.ownsTarget(target) {
			owners = append(owners, a)
		}
	}
	return owners
}

// ownsTarget reports whether the agent considers itself the owner of the named target. Owners are elected per resource.
// If the configuration lists the target's resources by name, ownsTarget checks only the first resource.
func (a *testAgent) ownsTarget(name string) bool {
	for _, target := range a.agent.config.Load().targets {
		if target.Name != name {
			continue
		}
		var resource types.NamespacedName // the zero value stands for the whole target
		if named := target.FixedKeys(); len(named) > 0 {
			resource = named[0]
		}
		state := a.state()
		return state.IsActive && state.Owner(&target, resource) == a.name
	}
	return false
}

// waitForOwner waits until exactly one agent considers itself the owner of the target, and returns that agent.
func (f *fixture) waitForOwner(target string) *testAgent {
	f.Helper()
	var owners []*testAgent
	f.waitFor("a single owner of "+target, func() bool {
		owners = f.ownersOf(target)
		return len(owners) == 1
	})
	return owners[0]
}

// getWidgetClass returns the apiserver.Class of the request that reads a Widget, which each sweep sends.
func (f *fixture) getWidgetClass() string { return "GET widgets." + f.resource.Group }

// patchWidgetClass returns the apiserver.Class of the request that removes keys from a Widget.
func (f *fixture) patchWidgetClass() string { return "PATCH widgets." + f.resource.Group + "/status" }

// patchCount returns the number of Widget patches that the agent has sent.
func (a *testAgent) patchCount() int { return a.proxy.Counts()[a.f.patchWidgetClass()] }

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

// resetRequests discards the recorded requests of all agents.
func (f *fixture) resetRequests() {
	for _, a := range f.agents {
		a.proxy.Reset()
	}
}

// assertPatches checks the number of Widget patches that all agents together have sent.
func (f *fixture) assertPatches(want int) {
	f.Helper()
	if got := f.requestCounts()[f.patchWidgetClass()]; got != want {
		f.Errorf("got %d patches, want %d", got, want)
	}
}

// waitForRequests waits until the agents together have sent count more requests of a class, such as "LIST nodes".
func (f *fixture) waitForRequests(class string, count int) {
	f.Helper()
	want := f.requestCounts()[class] + count
	f.waitFor("more "+class, func() bool { return f.requestCounts()[class] >= want })
}

// waitForSweeps waits until the agents have been sweeping for twice the grace period of fastConfig. Tests call it
// before they assert that a key was not removed. It measures time instead of counting sweeps, because the Node
// deletions of other tests trigger additional sweeps.
func (f *fixture) waitForSweeps() {
	f.Helper()
	const fastGracePeriod = time.Second
	f.waitForRequests(f.getWidgetClass(), 1) // each sweep reads the Widget
	start := time.Now()
	for time.Since(start) < 2*fastGracePeriod {
		f.waitForRequests(f.getWidgetClass(), 1)
	}
}

// interruptedRequest matches the errors of requests that were canceled or timed out, which depends on scheduling.
var interruptedRequest = regexp.MustCompile(`context canceled|context deadline exceeded|request did not complete within`)

// assertNoSweepWarnings fails the test if a sweep logged a warning or an error, for example because of a write conflict.
// Interrupted requests and agents without a Node are expected when a test stops agents or deletes Nodes.
func (f *fixture) assertNoSweepWarnings() {
	f.Helper()
	for _, a := range f.agents {
		for _, entry := range a.logs.All() {
			if entry.LoggerName != "sweep" || entry.Level < zap.WarnLevel {
				continue
			}
			fields := entry.ContextMap()
			interrupted := interruptedRequest.MatchString(fmt.Sprint(fields))
			agentWithoutNode := fields["reason"] == string(verdict.AgentWithoutNode)
			if !interrupted && !agentWithoutNode {
				f.Errorf("%s logged %q: %v", a.name, entry.Message, fields)
			}
		}
	}
}

// dropPackets drops the gossip traffic that the rule selects. The rule applies until the next call to dropPackets or
// healNetwork.
func (f *fixture) dropPackets(rule dropRule) { f.packetLoss.Store(&rule) }

// partition blocks gossip between the group and all other agents.
func (f *fixture) partition(group ...*testAgent) {
	ips := sets.New[string]()
	for _, a := range group {
		ips.Insert(a.ip)
	}
	f.dropPackets(func(_, from, to string) bool { return ips.Has(from) != ips.Has(to) })
}

func (f *fixture) healNetwork() { f.packetLoss.Store(nil) }
