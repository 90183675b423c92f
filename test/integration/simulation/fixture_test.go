package simulation

import (
	"bytes"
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
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/agent"
	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/test/framework/memnet"
)

const (
	gossipPort = 7947
	// activeSetKey ranks the members for the active set. TestGoldenKeys in agent/election pins it.
	activeSetKey = "unstale.dev/active"
)

// fixture runs whole agents with one target, which covers all widgets.
type fixture struct {
	*apiServer
	// These fields apply to the agents that start afterward.
	network      *memnet.Network
	extraConfig  string               // top-level YAML fields
	targetName   string               // defaults to widgets
	targetConfig string               // fields of the target, in YAML flow style
	peerIPs      map[string]string    // by node; see usePeers
	setOptions   func(*agent.Options) // optional

	dir     string
	agents  map[string]*process // running agents by node
	members []*gossip.Cluster   // members that are not agents
	lastIP  netip.Addr
	logs    []string // of all agents: the level, logger, message and fields, separated by tabs
}

// process is one run of an agent.
type process struct {
	fixture *fixture
	conn    *connection
	handler http.Handler // serves the status page and the metrics
	cancel  context.CancelFunc
	done    chan error           // receives the result of Run
	want    v1alpha1.AgentStatus // what the SweepReport should say about the agent
	config  *config.Config       // what the agent should be using
}

// newFixture returns a cluster with six empty widgets, and no Nodes or agents. The caller must close it.
func newFixture(server *apiServer) *fixture {
	f := &fixture{
		apiServer: server,
		network:   &memnet.Network{Delay: latency},
		dir:       server.TempDir(),
		agents:    map[string]*process{},
		lastIP:    netip.MustParseAddr("10.0.0.0"),
	}
	for _, name := range numbered("widget", 6) {
		f.createWidget(name)
	}
	return f
}

// runScenario runs test with a new fixture. See withAPIServer for the clock and the locking rules.
func runScenario(t *testing.T, test func(*fixture)) {
	withAPIServer(t, func(server *apiServer) {
		f := newFixture(server)
		defer f.close()
		test(f)
	})
}

// runWithEachRoster runs a scenario once with the Service, and once with the n agents of startCluster(n) as static peers.
func runWithEachRoster(t *testing.T, n int, test func(*fixture)) {
	t.Run("Service", func(t *testing.T) { runScenario(t, test) })
	t.Run("static peers", func(t *testing.T) {
		runScenario(t, func(f *fixture) {
			f.usePeers(rankedNodes(n)...)
			test(f)
		})
	})
}

// close logs the trace if the test has failed, and stops all agents and gossip members.
func (f *fixture) close() {
	f.tracef("SweepReport: %s", mustMarshal(f.report.Status))
	f.logTrace()
	f.kill(sortedKeys(f.agents)...)
	for _, member := range f.members {
		f.unlocked(member.Close)
	}
}

// rankedNodes returns n node names in the order of their rank for the active set.
func rankedNodes(n int) []string { return gossip.Rank(numbered("node", n), activeSetKey, n) }

// addNodes creates Nodes, and their entries in all widgets.
func (f *fixture) addNodes(names ...string) {
	for _, name := range names {
		f.createNode(name)
	}
	f.addEntries(names...)
}

// addEntries adds an entry for each name to all widgets.
func (f *fixture) addEntries(names ...string) {
	for _, w := range f.widgets {
		for _, name := range names {
			w.Status.Nodes[name] = 1
		}
	}
}

// usePeers configures the agents with static peers instead of the Service. The given nodes are the peers.
func (f *fixture) usePeers(nodes ...string) {
	f.peerIPs = map[string]string{}
	for _, node := range nodes {
		f.lastIP = f.lastIP.Next()
		f.peerIPs[node] = f.lastIP.String()
	}
}

// addEndpoint adds a ready endpoint for the node's agent pod to the EndpointSlice, and returns it. Its IP is new, unless
// the node is a static peer.
func (f *fixture) addEndpoint(node string) *discoveryv1.Endpoint {
	f.lastIP = f.lastIP.Next()
	f.endpoints[node] = &discoveryv1.Endpoint{
		NodeName:   &node,
		Addresses:  []string{cmp.Or(f.peerIPs[node], f.lastIP.String())},
		Conditions: discoveryv1.EndpointConditions{Ready: new(true), Serving: new(true)},
	}
	return f.endpoints[node]
}

