//go:build !race

package agent

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	jsonpatch "gopkg.in/evanphx/json-patch.v4"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kubeapi"
	"github.com/unstale/unstale/test/skip"
)

// Random histories of a cluster in which two agents, not one, keep the same resource clean: Nodes are deleted,
// registered again, and deleted for good; agents are killed, cut off, and started again; the API server is down,
// slow, or restored from an old copy; a resource is made anew. Writers write their node's entry once and do not renew
// it. What decides and writes is the real code, over an API server and a clock of the test's own.
//
// Whenever an entry is removed, the API server looks back: was it anybody's who lives?
//
// It runs without the race detector, which takes four times as long.
func TestHistories(t *testing.T) {
	skip.IfShort(t, "long randomized test")
	for seed := range uint64(histories()) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { newHistory(t, seed, seed%2 == 0).run() })
		})
	}
}

// histories is how many random histories of each kind there are: UNSTALE_HISTORIES, or few.
func histories() int {
	if n, err := strconv.Atoi(os.Getenv("UNSTALE_HISTORIES")); err == nil {
		return n
	}
	return 15
}

const (
	historyGrace    = time.Minute
	historyInterval = 2 * time.Minute
	historyLength   = 3 * time.Hour
	historyQuiet    = 8 * time.Hour // what comes back again and again waits longer each time
	historyMachine  = 12
)

// A machine has a Node, an agent and an entry, and loses each on its own.
type machine struct {
	name     string
	alive    bool
	agent    bool
	exists   bool        // its Node
	changes  []time.Time // when its Node came and went, in turn
	flapping time.Duration
}

// A history is a cluster, and the API server that the agents talk to.
type history struct {
	*testing.T
	random  *rand.Rand // used by the goroutine that makes things happen only
	trusted bool       // all names are nodes'
	log     strings.Builder

	mu       sync.Mutex // guards all below
	machines map[string]*machine
	uid      int
	entries  map[string]string    // by node
	last     map[string]string    // what was written last
	version  int                  // of the entries
	written  map[string]time.Time // when each was written last
	removals map[string]int       // of a node's entries, by owner and node, since its Node was there last
	remover  map[string]string    // who removed a node's entry last
	down     bool
	delays   []time.Duration // of the next writes
	removed  int
	started  int // owners
	owners   []*historyOwner
	backup   *historyBackup
}

// A historyBackup is a copy of etcd.
type historyBackup struct {
	nodes   map[string]bool
	entries map[string]string
}

// A historyOwner is an agent that takes itself for the owner.
type historyOwner struct {
	name    string
	members *fakeMembers
	seen    map[string]time.Time // since when it sees each member
	last    map[string]time.Time // when it saw each that has left
	worker  *worker
}

func newHistory(t *testing.T, seed uint64, trusted bool) *history {
	return &history{
		T: t, trusted: trusted, random: rand.New(rand.NewPCG(seed, 24)), machines: map[string]*machine{},
		entries: map[string]string{},
		last:    map[string]string{}, written: map[string]time.Time{}, removals: map[string]int{},
		remover: map[string]string{},
	}
}

func (h *history) say(format string, args ...any) {
	fmt.Fprintf(&h.log, "%s %s\n", time.Now().Format("15:04:05.000"), fmt.Sprintf(format, args...))
}

// wrong fails the test with all that has happened. The caller holds mu.
func (h *history) wrong(format string, args ...any) {
	h.say(format, args...)
	h.Errorf(format, args...)
	lines := strings.Split(h.log.String(), "\n")
	h.Log(strings.Join(lines[max(0, len(lines)-100):], "\n"))
}

