//go:build !race

package simulation

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/agent/controller"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/sweep"
)

// writeWindow is the maximum time from the final live read to the completion of a write.
const writeWindow = 6*time.Second + 2*latency

// TestRandomizedRemovals runs two controllers that both own one resource. Nodes are deleted and registered again,
// agents fail, gossip is partitioned, watches drop and lag, and the API server is down, slow or restored from a backup.
// Writers do not renew their entries. checkRemoval verifies each removal against the removal rule.
func TestRandomizedRemovals(t *testing.T) {
	forEachSeed(t, 10, func(t *testing.T, seed int, rng *rand.Rand) {
		s := newSimulator(t, rng, seed%2 == 0)
		defer s.close()
		if !s.trusted {
			s.widget.Status.Nodes["default"] = 1 // not a node name
		}
		for _, name := range append(numbered("node", 12), "node-x.example.net") {
			s.bootMachine(name)
		}
		s.startOwner()
		s.startOwner()
		for end := time.Now().Add(3 * time.Hour); time.Now().Before(end); {
			s.step()
			s.advance(randomDuration(rng, 20*time.Second))
			if t.Failed() {
				return
			}
		}

		// Give every running machine its Node and its agent back, and let the owners converge.
		for _, m := range s.machines {
			m.flapping = false
			if m.alive {
				s.setNodeExists(m, true)
				s.setAgent(m, true)
			}
		}
		s.advance(8 * time.Hour) // the grace period of a recreated entry grows
		for name := range s.widget.Status.Nodes {
			if s.trusted && !s.machines[name].alive {
				t.Errorf("the stale entry of %s was not removed", name)
			}
		}
		if s.removed == 0 {
			t.Error("no entry was removed")
		}
	})
}

func TestNodeWithoutAgentIsCleanedAfterGracePeriod(t *testing.T) {
	forEachSeed(t, 20, func(t *testing.T, seed int, rng *rand.Rand) {
		s := newSimulator(t, rng, seed%2 == 0)
		defer s.close()
		s.bootMachine("node-0")
		s.bootMachine("node-1")
		s.startOwner()
		s.advance(time.Second + randomDuration(rng, time.Hour))
		s.setNodeExists(s.machines["node-0"], false)
		s.advance(gracePeriod + 3*time.Second)
		if got := sortedKeys(s.widget.Status.Nodes); !slices.Equal(got, []string{"node-1"}) {
			t.Errorf("got entries %v, want only node-1", got)
		}
	})
}

// interval is a period of time. end is zero while it lasts.
type interval struct{ start, end time.Time }

func (i interval) overlaps(from, to time.Time) bool {
	return i.start.Before(to) && (i.end.IsZero() || i.end.After(from))
}

// timeline lists the intervals in which something existed.
type timeline []interval

func (l timeline) exists() bool { return len(l) > 0 && l[len(l)-1].end.IsZero() }

// toggled starts a new interval now, or ends the current one.
func (l timeline) toggled() timeline {
	if !l.exists() {
		return append(l, interval{start: time.Now()})
	}
	l[len(l)-1].end = time.Now()
	return l
}

func (l timeline) overlaps(from, to time.Time) bool {
	return slices.ContainsFunc(l, func(i interval) bool { return i.overlaps(from, to) })
}

// machine has a Node, an agent and an entry, and can lose each independently.
type machine struct {
	name                      string
	alive, hasAgent, flapping bool
	node                      timeline
	value                     int       // last value of the entry
	written, modified         time.Time // when the entry was last written, and last got a new value
	lastRemover               *owner
}

// owner is a controller and its observations. The maps are keyed by node name.
type owner struct {
	*controller.Controller
	stop     context.CancelFunc
	stalls   timeline // when its watch lagged
	members  map[string]timeline
	notFound map[string][]time.Time
	undo     map[string]time.Time
	removals map[string]int // since the node was last seen
}