// writeConfig replaces the configuration file of the node's agent. extra holds additional top-level YAML fields. It
// returns the configuration, or nil if that is invalid. Everything is enforced, including node recovery, unless extra
// sets enforce or has BPF maps. $STATE stands for a directory of the node.
func (f *fixture) writeConfig(node, extra string) *config.Config {
	discovery := "service: {namespace: default, name: unstale}"
	if f.peerIPs != nil {
		var peers []string
		for _, peer := range sortedKeys(f.peerIPs) {
			peers = append(peers, fmt.Sprint(f.peerIPs[peer], ":", gossipPort))
		}
		discovery = "peers: " + string(mustMarshal(peers))
	}
	switch {
	case strings.Contains(extra, "enforce:"):
	case strings.Contains(extra, "bpfMaps:"): // enforcing one requires a container runtime, and no socket works in virtual time
		extra += "\nenforce: [widgets]"
	case strings.Contains(extra, "nodeRecovery:"):
		extra += "\nenforce: ['*', nodeRecovery]"
	default:
		extra += "\nenforce: ['*']"
	}
	content := fmt.Appendf(nil, `apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
gossip: {bindAddress: %s, insecure: true, %s}
http: {debugAddress: "", metricsAddress: ""}
entries:
- {name: %s, resource: {group: example.com, version: v1, resource: widgets}, paths: [{path: status.nodes}], %s}
%s
`, f.endpoints[node].Addresses[0], discovery, cmp.Or(f.targetName, "widgets"), f.targetConfig, extra)

	content = bytes.ReplaceAll(content, []byte("$STATE"), []byte(filepath.Join(f.dir, "state", node)))

	// Replace the file atomically, so that a running agent never reads a partial one.
	file := filepath.Join(f.dir, node)
	if err := os.WriteFile(file+".new", content, 0o600); err != nil {
		f.Fatal(err)
	}
	if err := os.Rename(file+".new", file); err != nil {
		f.Fatal(err)
	}

	cfg, _ := config.Parse(content)
	return cfg
}

// start starts an agent on each node, and advances the clock briefly to let the agents start up. age is the uptime that
// the agents advertise to their peers. The election avoids agents with a short uptime.
func (f *fixture) start(age time.Duration, nodes ...string) {
	for _, node := range nodes {
		f.startAgent(age, node)
	}
	f.advance(100 * time.Millisecond)
}

// startAgent runs one agent in the background. It first creates the Node, the Node's entries and the agent's endpoint
// if they are missing. age is the uptime that the agent advertises to its peers.
func (f *fixture) startAgent(age time.Duration, node string) {
	f.tracef("starting %s with age %s", node, age)
	f.addNodes(node)
	if f.endpoints[node] == nil {
		f.addEndpoint(node)
	}
	initial := f.writeConfig(node, f.extraConfig)

	p := &process{
		fixture: f,
		conn:    &connection{server: f.apiServer, client: node},
		done:    make(chan error, 1),
		want:    v1alpha1.AgentStatus{ConfigHash: initial.Hash().String(), Generation: 1, Applied: true, Paused: initial.Paused},
		config:  initial,
	}
	encoder := zapcore.NewConsoleEncoder(zapcore.EncoderConfig{
		LevelKey: "level", EncodeLevel: zapcore.CapitalLevelEncoder, NameKey: "logger", MessageKey: "msg",
	})
	logCore := zapcore.NewCore(encoder, zapcore.AddSync(p), zap.InfoLevel)
	// The Gossip hook runs later, and without holding mu.
	transport := f.network.Transport
	opts := agent.Options{
		ConfigFile: filepath.Join(f.dir, node),
		Node:       node,
		API:        p.conn.config(),
		Log:        zap.New(logCore),
		Gossip: func(cfg *gossip.Config) {
			cfg.Transport = transport
			cfg.StartTime = time.Now().Add(-age)
		},
	}
	if f.setOptions != nil {
		f.setOptions(&opts)
	}
	a, err := agent.New(opts)
	if err != nil {
		f.Fatal(err)
	}

	ctx, cancel := context.WithCancel(f.Context())
	p.cancel, p.handler = cancel, a.Handler()
	f.agents[node] = p
	go func() { p.done <- a.Run(ctx) }()
}

