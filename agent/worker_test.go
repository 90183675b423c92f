package agent

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kubeapi"
	"github.com/unstale/unstale/test/apiserver"
)

// A workerScene is a worker whose goroutine does not run, over a shared resource on a real API server; who is a member
// the test says.
type workerScene struct {
	*evidenceScene
	*worker
	told []status.TargetReport
}

// newWorkerScene makes the shared resource with keys of these names. Only self has a Node.
func newWorkerScene(t *testing.T, self string, names ...string) *workerScene {
	t.Helper()
	e := newEvidenceScene(t)
	e.server.CreateNodes(t, self)
	crd := apiserver.CRD{Group: apiserver.Unique("worker") + ".example.com"}
	e.server.Install(t, crd.YAML())
	namespace := e.server.Namespace(t)
	var keys []string
	for _, name := range names {
		keys = append(keys, fmt.Sprintf("%q: 1", name))
	}
	e.server.Apply(t, namespace,
		fmt.Sprintf("apiVersion: %s/v1\nkind: Widget\nmetadata: {name: shared}\nstatus: {nodes: {%s}}\n",
			crd.GVR().Group, strings.Join(keys, ", ")))
	target := status.Target{
		Name: "shared", Resource: crd.GVR(), Namespace: namespace, Names: []string{"shared"},
		Paths:   []document.EntryPath{{Path: document.FieldPath{"status", "nodes"}}},
		Trusted: true, Mode: status.Enforce, GracePeriod: time.Minute, MaxRemovals: 50,
	}
	client, err := kubeapi.NewClient(e.proxy.Config(), "unstale-test")
	if err != nil {
		t.Fatal(err)
	}
	s := &workerScene{evidenceScene: e}
	s.worker = &worker{
		target: &target, sweeper: status.NewSweeper(target, client, e.evidence, zap.NewNop()), evidence: e.evidence,
		slots: make(slots, 1), log: zap.NewNop(), poke: make(chan struct{}, 1), done: make(chan struct{}),
		record: func(_ status.Mode, report *status.TargetReport, _ time.Duration) {
			s.told = append(s.told, *report)
		},
	}
	s.sweeper.Wait = s.pause
	return s
}

// bounded is a context in which nothing is waited for without end.
func bounded(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	return ctx
}

// Whose agent leaves is asked for soon if the resource has its entry, who is back is not any more.
func TestAWorkerTakesInWhoLeft(t *testing.T) {
	self, here, elsewhere := apiserver.Unique("node"), apiserver.Unique("here"), apiserver.Unique("elsewhere")
	s := newWorkerScene(t, self, self, here)
	s.join(self, here, elsewhere)
	if _, ok := s.pass(t.Context(), nil); !ok {
		t.Fatal("no pass")
	}
	schedule := &status.Schedule{Interval: time.Hour}
	schedule.Looked(&s.told[0], time.Now(), 0)
	for _, step := range []struct {
		what     string
		changes  gossip.Changes
		alive    bool // here, by the time that the worker hears of the changes
		departed string
	}{
		{"of others", gossip.Changes{Departed: []string{elsewhere, "stranger"}, Joined: []string{"another"}}, true,
			"[]"},
		{"it left", gossip.Changes{Departed: []string{here}}, false, "[" + here + "]"},
		{"it came and left again", gossip.Changes{Departed: []string{here}, Joined: []string{here}}, false, "[" + here +
			"]"},
		{"it is back", gossip.Changes{Joined: []string{here}}, true, "[]"},
		{"it left and came back", gossip.Changes{Departed: []string{here}, Joined: []string{here}}, true, "[]"},
	} {
		s.members.mu.Lock()
		s.members.alive[here] = step.alive
		s.members.mu.Unlock()
		s.worker.changed(step.changes)
		select {
		case <-s.poke:
		default:
			t.Errorf("%s: the worker is not woken", step.what)
		}
		s.updateSchedule(schedule)
		if soon := schedule.Next().Before(time.Now().Add(time.Minute)); soon != (step.departed != "[]") {
			t.Errorf("%s: the next look is at %v", step.what, schedule.Next())
		}
		if got := fmt.Sprint(schedule.Ask(time.Now().Add(time.Minute))); got != step.departed {
			t.Errorf("%s: departed are %s, want %s", step.what, got, step.departed)
		}
		schedule.Returned(here)
	}
}