// backup is an etcd snapshot.
type backup struct {
	nodes   sets.Set[string]
	entries map[string]int
}

type simulator struct {
	*apiServer
	rng         *rand.Rand
	trusted     bool
	widget      *widget
	machines    map[string]*machine
	owners      map[string]*owner // including stopped ones, whose writes can still be in flight
	running     []*owner
	writeFaults []fault
	backup      *backup
	removed     int
}

func newSimulator(t *testing.T, rng *rand.Rand, trusted bool) *simulator {
	s := &simulator{apiServer: newAPIServer(t), rng: rng, trusted: trusted, machines: map[string]*machine{}, owners: map[string]*owner{}}
	s.widget = s.createWidget("shared")
	s.onRemove = s.checkRemoval
	s.onNodeNotFound = func(req request) {
		o := s.owners[req.client]
		o.notFound[req.name] = append(o.notFound[req.name], time.Now())
	}
	s.inject = func(req request) (next fault) {
		if req.action == "patch widgets" && len(s.writeFaults) > 0 {
			next, s.writeFaults = s.writeFaults[0], s.writeFaults[1:]
		}
		return next
	}
	return s
}

func (s *simulator) close() {
	s.logTrace()
	for _, o := range s.running {
		o.stop()
	}
	s.apiServer.close()
}

// step injects one random event. The width of each range of n is the weight of its event. If the chosen machine is in
// the wrong state for an event, the next applicable case runs instead.
func (s *simulator) step() {
	names := sortedKeys(s.machines)
	m := s.machines[pick(s.rng, names)]
	upTo := func(limit time.Duration) time.Duration { return randomDuration(s.rng, limit) }
	switch n := s.rng.IntN(112); {
	case n < 14 && m.alive: // the Node is deleted and registered again at once
		s.deleteNodeFor(m, upTo(3*time.Second))
	case n < 18 && m.alive && !m.flapping:
		m.flapping = true
		s.flapNode(m)
	case n < 30 && m.alive:
		s.tracef("%s failed", m.name)
		m.alive, m.flapping = false, false
		s.after(upTo(10*time.Second), func() { s.setAgent(m, false) })
		s.after(upTo(5*time.Minute), func() { s.setNodeExists(m, m.alive) })
	case n < 45 && !m.alive: // the machine comes back
		s.bootMachine(m.name)
	case n < 60 && m.alive: // the agent starts or stops
		s.setAgent(m, !m.hasAgent)
	case n < 68 && m.alive: // deleted by mistake, until the kubelet restarts
		s.deleteNodeFor(m, upTo(20*time.Minute))
	case n < 76:
		s.writeEntry(m)
	case n < 80: // a partition starts or ends
		o := pick(s.rng, s.running)
		for _, name := range names {
			s.setMember(o, name, s.machines[name].hasAgent && (name < "node-5" || s.rng.IntN(2) == 0))
		}
	case n < 84: // an API server outage
		s.setDown(true)
		s.after(upTo(90*time.Second), func() { s.setDown(false) })
	case n < 90: // a later write is slow, and occasionally loses its response
		s.writeFaults = append(s.writeFaults, fault{delay: upTo(9 * time.Second), loseResponse: n == 89})
	case n < 92:
		s.tracef("resource recreated")
		s.widget.ObjectMeta = s.newMeta(s.widget.Namespace, s.widget.Name)
		for _, m := range s.machines {
			m.written, m.modified = time.Now(), time.Now()
		}
	case n < 94:
		s.saveOrRestore()
	case n < 95: // all Nodes are deleted
		for _, name := range names {
			s.deleteNodeFor(s.machines[name], 4*time.Minute)
		}
	case n < 100: // a new owner replaces a running one
		i := s.rng.IntN(len(s.running))
		s.running[i].stop()
		s.running = slices.Delete(s.running, i, i+1)
		s.startOwner()
	case n < 103:
		s.dropWatches()
	case n < 105:
		s.compact()
	case n < 108:
		s.stallWatch(pick(s.rng, s.running), upTo(2*gracePeriod))
	default: // the Node appears only briefly
		s.setNodeExists(m, true)
		s.after(upTo(time.Second), func() { s.setNodeExists(m, m.alive) })
	}
}