// Write adds a line of the agent's log to the fixture's logs and to the trace. A killed agent still runs its shutdown
// code in this process, so its output is dropped.
func (p *process) Write(line []byte) (int, error) {
	p.fixture.mu.Lock()
	defer p.fixture.mu.Unlock()
	if !p.conn.killed {
		text := strings.TrimSpace(string(line))
		p.fixture.logs = append(p.fixture.logs, text)
		p.fixture.tracef("%.200s", text)
	}
	return len(line), nil
}

// startCluster starts n agents, waits until they are idle, and returns their nodes in rank order.
func (f *fixture) startCluster(n int) []string {
	f.Helper()
	f.start(time.Hour, rankedNodes(n)...)
	f.advance(time.Minute)
	f.eventually(time.Minute, f.isReady, f.listsAgents())
	return rankedNodes(n)
}

// peers returns the gossip addresses of all endpoints. It serves as gossip.Config.Peers. Gossip calls it without
// holding mu, so peers takes the lock itself.
func (f *fixture) peers(context.Context) ([]string, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	var addresses []string
	for _, e := range f.endpoints {
		addresses = append(addresses, fmt.Sprint(e.Addresses[0], ":", gossipPort))
	}
	return addresses, nil
}

// stop shuts agents down concurrently, as SIGTERM does, waits for them to exit, and removes their endpoints. It returns
// the errors with which they exited.
func (f *fixture) stop(nodes ...string) (err error) {
	f.tracef("stopping %v", nodes)
	for _, node := range nodes {
		f.endpoints[node].Conditions.Terminating = new(true)
		f.agents[node].cancel()
	}
	for _, node := range nodes {
		done := f.agents[node].done
		f.unlocked(func() { err = errors.Join(err, <-done) })
		delete(f.agents, node)
		delete(f.endpoints, node)
	}
	return err
}

// stopCleanly stops the agents on the given nodes. Each agent must exit without an error, and its key in the
// SweepReport's status.nodes must be gone by then. The keys must exist beforehand, or the check would prove nothing.
func (f *fixture) stopCleanly(nodes ...string) {
	f.Helper()
	if !sets.KeySet(f.report.Status.Nodes).HasAll(nodes...) {
		f.Fatalf("not all of %v have a key to clear", nodes)
	}
	if err := f.stop(nodes...); err != nil {
		f.Fatalf("stop %v: %v", nodes, err)
	}
	if sets.KeySet(f.report.Status.Nodes).HasAny(nodes...) {
		f.Fatalf("got keys %v in the SweepReport, want none for the stopped agents %v", sortedKeys(f.report.Status.Nodes), nodes)
	}
}

// kill simulates SIGKILL. It cuts the agents off from the API server and from gossip, so that they cannot clean up. The
// agents' endpoints remain.
func (f *fixture) kill(nodes ...string) {
	f.tracef("killing %v", nodes)
	for _, node := range nodes {
		f.agents[node].conn.killed = true
		f.network.Kill(node)
		f.agents[node].cancel()
		delete(f.agents, node)
	}
}

// join adds a gossip member that is not an agent and has no endpoint. The member advertises itself as eligible for the
// active set, but does no work. It answers every request with the given response, where nil means success.
func (f *fixture) join(name string, response error) *gossip.Cluster {
	return f.joinWithHandler(name, func(_ gossip.Request, respond func(error)) { respond(response) })
}

func (f *fixture) joinWithHandler(name string, handler gossip.Handler) *gossip.Cluster {
	f.lastIP = f.lastIP.Next()
	member, err := gossip.New(gossip.Config{
		Name:        name,
		Label:       "cluster", // agents use the UID of kube-system, which is "cluster" in the fake API server
		Role:        gossip.RoleAgent,
		StartTime:   time.Now().Add(-time.Hour),
		BindAddress: f.lastIP.String(),
		Port:        gossipPort,
		Insecure:    true,
		Transport:   f.network.Transport,
		Peers:       f.peers,
	})
	if err != nil {
		f.Fatal(err)
	}

	member.SetEligible(true)
	// These are the RPC methods that agents use to clear the entries of an agent that is stopping.
	for _, method := range []string{"clear", "running"} {
		member.Handle(method, handler)
	}

	go func() {
		if err := member.Run(f.Context()); err != nil {
			f.Error(err)
		}
	}()
	f.members = append(f.members, member)
	return member
}