func (h *history) run() {
	if !h.trusted {
		h.entries["default"] = `{"no": "node"}`
	}
	for i := range historyMachine {
		h.boot(fmt.Sprint("node-", i))
	}
	h.boot("node-x.example.net")
	for range 2 {
		h.startOwner()
	}
	end := time.Now().Add(historyLength)
	for time.Now().Before(end) && !h.Failed() {
		time.Sleep(time.Duration(1+h.random.IntN(20000)) * time.Millisecond)
		h.mu.Lock()
		h.happen()
		h.mu.Unlock()
	}
	h.mu.Lock()
	h.down = false
	for _, m := range h.machines {
		m.flapping = 0
		if m.alive {
			h.register(m, true)
			h.setAgent(m, true)
		}
	}
	h.mu.Unlock()
	time.Sleep(historyQuiet)
	h.mu.Lock()
	for name := range h.entries {
		if m := h.machines[name]; h.trusted && !m.alive && !h.Failed() {
			h.wrong("at the end the entry of %s is left, which is gone", name)
		}
	}
	if !h.trusted && h.entries["default"] == "" {
		h.wrong("an entry that is no node's is gone")
	}
	if h.removed == 0 {
		h.Error("nothing was removed: this shows little")
	}
	h.mu.Unlock()
	for len(h.owners) > 0 {
		h.stopOwner(0)
	}
}

// happen lets one thing happen. The caller holds mu.
func (h *history) happen() {
	names := slices.Sorted(maps.Keys(h.machines))
	m := h.machines[names[h.random.IntN(len(names))]]
	chance := h.random.IntN(100)
	switch {
	case chance < 14 && m.alive: // registered again
		h.register(m, false)
		h.after(time.Duration(h.random.IntN(3000))*time.Millisecond, func() { h.register(m, m.alive) })
	case chance < 18 && m.alive && m.flapping == 0: // again and again, at times that fit those of the checks
		m.flapping = historyGrace
		h.flap(m)
	case chance < 30 && m.alive: // the machine dies
		m.alive, m.flapping = false, 0
		h.say("%s dies", m.name)
		h.after(time.Duration(h.random.IntN(10))*time.Second, func() { h.setAgent(m, false) })
		h.after(time.Duration(h.random.IntN(300))*time.Second, func() { h.register(m, m.alive) })
	case chance < 45 && !m.alive: // one of that name is made
		h.boot(m.name)
	case chance < 60 && m.alive:
		h.setAgent(m, !m.agent)
	case chance < 68 && m.alive: // its Node is deleted by mistake, and its kubelet started again some time
		h.register(m, false)
		h.after(time.Duration(h.random.IntN(1200))*time.Second, func() { h.register(m, m.alive) })
	case chance < 72 && m.alive:
		h.write(m)
	case chance < 76: // an operator, or a confused controller, writes an entry again
		h.write(m)
	case chance < 80: // a split, or its end
		o := h.owners[h.random.IntN(len(h.owners))]
		for _, name := range names {
			m := h.machines[name]
			h.show(o, m, m.agent && (m.name < "node-5" || h.random.IntN(2) == 0))
		}
	case chance < 84:
		h.down = true
		h.after(time.Duration(h.random.IntN(90))*time.Second, func() { h.down = false })
	case chance < 90:
		h.delays = append(h.delays, time.Duration(h.random.IntN(9000))*time.Millisecond)
	case chance < 92:
		h.say("the resource is made anew")
		h.uid++
		for name := range h.entries {
			h.written[name] = time.Now()
		}
	case chance < 94:
		h.saveOrRestore()
	case chance < 95:
		h.say("the API server loses all Nodes")
		for _, m := range h.machines {
			h.register(m, false)
			h.after(4*time.Minute, func() { h.register(m, m.alive) })
		}
	default:
		i := h.random.IntN(len(h.owners))
		h.mu.Unlock()
		h.stopOwner(i)
		h.startOwner()
		h.mu.Lock()
	}
}

// after has something happen later.
func (h *history) after(d time.Duration, do func()) {
	time.AfterFunc(d, func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		do()
	})
}

// flap has a Node registered again at regular times, for half a second each.
func (h *history) flap(m *machine) {
	if m.flapping == 0 {
		return
	}
	h.register(m, false)
	h.after(500*time.Millisecond, func() { h.register(m, m.alive) })
	h.after(m.flapping, func() { h.flap(m) })
}