// bootMachine starts a machine, registers its Node and writes its entry. node-0 never has an agent.
func (s *simulator) bootMachine(name string) {
	m := cmp.Or(s.machines[name], &machine{name: name})
	m.alive = true
	s.machines[name] = m
	s.setNodeExists(m, true)
	s.writeEntry(m)
	s.setAgent(m, name != "node-0")
}

// setNodeExists creates or deletes a machine's Node. If that is a change, it records it in the machine's timeline, and
// resets each running owner's count of removals for the node.
func (s *simulator) setNodeExists(m *machine, exists bool) {
	if s.setNode(m.name, exists) {
		m.node = m.node.toggled()
		for _, o := range s.running {
			delete(o.removals, m.name)
		}
	}
}

// deleteNodeFor deletes a machine's Node, and registers it again after d if the machine is alive by then.
func (s *simulator) deleteNodeFor(m *machine, d time.Duration) {
	s.setNodeExists(m, false)
	s.after(d, func() { s.setNodeExists(m, m.alive) })
}

// flapNode deletes a Node briefly once per grace period, for as long as m.flapping is set. The live reads at the start
// and at the end of a grace period can then both return NotFound.
func (s *simulator) flapNode(m *machine) {
	if m.flapping {
		s.deleteNodeFor(m, 500*time.Millisecond)
		s.after(gracePeriod, func() { s.flapNode(m) })
	}
}

func (s *simulator) setAgent(m *machine, running bool) {
	s.tracef("agent on %s running: %t", m.name, running)
	m.hasAgent = running
	for _, o := range s.running {
		s.setMember(o, m.name, running)
	}
}

func (s *simulator) setMember(o *owner, name string, alive bool) {
	if o.members[name].exists() != alive {
		o.members[name] = o.members[name].toggled()
		o.Tracker().SetMember(name, alive)
	}
}

// writeEntry modifies an existing entry, or recreates a removed one with its last value.
func (s *simulator) writeEntry(m *machine) {
	if _, ok := s.widget.Status.Nodes[m.name]; ok || m.value == 0 {
		s.nextRevision()
		m.value = s.revision
		m.modified = time.Now()
	}
	s.widget.Status.Nodes[m.name] = m.value
	m.written = time.Now()
	s.tracef("entry of %s set to %d", m.name, m.value)
}

// stallWatch withholds the events of an owner's Node watch for d.
func (s *simulator) stallWatch(o *owner, d time.Duration) {
	for _, w := range s.openWatches() {
		if now := time.Now(); s.owners[w.client] == o && now.After(w.stalledUntil) {
			s.tracef("watch of %s stalled for %s", w.client, d)
			w.stalledUntil = now.Add(d)
			o.stalls = append(o.stalls, interval{now, w.stalledUntil})
		}
	}
}

// saveOrRestore takes a snapshot, or restores it as "etcdutl snapshot restore --bump-revision --mark-compacted" does.
func (s *simulator) saveOrRestore() {
	if s.backup == nil {
		s.backup = &backup{sets.KeySet(s.nodes), maps.Clone(s.widget.Status.Nodes)}
		return
	}
	s.tracef("etcd restored")
	s.dropWatches()
	for _, name := range sortedKeys(s.machines) {
		m := s.machines[name]
		s.setNodeExists(m, s.backup.nodes.Has(name))
		s.after(randomDuration(s.rng, 10*time.Minute), func() { s.setNodeExists(m, m.alive) })
		if value, ok := s.backup.entries[name]; ok {
			// An owner may not have seen any of the values in between.
			m.value = value
			m.written = time.Time{}
			m.modified = time.Time{}
			if _, ok := s.widget.Status.Nodes[name]; !ok {
				m.written = time.Now()
			}
			s.widget.Status.Nodes[name] = value
		}
	}
	s.compact()
	s.backup = nil
}