// injectOn applies a fault to every request with the given action, such as "get nodes". If clients are given, only
// their requests are affected. It replaces any previous injection.
func (f *fixture) injectOn(action string, injected fault, clients ...string) {
	f.inject = func(req request) fault {
		if req.action == action && (clients == nil || slices.Contains(clients, req.client)) {
			return injected
		}
		return fault{}
	}
}

// condition returns an error while it does not hold.
type condition func() error

// checkAll returns the errors of all conditions that do not hold.
func checkAll(conditions []condition) (err error) {
	for _, check := range conditions {
		err = errors.Join(err, check())
	}
	return err
}

// expect fails the test unless all conditions hold now.
func (f *fixture) expect(conditions ...condition) {
	f.Helper()
	f.eventually(0, conditions...)
}

// eventually advances the clock until all conditions hold, and fails the test after timeout.
func (f *fixture) eventually(timeout time.Duration, conditions ...condition) {
	f.Helper()
	for start := time.Now(); checkAll(conditions) != nil; f.advance(time.Second) {
		if time.Since(start) >= timeout {
			f.Fatalf("at %s: %v", time.Now().Format(time.TimeOnly), checkAll(conditions))
		}
	}
}

// consistently advances the clock by d, and fails the test unless all conditions hold every second.
func (f *fixture) consistently(d time.Duration, conditions ...condition) {
	f.Helper()
	for start := time.Now(); time.Since(start) < d; f.advance(time.Second) {
		f.expect(conditions...)
	}
}

// compare returns an error unless got and want are semantically equal. The error message starts with the given subject.
func compare[T any](subject string, got, want T) error {
	if equality.Semantic.DeepEqual(got, want) {
		return nil
	}
	return fmt.Errorf("%s: got %+v, want %+v", subject, got, want)
}

// hasState holds if the SweepReport has the given state, and a Ready condition that is True only for OK and Partial.
func (f *fixture) hasState(want v1alpha1.State) condition {
	return func() error {
		state, message := f.report.Status.State(f.now())
		ready := meta.IsStatusConditionTrue(f.report.Status.Conditions, v1alpha1.ConditionReady)
		return errors.Join(compare("state ("+message+")", state, want), compare("Ready", ready, want == v1alpha1.OK || want == v1alpha1.Partial))
	}
}

func (f *fixture) isReady() error { return f.hasState(v1alpha1.OK)() }

// listsAgents holds if the SweepReport's status.nodes has the expected status for each running agent, and no other
// keys. The tolerated nodes are an exception: each may still have a key after its agent has stopped.
func (f *fixture) listsAgents(tolerated ...string) condition {
	return func() error {
		got := maps.Clone(f.report.Status.Nodes)
		maps.DeleteFunc(got, func(node string, _ v1alpha1.AgentStatus) bool {
			return f.agents[node] == nil && slices.Contains(tolerated, node)
		})
		want := map[string]v1alpha1.AgentStatus{}
		for node, p := range f.agents {
			want[node] = p.want
		}
		return compare("status.nodes", got, want)
	}
}

// owners returns how many resources each agent owns, according to the SweepReport.
func (f *fixture) owners() map[string]int64 {
	owners := map[string]int64{}
	for _, target := range f.report.Status.Targets {
		for _, row := range target.Owners {
			owners[row.Name] += row.SweptResources
		}
	}
	return owners
}

// hasOwners holds if the SweepReport shows the expected number of widgets for each owner. want is keyed by agent name.
func (f *fixture) hasOwners(want map[string]int64) condition {
	return func() error { return compare("owners", f.owners(), want) }
}

// isOwnedBy holds if the given agents own the widgets. It computes how many widgets the election assigns to each agent
// of that active set, and compares these numbers with the SweepReport.
func (f *fixture) isOwnedBy(active ...string) condition {
	want := map[string]int64{}
	for name := range f.widgets {
		want[widgetOwner(active, name)]++
	}
	return f.hasOwners(want)
}