// boot makes a machine with all that belongs to it.
func (h *history) boot(name string) {
	m := h.machines[name]
	if m == nil {
		m = &machine{name: name}
		h.machines[name] = m
	}
	m.alive = true
	h.register(m, true)
	h.write(m)
	h.setAgent(m, name != "node-0") // which runs none
}

func (h *history) register(m *machine, exists bool) {
	if m.exists != exists {
		h.say("the Node %s exists: %t", m.name, exists)
		m.exists, m.changes = exists, append(m.changes, time.Now())
		for _, o := range h.owners {
			delete(h.removals, o.name+m.name)
		}
	}
}

func (h *history) setAgent(m *machine, runs bool) {
	if m.agent != runs {
		h.say("the agent of %s runs: %t", m.name, runs)
		m.agent = runs
	}
	for _, o := range h.owners {
		h.show(o, m, runs)
	}
}

// write writes a machine's entry: another one than is there, or, where it was removed, the same again byte for byte.
func (h *history) write(m *machine) {
	if _, there := h.entries[m.name]; there || h.last[m.name] == "" {
		h.version++
		h.last[m.name] = fmt.Sprintf(`{"version": %d}`, h.version)
	}
	h.entries[m.name], h.written[m.name] = h.last[m.name], time.Now()
	h.say("the entry of %s is written: %s", m.name, h.last[m.name])
}

func (h *history) saveOrRestore() {
	if h.backup == nil {
		h.backup = &historyBackup{map[string]bool{}, maps.Clone(h.entries)}
		for name, m := range h.machines {
			h.backup.nodes[name] = m.exists
		}
		return
	}
	h.say("etcd is restored")
	for _, name := range slices.Sorted(maps.Keys(h.machines)) {
		m := h.machines[name]
		h.register(m, h.backup.nodes[name])
		h.after(time.Duration(h.random.IntN(600))*time.Second, func() { h.register(m, m.alive) })
	}
	for name, entry := range h.backup.entries {
		if _, there := h.entries[name]; there {
			delete(h.written, name) // an owner that did not look meanwhile saw nothing else
		} else {
			h.written[name] = time.Now()
		}
		h.entries[name], h.last[name] = entry, entry
	}
	h.backup = nil
}

// show lets an owner see, or no longer see, a member.
func (h *history) show(o *historyOwner, m *machine, alive bool) {
	o.members.mu.Lock()
	before := o.members.alive[m.name]
	if alive {
		o.members.alive[m.name] = true
	} else {
		delete(o.members.alive, m.name)
	}
	o.members.answers[m.name] = m.agent
	o.members.mu.Unlock()
	if before == alive {
		return
	}
	delete(h.removals, o.name+m.name)
	changes := gossip.Changes{Departed: []string{m.name}}
	o.last[m.name] = time.Now()
	if delete(o.seen, m.name); alive {
		changes, o.seen[m.name] = gossip.Changes{Joined: []string{m.name}}, time.Now()
	}
	o.worker.evidence.changed(changes)
	o.worker.changed(changes)
}

func (h *history) startOwner() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.started++
	o := &historyOwner{name: fmt.Sprint("owner-", h.started), seen: map[string]time.Time{},
		last: map[string]time.Time{}}
	o.members = &fakeMembers{alive: map[string]bool{}, answers: map[string]bool{}}
	client, err := kubeapi.NewClient(&rest.Config{Host: "http://api", Transport: &historyTransport{h, o}},
		"unstale-test")
	if err != nil {
		h.Fatal(err)
	}
	target := status.Target{
		Name: "history", Resource: schema.GroupVersionResource{Group: "example.com", Version: "v1",
			Resource: "widgets"}, Namespace: "ns", Names: []string{"shared"},
		Paths: []document.EntryPath{{Path: document.FieldPath{"status", "nodes"}}}, Mode: status.Enforce,
		GracePeriod: historyGrace, MaxRemovals: 50, Trusted: h.trusted,
	}
	evidence := newEvidence(status.NewNodes(client), o.members)
	ctx, cancel := context.WithCancel(context.Background())
	o.worker = &worker{
		target: &target, sweeper: status.NewSweeper(target, client, evidence, zap.NewNop()), evidence: evidence,
		slots: make(slots, 1), log: zap.NewNop(), poke: make(chan struct{}, 1), done: make(chan struct{}),
		cancel: cancel,
		record: func(status.Mode, *status.TargetReport, time.Duration) {},
	}
	o.worker.sweeper.Wait = o.worker.pause
	for _, m := range h.machines {
		h.show(o, m, m.agent)
	}
	h.owners = append(h.owners, o)
	h.say("%s starts", o.name)
	go o.worker.run(ctx, historyInterval)
}

