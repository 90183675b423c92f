package agent

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"runtime/pprof"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// fastConfig shortens the grace period and the resync interval.
const fastConfig = "gracePeriod: 1s\nsweepInterval: 1s"

// forbidden fails a request at once. client-go would retry after a dropped connection.
var forbidden = apiserver.StatusFault(http.StatusForbidden, metav1.StatusReasonForbidden, `User "u" cannot access resource`)

// fixture runs agents in this process against a real API server. They gossip over loopback sockets, and clean the
// target "shared", which by default is one Widget of the same name. A Widget is a custom resource with a map in
// status.nodes. The keys of that map are node names, and the agents remove those that belong to no Node and no agent.
//
// Fixtures run in parallel and share Nodes, so another test can trigger a resync at any time. Gossip never declares a
// member dead. Failures, and all other behavior that involves time, are tested in test/integration/simulation.
type fixture struct {
	*testing.T
	server    *apiserver.Server
	resource  schema.GroupVersionResource
	namespace string
	agents    map[string]*testAgent

	// These fields are used when a configuration is written.
	keyFile    string
	reportName string
	peers      []string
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

// newFixture marks the test as parallel, and returns a fixture with its own Widget CRD, namespace and gossip key. It
// starts no agents. options are lines of YAML for their configuration.
func newFixture(t *testing.T, options ...string) *fixture {
	t.Helper()
	t.Parallel()
	server := apiserver.Shared(t)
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

// statusWithKeys returns the JSON of a Widget's status that has the given keys in its nodes map. The entries have
// an old UID and timestamp, which must not make them stale.
func statusWithKeys(keys []string) string {
	var fields []string
	for _, key := range keys {
		fields = append(fields, fmt.Sprintf(`%q: {"uid": "previous", "timestamp": "2020-01-01T00:00:00Z"}`, key))
	}
	return `{"nodes": {` + strings.Join(fields, ", ") + "}}"
}

// createWidget creates a Widget that has the given keys in status.nodes.
func (f *fixture) createWidget(name string, keys ...string) {
	f.Helper()
	const manifest = "apiVersion: %s/v1\nkind: Widget\nmetadata: {name: %s}\nstatus: %s\n"
	f.server.Apply(f, f.namespace, fmt.Sprintf(manifest, f.resource.Group, name, statusWithKeys(keys)))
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

// waitForEvent waits until the named object has an Event with the given reason.
func (f *fixture) waitForEvent(namespace, name, reason string) {
	f.Helper()
	events := f.server.Dynamic().Resource(corev1.SchemeGroupVersion.WithResource("events")).Namespace(namespace)
	opts := metav1.ListOptions{FieldSelector: "involvedObject.name=" + name + ",reason=" + reason}
	f.waitFor("Event "+reason+" on "+name, func() bool {
		list, err := events.List(f.Context(), opts)
		return err == nil && len(list.Items) > 0
	})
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
// reloads the file. enforce defaults to "*" and maxStale to 100%; f.options or the lines can override both.
func (a *testAgent) writeConfig(lines ...string) {
	f := a.f
	f.Helper()
	options := "\n" + f.options + "\n" + strings.Join(lines, "\n")
	if !strings.Contains(options, "\nenforce:") {
		options += "\nenforce: ['*']"
	}
	if !strings.Contains(options, "\nmaxStale:") {
		options += "\nmaxStale: 100%"
	}

	discovery := "peers: [" + strings.Join(f.peers, ", ") + "]"
	resource := fmt.Sprintf("{group: %s, version: v1, resource: widgets}", f.resource.Group)

	content := minimalConfig
	content += fmt.Sprintf("gossip: {bindAddress: %s, keyFile: %s, %s}\n", a.ip, f.keyFile, discovery)
	content += fmt.Sprintf("http: {debugAddress: %q, metricsAddress: \"\"}\n", a.debugAddress)
	content += fmt.Sprintf("report: {name: %q}\n", f.reportName)
	content += fmt.Sprintf("entries:\n- {name: shared, resource: %s, namespace: %s, paths: [{path: status.nodes}], %s}",
		resource, f.namespace, f.target)
	writeFile(f.T, a.configFile, content+options+"\n")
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
	opts := Options{
		ConfigFile: a.configFile,
		Node:       a.name,
		Version:    "test",
		API:        a.proxy.Config(),
		UserAgent:  "unstale-" + a.name,
		Log:        zap.New(core),
		Gossip: func(cfg *gossip.Config) {
			cfg.StartTime = time.Now().Add(-24 * time.Hour) // the owners would change as members reach the minimum age
			cfg.Transport = func(m *memberlist.Config) (memberlist.NodeAwareTransport, error) {
				// With probes, a live member that is starved of CPU could be declared dead.
				m.ProbeInterval = time.Hour
				m.ProbeTimeout = framework.Timeout
				m.TCPTimeout = framework.Timeout
				return gossip.NewSocketTransport(m)
			}
		},
		reloadInterval: time.Second,
		settleTime:     400 * time.Millisecond,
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

// hasStarted reports whether the agent is running and has applied its first configuration. Only then is it safe to
// access its components.
func (a *testAgent) hasStarted() bool { return a.agent != nil && a.agent.config.Load().isApplied() }

// stop simulates SIGTERM and returns the result of Run.
func (a *testAgent) stop() error {
	a.f.Helper()
	a.cancel()
	a.agent = nil
	select {
	case err := <-a.result:
		return err
	case <-time.After(framework.Timeout):
		a.f.Fatalf("%s did not exit", a.name)
		return nil
	}
}

// kill simulates SIGKILL. It first cuts the agent off from the API server and from gossip, so that the shutdown has no
// visible effect and waits for nothing. After the agent has stopped, kill clears the proxy's fault to allow a restart.
func (a *testAgent) kill() {
	a.proxy.SetFault(nil) // gossip can be closed only once the agent has started
	a.f.waitFor("the start or exit of "+a.name, func() bool { return a.hasStarted() || len(a.result) > 0 })
	a.proxy.SetFault(apiserver.OnEach(forbidden))
	if a.hasStarted() {
		a.agent.cluster.Close()
	}
	_ = a.stop()
	a.proxy.SetFault(nil)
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

// waitForMembers waits until each agent is active, and sees an active set of the given size.
func (f *fixture) waitForMembers(count int) {
	f.Helper()
	for _, a := range f.agents {
		f.waitFor("the election on "+a.name, func() bool {
			if len(a.result) > 0 {
				f.Fatalf("%s exited: %v", a.name, a.stop())
			}
			if !a.hasStarted() {
				return false
			}
			state := a.agent.elector.State()
			return state.IsActive && len(state.Active) == count
		})
	}
}

// patchWidgetClass returns the apiserver.Class of the request that removes keys from a Widget.
func (f *fixture) patchWidgetClass() string { return "PATCH widgets." + f.resource.Group + "/status" }
