//go:build !race

package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	jsonpatch "gopkg.in/evanphx/json-patch.v4"
	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/server"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kubeapi"
	faulty "github.com/unstale/unstale/test/network"
	"github.com/unstale/unstale/test/skip"
)

// These tests run without the race detector, which does not bear so many timers on a clock of their own.

// A reportWorld is a few agents with what keeps the SweepReport right: real gossip, and a small model of an API server.
// It lives on a clock of its own.
type reportWorld struct {
	*testing.T
	network faulty.Network
	random  *rand.Rand
	agents  map[string]*reportAgent // running agents by node; only the test goroutine writes, holding mu
	started int

	mu      sync.Mutex
	version int             // of the SweepReport; guarded by mu
	status  json.RawMessage // of the SweepReport; guarded by mu
	trouble bool            // the API server fails now and then; guarded by mu
	story   []string        // guarded by mu
}

// A reportAgent is one agent without its targets.
type reportAgent struct {
	*Agent
	parts []*part
}

func newReportWorld(t *testing.T, seed uint64) *reportWorld {
	w := &reportWorld{T: t, random: rand.New(rand.NewPCG(seed, 25)), agents: map[string]*reportAgent{},
		status: json.RawMessage("{}")}
	w.network.Delay = 5 * time.Millisecond
	return w
}

func (w *reportWorld) close() {
	for _, node := range slices.Sorted(maps.Keys(w.agents)) {
		w.end(node, true)
	}
	time.Sleep(time.Minute) // memberlist's last probes
	if w.Failed() {
		w.Log(strings.Join(w.story, "\n"))
	}
}

// now returns what the SweepReport says.
func (w *reportWorld) now() status.ReportStatus {
	w.mu.Lock()
	defer w.mu.Unlock()
	var s status.ReportStatus
	if err := json.Unmarshal(w.status, &s); err != nil {
		w.Fatal(err)
	}
	return s
}

func (w *reportWorld) say(format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.story = append(w.story, time.Now().Format("15:04:05 ")+fmt.Sprintf(format, args...))
}

// RoundTrip makes it an API server.
func (w *reportWorld) RoundTrip(r *http.Request) (*http.Response, error) {
	time.Sleep(time.Millisecond)
	var body []byte
	if r.Body != nil {
		body, _ = io.ReadAll(r.Body)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	luck := 1.0
	if w.trouble {
		luck = w.random.Float64()
	}
	code, answer := w.answer(r, body, luck < 0.1)
	if luck < 0.05 {
		return nil, errors.New("the answer is lost")
	}
	return &http.Response{StatusCode: code, Body: io.NopCloser(strings.NewReader(answer)), Header: http.Header{},
		Request: r}, nil
}

// answer does what is asked for. The caller holds mu.
func (w *reportWorld) answer(r *http.Request, body []byte, fails bool) (code int, answer string) {
	const report = "/apis/unstale.dev/v1alpha1/sweepreports/unstale"
	switch {
	case fails:
		return http.StatusServiceUnavailable, "no"
	case r.URL.Path == report && r.Method == http.MethodGet:
		return http.StatusOK, fmt.Sprintf(`{"metadata": {"resourceVersion": "%d"}, "status": %s}`, w.version, w.status)
	case r.URL.Path == report+"/status" && r.Method == http.MethodPatch:
		var patch struct {
			Metadata struct{ ResourceVersion string }
			Status   json.RawMessage
		}
		if err := json.Unmarshal(body, &patch); err != nil {
			w.Error(err)
		}
		if patch.Metadata.ResourceVersion != fmt.Sprint(w.version) {
			return http.StatusConflict, "changed"
		}
		next, err := jsonpatch.MergePatch(w.status, patch.Status)
		if err != nil {
			w.Error(err)
		}
		w.version, w.status = w.version+1, next
		return http.StatusOK, "{}"
	case strings.HasPrefix(r.URL.Path, "/api/v1/nodes/"): // all Nodes exist
		name := strings.TrimPrefix(r.URL.Path, "/api/v1/nodes/")
		return http.StatusOK, fmt.Sprintf(`{"kind": "PartialObjectMetadata", "metadata": {"name": %q, "uid": "u"}}`,
			name)
	case r.URL.Path == "/api/v1/nodes":
		var items []string
		for i := range 10 {
			items = append(items, fmt.Sprintf(`{"metadata": {"name": "node-%d", "uid": "u"}}`, i))
		}
		return http.StatusOK,
			`{"kind": "PartialObjectMetadataList", "apiVersion": "meta.k8s.io/v1", "metadata": {}, "items": [` +
				strings.Join(items, ",") + `]}`
	}
	w.Errorf("unexpected: %s %s", r.Method, r.URL)
	return http.StatusNotFound, "{}"
}

// start starts the agent of a node; its clock is that much off.
func (w *reportWorld) start(node string, off time.Duration) {
	w.started++
	client, err := kubeapi.NewClient(&rest.Config{Host: "http://api", Transport: w}, "unstale-test")
	if err != nil {
		w.Fatal(err)
	}
	c := &config.Config{Report: config.Report{Name: "unstale"}, SweepInterval: config.Duration(time.Minute),
		Grace: config.Duration(30 * time.Second)}
	a := &Agent{
		options: Options{Node: node, clearTimeout: defaultClearTimeout, ownerTimeout: defaultOwnerTimeout},
		log:     zap.NewNop(), client: client, config: c, generation: 1,
		metrics: newMetrics("test"), decisions: server.NewDecisions(node), events: newRecorder(client, node, zap.NewNop()),
	}
	a.cluster, err = gossip.New(gossip.Config{
		Name: node, Label: "world", Role: gossip.Agent, BindAddress: fmt.Sprintf("10.0.%d.%d", w.started/250,
			w.started%250+1), Port: 7947, Insecure: true,
		Transport: w.network.Transport, Peers: w.peers, RejoinProbability: 1, Started: time.Now().Add(off),
	})
	if err != nil {
		w.Fatal(err)
	}
	a.owners, a.evidence = newOwners(a), newEvidence(status.NewNodes(client), a.cluster)
	a.report, a.health = newReporter(a), newHealth(nil, func(bool) {}, zap.NewNop())
	a.cluster.Handle(stoppedQuestion, a.report.handleStopped)
	a.cluster.SetAble(true)
	a.cluster.SetConfig([6]byte{byte(w.started)}, 1, false)
	one := &reportAgent{Agent: a, parts: []*part{begin("gossip", nil, a.cluster.Run)}}
	<-a.cluster.Ready()
	one.parts = append(one.parts, begin("evidence", nil, func(ctx context.Context) error {
		return a.evidence.run(ctx, a.cluster.Subscribe())
	}),
		begin("report", nil, a.report.run))
	w.mu.Lock()
	w.agents[node] = one
	w.mu.Unlock()
}

func (w *reportWorld) peers(context.Context) ([]string, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	var peers []string
	for _, a := range w.agents {
		peers = append(peers, a.cluster.Address().String())
	}
	return peers, nil
}

// end ends an agent: with a word to the others as SIGTERM does, or without.
func (w *reportWorld) end(node string, killed bool) {
	a := w.agents[node]
	w.mu.Lock()
	delete(w.agents, node)
	w.mu.Unlock()
	if killed {
		w.network.Kill(node)
	} else if err := (step{"", a.options.clearTimeout, a.haveEntriesCleared}).take(); err != nil {
		w.say("%s leaves its entry: %v", node, err)
	} else {
		_ = step{"", serveTimeout, a.report.waitUntilQuiet}.take()
		time.Sleep(time.Duration(w.random.Int64N(int64(serveTimeout)))) // as if others asked it
		_ = a.cluster.Leave(gossip.LeaveTimeout)
	}
	for _, p := range slices.Backward(a.parts) {
		_ = p.end(context.Background())
	}
	a.cluster.Close()
}

// wrong returns what is wrong with the SweepReport; "": it has all agents that run, as they are. Of those that have
// died it may have the entries.
func (w *reportWorld) wrong(died map[string]bool) string {
	s := w.now()
	for node, a := range w.agents {
		self, _ := a.cluster.Member(node)
		if want := fmt.Sprintf("%x", self.Config); s.Nodes[node].Config != want ||
			s.Nodes[node].Generation != int64(self.Generation) {
			return fmt.Sprintf("%s has %+v, want %s of generation %d", node, s.Nodes[node], want, self.Generation)
		}
	}
	for node := range s.Nodes {
		if w.agents[node] == nil && !died[node] {
			return node + " is still there"
		}
	}
	return ""
}

// Whatever happens to agents and the network between them, the SweepReport is right again a few minutes later; after an
// hour or two also without those that died.
func TestReportHistories(t *testing.T) {
	skip.IfShort(t, "long randomized test")
	for seed := range histories() {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { reportHistory(t, uint64(seed)) })
		})
	}
}