// widgetOwner returns the agent among active that the election chooses for the named widget. The empty name stands for
// the target as a whole.
func widgetOwner(active []string, name string) string {
	key := election.Key(widgetResource, types.NamespacedName{Namespace: "default", Name: name})
	return gossip.Owner(active, key)
}

// widgetOwnedBy returns a name for a new widget, which the election assigns to owner.
func widgetOwnedBy(active []string, owner string) string {
	names := numbered("named", 100)
	return names[slices.IndexFunc(names, func(name string) bool { return widgetOwner(active, name) == owner })]
}

// isWatchedBy holds if the agents on the given nodes have one open Node watch each, and no other client has any.
func (f *fixture) isWatchedBy(nodes ...string) condition {
	return func() error {
		var got []string
		for _, w := range f.openWatches() {
			got = append(got, w.client)
		}
		slices.Sort(got)
		want := slices.Sorted(slices.Values(nodes))
		return compare("Node watches", got, want)
	}
}

// hasRequests holds if the API server has received exactly the wanted number of requests with the given action. Tests
// restart the count by clearing f.requests.
func (f *fixture) hasRequests(action string, want int) condition {
	return func() error { return compare(action, f.requests[action], want) }
}

func (f *fixture) hasAtMostRequests(action string, limit int) condition {
	return func() error { return compare(action, f.requests[action], min(f.requests[action], limit)) }
}

// hasNoWritesBy holds if the given agents have not written to any widget or Node.
func (f *fixture) hasNoWritesBy(nodes ...string) condition {
	return func() (err error) {
		for _, node := range nodes {
			err = errors.Join(err, compare("writes by "+node, f.writes[node], 0))
		}
		return err
	}
}

// hasEvent holds if the named object has an Event with the given reason.
func (f *fixture) hasEvent(name, reason string) condition {
	return func() error { return compare(name+" has the Event "+reason, f.events.Has(name+" "+reason), true) }
}

// logsMatching returns the log lines of all agents that match a regular expression.
func (f *fixture) logsMatching(pattern string) []string {
	re := regexp.MustCompile(pattern)
	return slices.DeleteFunc(slices.Clone(f.logs), func(line string) bool { return !re.MatchString(line) })
}

// hasNoSweepWarnings holds if no sweep has logged a warning or an error, for example about a write conflict.
func (f *fixture) hasNoSweepWarnings() error {
	return compare("warnings", f.logsMatching(`^(WARN|ERROR)\tsweep\t`), nil)
}

// hasEntries holds if every widget has an entry for each of the nodes.
func (f *fixture) hasEntries(nodes ...string) condition { return f.entriesExist(true, nodes...) }

// hasNoEntries holds if no widget has an entry for any of the nodes.
func (f *fixture) hasNoEntries(nodes ...string) condition { return f.entriesExist(false, nodes...) }

// entriesExist implements hasEntries and hasNoEntries.
func (f *fixture) entriesExist(want bool, nodes ...string) condition {
	return func() error {
		for name, w := range f.widgets {
			for _, node := range nodes {
				if _, got := w.Status.Nodes[node]; got != want {
					return compare(name+" has an entry for "+node, got, want)
				}
			}
		}
		return nil
	}
}

// addStaleEntries creates Nodes with entries, and deletes the Nodes once the agents have seen them.
func (f *fixture) addStaleEntries(nodes ...string) {
	f.addNodes(nodes...)
	f.advance(time.Second)
	for _, node := range nodes {
		f.deleteNode(node)
	}
}

// expectCleanup creates and deletes a Node. It expects the Node's entries to remain for the grace period, and then to be
// removed with one patch per widget. The entries of existing Nodes must remain.
func (f *fixture) expectCleanup() {
	f.Helper()
	patches := f.requests["patch widgets"]
	f.addStaleEntries("deleted")
	f.consistently(gracePeriod, f.hasEntries("deleted"))
	f.advance(3 * time.Second)
	f.expect(
		f.hasNoEntries("deleted"),
		f.hasEntries(sortedKeys(f.nodes)...),
		f.hasRequests("patch widgets", patches+len(f.widgets)),
	)
}