// startOwner starts a controller that owns the widget.
func (s *simulator) startOwner() {
	conn := &connection{server: s.apiServer, client: fmt.Sprint("owner-", len(s.owners))}
	client, err := kube.NewClient(conn.config(), "simulation")
	if err != nil {
		s.Fatal(err)
	}
	o := &owner{members: map[string]timeline{}, notFound: map[string][]time.Time{}, undo: map[string]time.Time{}, removals: map[string]int{}}
	undo := status.UndoLog{Save: func(records ...status.UndoRecord) error {
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, record := range records {
			o.undo[record.Node] = time.Now()
		}
		return nil
	}}
	o.Controller, err = controller.New(client, controller.Options{ResyncInterval: 2 * time.Minute, Sweep: sweep.Options{Undo: undo}}, status.Target{
		Resource: widgetResource, Namespace: s.widget.Namespace, Names: []string{s.widget.Name},
		Paths: []document.EntryPath{{Path: document.FieldPath{"status", "nodes"}}},
		Mode:  status.Enforce, GracePeriod: gracePeriod, Trusted: s.trusted, MaxStale: pick(s.rng, []int{50, 100}),
	})
	if err != nil {
		s.Fatal(err)
	}
	for name, m := range s.machines {
		s.setMember(o, name, m.hasAgent)
	}
	s.tracef("%s started", conn.client)
	ctx, cancel := context.WithCancel(s.Context())
	o.stop = cancel
	s.owners[conn.client] = o
	s.running = append(s.running, o)
	go o.Run(ctx)
}

// checkRemoval fails the test unless the removal rule permits removing the node's entry now. It also records the
// removal, which lengthens the backoff that the next removal of the same entry must respect.
func (s *simulator) checkRemoval(req request, name string, injected fault) {
	m := s.machines[name]
	o := s.owners[req.client]
	now := time.Now()
	expect := func(ok bool, violation string) {
		if !ok {
			s.Errorf("%s removed the entry of %s at %s, but %s", req.client, name, now.Format(time.TimeOnly), violation)
		}
	}
	expect(m != nil, "it is not a node")
	if m == nil {
		return
	}
	graceStart := now.Add(-gracePeriod)
	finalRead := now.Add(-writeWindow) // the earliest possible time of the final live read
	// A client cannot detect a stalled watch. Only live reads cover the time since the stall started.
	watchedUntil := finalRead
	for _, stall := range o.stalls {
		if stall.overlaps(finalRead, watchedUntil) {
			watchedUntil = stall.start
		}
	}
	reads := o.notFound[name]
	expect(!m.node.overlaps(graceStart, watchedUntil), "its Node existed during the grace period")
	expect(len(reads) > 0 && !reads[0].After(graceStart), "no live read started the grace period")
	expect(len(reads) > 0 && reads[len(reads)-1].After(finalRead), "no recent live read returned NotFound")
	expect(slices.ContainsFunc(sortedKeys(s.machines), func(other string) bool { return s.machines[other].node.overlaps(watchedUntil, now) }), "no Node exists")
	expect(!o.members[name].overlaps(graceStart, finalRead), "its agent was a member during the grace period")
	expect(!m.modified.After(graceStart), "it was modified during the grace period")
	expect(o.undo[name].After(finalRead), "no undo record was written")
	// An owner may not notice that an entry was removed by another and then recreated with the same value.
	expect(m.lastRemover != o || now.Sub(m.written) >= gracePeriod<<o.removals[name], "the backoff for a recreated entry has not expired")

	s.removed++
	m.lastRemover = o
	o.removals[name]++
	if injected.loseResponse || m.node.overlaps(watchedUntil, now) { // the owner may not count this removal
		m.lastRemover = nil
		o.removals[name] = 0
	}
}