func reportHistory(t *testing.T, seed uint64) {
	w := newReportWorld(t, seed)
	defer w.close()
	died := map[string]bool{}
	some := func(running bool) string {
		var nodes []string
		for i := range 7 {
			if node := fmt.Sprint("node-", i); (w.agents[node] != nil) == running {
				nodes = append(nodes, node)
			}
		}
		if len(nodes) == 0 {
			return ""
		}
		return nodes[w.random.IntN(len(nodes))]
	}
	start := func(node string, off time.Duration) {
		w.say("%s starts, its clock %s off", node, off)
		w.start(node, off)
		delete(died, node)
	}
	for i := range 5 {
		start(fmt.Sprint("node-", i), 0)
	}
	w.trouble = true
	for range 8 {
		time.Sleep(time.Duration(w.random.IntN(60)) * time.Second)
		running, other := some(true), some(false)
		switch what := w.random.IntN(7); {
		case what == 0 && other != "":
			start(other, time.Duration(w.random.IntN(3)-1)*time.Hour)
		case what == 1 && len(w.agents) > 2:
			w.say("%s stops", running)
			died[running] = true // it may not reach anybody
			w.end(running, false)
		case what == 2 && len(w.agents) > 2:
			w.say("%s dies", running)
			died[running] = true
			w.end(running, true)
		case what == 3:
			w.say("%s restarts in a loop", running)
			for range 5 {
				w.end(running, w.random.IntN(2) == 0)
				start(running, 0)
				time.Sleep(time.Duration(w.random.IntN(5000)) * time.Millisecond)
			}
		case what == 4:
			w.say("%s and %s are split from the others", running, other)
			w.network.Split(running, other)
		case what == 5:
			w.say("the split heals")
			w.network.Heal()
		case what == 6:
			w.say("%s has a new configuration", running)
			w.agents[running].cluster.SetConfig([6]byte{byte(w.random.IntN(256)), 1}, 2, w.random.IntN(2) == 0)
		}
	}
	w.network.Heal()
	w.mu.Lock()
	w.trouble = false
	w.mu.Unlock()
	begun := time.Now()
	for w.wrong(died) != "" {
		if time.Since(begun) > 5*time.Minute {
			t.Errorf("after 5 minutes: %s", w.wrong(died))
			return
		}
		time.Sleep(time.Second)
	}
	if seed%10 != 0 {
		return
	}
	time.Sleep(2*absentAfter + 10*time.Minute) // a new owner has to see for itself that they are absent
	if wrong := w.wrong(nil); wrong != "" {
		t.Errorf("after two hours: %s", wrong)
	}
}