func (h *history) stopOwner(i int) {
	h.mu.Lock()
	o := h.owners[i]
	h.owners = slices.Delete(h.owners, i, i+1)
	h.mu.Unlock()
	o.worker.cancel()
	<-o.worker.done
}

// A historyTransport is an owner's way to the API server.
type historyTransport struct {
	*history
	owner *historyOwner
}

func (h *historyTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	var body []byte
	if r.Body != nil {
		body, _ = io.ReadAll(r.Body)
	}
	time.Sleep(5 * time.Millisecond)
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.down {
		return nil, errors.New("connection refused")
	}
	answer := func(code int, value any) (*http.Response, error) {
		text, err := json.Marshal(value)
		if err != nil {
			return nil, err
		}
		return &http.Response{StatusCode: code, Header: http.Header{}, Body: io.NopCloser(bytes.NewReader(text)),
			Request: r}, nil
	}
	type object = map[string]any
	switch name, isNode := strings.CutPrefix(r.URL.Path, "/api/v1/nodes/"); {
	case isNode:
		if m := h.machines[name]; m != nil && m.exists {
			return answer(http.StatusOK,
				object{"kind": "PartialObjectMetadata", "metadata": object{"name": name, "uid": "u"}})
		}
		return answer(http.StatusNotFound, object{
			"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": http.StatusNotFound,
			"reason": "NotFound", "details": object{"kind": "nodes", "name": name},
		})
	case r.URL.Path == "/api/v1/nodes":
		items := []object{}
		for name, m := range h.machines {
			if m.exists {
				items = append(items, object{"metadata": object{"name": name, "uid": "u"}})
			}
		}
		return answer(http.StatusOK, object{"kind": "PartialObjectMetadataList", "metadata": object{}, "items": items})
	case r.URL.Path == "/apis/example.com/v1":
		return answer(http.StatusOK,
			object{"kind": "APIResourceList", "resources": []object{{"name": "widgets"}, {"name": "widgets/status"}}})
	case r.Method == http.MethodPatch:
		if err := h.patch(r, body); err != nil {
			return nil, err
		}
	}
	return answer(http.StatusOK, json.RawMessage(h.resource()))
}

// resource is the shared resource. The caller holds mu.
func (h *history) resource() []byte {
	var entries []string
	for _, name := range slices.Sorted(maps.Keys(h.entries)) {
		entries = append(entries, fmt.Sprintf("%q: %s", name, h.entries[name]))
	}
	return fmt.Appendf(nil,
		`{"metadata": {"namespace": "ns", "name": "shared", "uid": "%d"}, "status": {"nodes": {%s}}}`, h.uid,
		strings.Join(entries, ", "))
}