// A node whose agent has left is looked for in the resource once its Node is gone, and not before.
func TestAWorkerAsksForTheNodesOfAgentsThatLeft(t *testing.T) {
	self, here := apiserver.Unique("node"), apiserver.Unique("here")
	s := newWorkerScene(t, self, self, here)
	now := time.Now()
	s.worker.evidence.nodes.Now = func() time.Time { return now }
	for _, exists := range []bool{true, false} {
		if exists {
			s.server.CreateNodes(t, here)
		} else {
			s.server.DeleteNode(t, here)
			now = now.Add(time.Minute) // what was answered before is old
		}
		schedule := &status.Schedule{Interval: time.Hour}
		schedule.Looked(&status.TargetReport{State: status.OK}, time.Now(), 0)
		schedule.Departed(here, time.Now().Add(-time.Minute))
		s.askDeparted(t.Context(), schedule)
		if schedule.Due(time.Now()) == exists || (len(schedule.Gone()) == 0) != exists {
			t.Errorf("the Node exists: %v; a look is due: %v; gone are %v", exists, schedule.Due(time.Now()),
				schedule.Gone())
		}
	}
}

// A pass waits for a slot, gives it back, and between two batches lets others pass.
func TestAWorkersSlot(t *testing.T) {
	self := apiserver.Unique("node")
	s := newWorkerScene(t, self, self)
	s.join(self)
	ctx := bounded(t)
	s.slots <- struct{}{} // another one's
	stopped, cancel := context.WithCancel(t.Context())
	cancel()
	if _, ok := s.pass(stopped, nil); ok || len(s.told) != 0 || len(s.proxy.Requests()) != 0 {
		t.Error("it passed without a slot")
	}
	if len(s.slots) != 1 {
		t.Error("it gave back what it did not have")
	}
	<-s.slots
	if _, ok := s.pass(ctx, nil); !ok || len(s.told) != 1 || len(s.slots) != 0 {
		t.Errorf("told %d times, %d slots are taken", len(s.told), len(s.slots))
	}

	if err := s.takeSlot(ctx); err != nil {
		t.Fatal(err)
	}
	taken := make(chan error, 1)
	go func() { // another one, which passes while this one pauses, and ends its pass when it has
		select {
		case s.slots <- struct{}{}:
			<-s.slots
			taken <- nil
		case <-ctx.Done():
			taken <- ctx.Err()
		}
	}()
	if err := s.pause(ctx, time.Millisecond); err != nil {
		t.Fatal(err)
	}
	s.freeSlot()
	if err := <-taken; err != nil {
		t.Errorf("nobody else could pass: %v", err)
	}
	if err := s.takeSlot(ctx); err != nil {
		t.Fatal(err)
	}
	if err := s.pause(stopped, time.Hour); err == nil || len(s.slots) != 0 {
		t.Errorf("told to stop while it paused: %v, %d slots are taken", err, len(s.slots))
	}
	s.slots <- struct{}{} // another one's
	s.freeSlot()          // as the pass does at its end
	if len(s.slots) != 1 {
		t.Error("it gave back another one's slot")
	}
}

// A pass that was told to stop tells nobody what it found: it may not have seen all.
func TestAWorkerThatIsToldToStop(t *testing.T) {
	self := apiserver.Unique("node")
	s := newWorkerScene(t, self, self)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	s.proxy.SetFault(apiserver.OnEach(&apiserver.Fault{Hang: true, Before: func(*http.Request) { cancel() }}))
	if _, ok := s.pass(ctx, nil); ok || len(s.told) != 0 {
		t.Errorf("%d passes were recorded", len(s.told))
	}
	if len(s.slots) != 0 {
		t.Error("the slot is still taken")
	}
}