// patch applies a write, perhaps some time after it was sent, and looks whether what it removes may go. The caller
// holds mu.
func (h *historyTransport) patch(r *http.Request, body []byte) error {
	if len(h.delays) > 0 {
		delay := h.delays[0]
		h.delays = h.delays[1:]
		limit, err := time.ParseDuration(r.URL.Query().Get("timeout"))
		if err != nil {
			limit = time.Hour
		}
		h.mu.Unlock()
		time.Sleep(min(delay, limit))
		h.mu.Lock()
		if delay > limit {
			return errors.New("the API server has given it up")
		}
	}
	patch, err := jsonpatch.DecodePatch(body)
	if err != nil {
		h.wrong("no patch: %s", body)
		return err
	}
	after, err := patch.Apply(h.resource())
	if err != nil {
		h.say("a write is refused: %v", err)
		return err
	}
	var left struct {
		Status struct {
			Nodes map[string]json.RawMessage `json:"nodes"`
		} `json:"status"`
	}
	if err := json.Unmarshal(after, &left); err != nil {
		return err
	}
	for name := range h.entries {
		if left.Status.Nodes[name] == nil {
			h.checkRemoval(name)
			delete(h.entries, name)
			h.removed++
		}
	}
	return nil
}

// checkRemoval fails the test if the entry that is removed at this moment belongs to a living node. The caller holds
// mu.
func (h *historyTransport) checkRemoval(name string) {
	m, now := h.machines[name], time.Now()
	h.say("%s removes the entry of %s", h.owner.name, name)
	if m == nil {
		h.wrong("%s is no node", name)
		return
	}
	if !slices.ContainsFunc(slices.Collect(maps.Values(h.machines)), func(m *machine) bool {
		return m.exists || now.Sub(m.changes[len(m.changes)-1]) < 7*time.Second // when the last check was
	}) {
		h.wrong("the entry of %s is removed, and no Node can be read", name)
	}
	// From the last change back: how long the Node has been there, or away, and how much of the last grace it was
	// there.
	there, exists, until := time.Duration(0), m.exists, now
	for _, at := range slices.Backward(m.changes) {
		from := at
		if from.Before(now.Add(-historyGrace)) {
			from = now.Add(-historyGrace)
		}
		if exists {
			there += until.Sub(from)
		}
		if exists, until = !exists, from; from.Equal(now.Add(-historyGrace)) {
			break
		}
	}
	key := h.owner.name + name
	wait := historyGrace << h.removals[key]
	if h.entries[name] == h.last[name] && h.remover[name] != h.owner.name {
		wait = 0 // for this one it was there all the time: the same again, byte for byte
	}
	const last = 6*time.Second + 10*time.Millisecond // from the last check to the end of the write
	switch since, member := h.owner.seen[name]; {
	case m.exists && now.Sub(m.changes[len(m.changes)-1]) > last:
		h.wrong("the Node %s has been there for %s", name, now.Sub(m.changes[len(m.changes)-1]))
	case there > historyGrace/2:
		h.wrong("the Node %s was there for %s of the last %s", name, there, historyGrace)
	case member && now.Sub(since) > last:
		h.wrong("%s sees the agent of %s", h.owner.name, name)
	case now.Sub(h.owner.last[name]) > last && now.Sub(h.owner.last[name]) < historyGrace:
		h.wrong("%s saw the agent of %s %s ago", h.owner.name, name, now.Sub(h.owner.last[name]))
	case now.Sub(h.written[name]) < wait:
		h.wrong("the entry of %s was written %s ago, for the %d. time after a removal", name, now.Sub(h.written[name]),
			h.removals[key])
	}
	h.removals[key]++
	h.remover[name] = h.owner.name
}

// A node that runs no agent: its entry is gone one sweep interval and one grace after its Node.
func TestHistoriesWithoutAnAgent(t *testing.T) {
	for seed := range uint64(20) {
		synctest.Test(t, func(t *testing.T) {
			h := newHistory(t, seed, true)
			h.boot("node-0")
			h.boot("node-1")
			h.startOwner()
			time.Sleep(time.Duration(h.random.IntN(3600)) * time.Second)
			h.mu.Lock()
			h.register(h.machines["node-0"], false)
			h.mu.Unlock()
			time.Sleep(historyInterval*11/10 + historyGrace + time.Second)
			h.mu.Lock()
			if h.entries["node-0"] != "" || h.entries["node-1"] == "" {
				h.wrong("left: %v", h.entries)
			}
			h.mu.Unlock()
			h.stopOwner(0)
		})
	}
}
