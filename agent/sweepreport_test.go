package agent

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/apiserver"
)

// withReport gives the scene a SweepReport of its own.
func (s *scene) withReport() {
	s.Helper()
	s.server.Install(s, deploy.SweepReportCRD)
	s.report = apiserver.Unique("report")
	s.makeReport()
}

func (s *scene) makeReport() {
	s.Helper()
	s.server.Apply(s, "", fmt.Sprintf("apiVersion: unstale.dev/v1alpha1\nkind: SweepReport\nmetadata: {name: %s}\n",
		s.report))
}

// reported is a map in the SweepReport's status.
func (s *scene) reported(field string) map[string]any {
	s.Helper()
	status, _ := s.server.Get(s, status.SweepReports, "", s.report).Object["status"].(map[string]any)
	found, _ := status[field].(map[string]any)
	return found
}

// awaitReported waits until the SweepReport has the configurations of these nodes' agents and of no others.
func (s *scene) awaitReported(what string, names ...string) {
	s.Helper()
	names = slices.Sorted(slices.Values(names))
	apiserver.Eventually(s.T, what, func() error {
		if got := slices.Sorted(maps.Keys(s.reported("nodes"))); !slices.Equal(got, names) {
			return fmt.Errorf("the SweepReport has %v, not %v", got, names)
		}
		return nil
	})
}

// targetReported waits until the SweepReport has these words for a target.
func (s *scene) targetReported(what, target string, want map[string]any) {
	s.Helper()
	apiserver.Eventually(s.T, what, func() error {
		entry, _ := s.reported("targets")[target].(map[string]any)
		for field, value := range want {
			if entry[field] != value {
				return fmt.Errorf("the entry is %v, want %s: %v", entry, field, value)
			}
		}
		return nil
	})
}

// The SweepReport has each agent's configuration, and what was found in each target. An agent that stops has its entry
// cleared before it ends, however the API server refuses at first; the entries of other programs stay with their Nodes.
func TestTheSweepReport(t *testing.T) {
	s := newScene(t, quick)
	defer s.dump()
	s.withReport()
	names := []string{s.node(), s.node()}
	s.create(names...)
	members := s.startAll(names...)
	s.awaitReported("both agents are there", names...)
	// Add the stale entry once ownership is stable: a handover can cancel a removal before it is counted.
	s.owner()
	s.write("gone")
	s.await("the orphan is gone", names...)
	s.targetReported("the owner reports", "shared", map[string]any{
		"removed": int64(1), "owner": s.owner().name, "state": "OK", "mode": "Enforce", "entries": int64(2),
		"stale": int64(0),
	})
	config := func(what string, applied bool) {
		t.Helper()
		apiserver.Eventually(t, what, func() error {
			entry, _ := s.reported("nodes")[names[0]].(map[string]any)
			if entry["applied"] != applied || len(fmt.Sprint(entry["config"])) != 12 ||
				entry["generation"] == int64(0) {
				return fmt.Errorf("the entry is %v", entry)
			}
			return nil
		})
	}
	config("its configuration", true)
	members[0].config("mode: Perhaps")
	config("a bad file is told", false)

	refusals := []*apiserver.Fault{
		apiserver.Refuse(http.StatusConflict, "Conflict", "changed"),
		apiserver.RefuseLater(http.StatusTooManyRequests, "TooManyRequests", "busy", 1),
		apiserver.Refuse(http.StatusServiceUnavailable, "ServiceUnavailable", "not now"),
	}
	for _, m := range members { // whoever writes
		refused := 0
		m.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
			if apiserver.Class(r) != "PATCH sweepreports.unstale.dev/status" || refused == len(refusals) {
				return nil
			}
			refused++
			return refusals[refused-1]
		})
	}
	if err := members[1].stop(); err != nil {
		t.Errorf("stop: %v", err)
	}
	if got := s.reported("nodes"); got[names[1]] != nil || got[names[0]] == nil {
		t.Errorf("after the stop the SweepReport has %v", got)
	}
	s.await("the node stays, and so does the entry of the other program on it", names...)
	if err := members[0].stop(); err != nil {
		t.Errorf("the last one stops: %v", err)
	}
	if got := s.reported("nodes"); len(got) != 0 {
		t.Errorf("after all have stopped the SweepReport has %v", got)
	}
}

// What somebody took out of the SweepReport comes back, also when he made it anew.
func TestTheSweepReportIsRightAgain(t *testing.T) {
	s := newScene(t, quick)
	defer s.dump()
	s.withReport()
	names := []string{s.node(), s.node()}
	s.create(names...)
	s.startAll(names...)
	s.awaitReported("both agents are there", names...)
	s.server.PatchStatus(t, status.SweepReports, "", s.report,
		fmt.Sprintf(`{"status": {"nodes": {%q: null, "stranger": {"generation": 1}}}}`, names[0]))
	s.awaitReported("both agents are there again, and who has no Node is not", names...)
	s.targetReported("the target is there", "shared", map[string]any{"entries": int64(2)})
	s.awaitSweeps(2) // so the SweepReport's owner has seen that
	s.server.Delete(t, status.SweepReports, "", s.report)
	s.makeReport()
	s.awaitReported("both agents are there once more", names...)
	s.targetReported("the target is there once more", "shared", map[string]any{"entries": int64(2)})
}

func TestForgetRestarted(t *testing.T) {
	ending := map[string]uint64{"gone": 1, "leaves": 2, "restarted": 3}
	member := func(name string, life uint64) *gossip.Member {
		return &gossip.Member{Name: name, Metadata: gossip.Metadata{Incarnation: life}}
	}
	forgetRestarted(ending, []*gossip.Member{member("leaves", 2), member("restarted", 4), member("other", 5)})
	if want := map[string]uint64{"gone": 1, "leaves": 2}; !maps.Equal(ending, want) {
		t.Errorf("got %v, want %v", ending, want)
	}
}

// An agent that dies keeps its entry while its Node is there.
func TestTheEntryOfADeadAgent(t *testing.T) {
	s := newScene(t, quick)
	defer s.dump()
	s.withReport()
	names := []string{s.node(), s.node(), s.node()}
	s.create(names...)
	members := s.startAll(names...)
	s.awaitReported("all agents are there", names...)
	if err := members[0].stop(); err != nil { // that it has stopped once says nothing of its next process
		t.Fatal(err)
	}
	members[0].start()
	s.awaitReported("it is there again", names...)
	members[0].kill()
	s.awaitMembers(2)
	s.awaitSweeps(2)
	s.awaitReported("all are there", names...)
	s.server.DeleteNode(t, names[0])
	s.awaitReported("the entry goes with the Node", names[1:]...)
}

func TestAStopWithoutTheAPIServerEndsAndTells(t *testing.T) {
	s := newScene(t, quick)
	defer s.dump()
	s.withReport()
	name := s.node()
	s.create(name)
	m := s.member(name)
	m.start(func(o *Options) { o.clearTimeout, o.ownerTimeout = 0, 0 }) // StopTimeout assumes the defaults
	s.awaitMembers(1)
	s.awaitReported("it is there", name)
	m.proxy.SetFault(apiserver.OnEach(&apiserver.Fault{Hang: true}))
	m.proxy.CutConnections()
	begun := time.Now()
	err := m.stop()
	var left *EntriesLeftError
	if !errors.As(err, &left) {
		t.Errorf("it ended with %v", err)
	}
	if took := time.Since(begun); took > StopTimeout {
		t.Errorf("the stop took %s", took)
	}
}

// If the SweepReport's owner dies while other agents shut down, the next owner in rank clears their entries.
func TestTheOwnerDiesWhileOthersStop(t *testing.T) {
	// The ranking changes as members outlive the grace period, which must not happen during the test.
	s := newScene(t, "grace: 1h\nsweepInterval: 2s")
	defer s.dump()
	s.withReport()
	names := []string{s.node(), s.node(), s.node(), s.node()}
	s.create(names...)
	members := s.startAll(names...)
	s.awaitReported("all agents are there", names...)
	owner := s.agents[members[0].agent.owners.of(reportKey, gossip.Agent)]
	arrived := make(chan struct{}, 100)
	owner.proxy.SetFault(apiserver.On("PATCH sweepreports.unstale.dev/status", &apiserver.Fault{
		Before: func(*http.Request) { arrived <- struct{}{} }, Hang: true,
	}))
	members = slices.DeleteFunc(members, func(m *member) bool { return m == owner })
	for _, m := range members {
		m.cancel()
	}
	<-arrived
	owner.kill()
	for _, m := range members {
		if err := m.stop(); err != nil {
			t.Fatalf("stop %s: %v", m.name, err)
		}
	}
	s.awaitReported("only the dead one's entry is left", owner.name)
}

// A Node is registered anew while the program that wrote its entry runs on: the entry is older than the Node then, and
// has another Node's UID and time. An agent that starts or stops in that moment leaves it alone.
func TestAnEntryStaysWhileItsNodeIsRegisteredAnew(t *testing.T) {
	s := newScene(t, quick)
	defer s.dump()
	name, other := s.node(), s.node()
	s.create(name, other)
	s.server.PatchStatus(t, s.resource, s.namespace, "shared", fmt.Sprintf(
		`{"status": {"nodes": {%q: {"uid": "of-the-earlier-node", "timestamp": "2020-01-01T00:00:00Z"}}}}`, name))
	m := s.startAll(name)[0]
	s.awaitSweeps(3)
	s.server.DeleteNode(t, name)
	if err := m.stop(); err != nil {
		t.Errorf("stop: %v", err)
	}
	if got, want := s.keys(), []string{name, other}; !sameKeys(got, want) {
		t.Errorf("after the stop without a Node: got the entries of %v, want %v", got, want)
	}
	for _, r := range m.proxy.Requests() {
		if r.Method == http.MethodPatch && strings.Contains(r.Path, s.namespace) {
			t.Errorf("the agent wrote to the shared resource: %s %s", r.Method, r.Path)
		}
	}
}

// Any agent shows what the SweepReport says of the targets that another one owns.
func TestAnyAgentShowsAllTargets(t *testing.T) {
	s := newScene(t, "grace: 1h\nsweepInterval: 2s")
	defer s.dump()
	s.withReport()
	names := []string{s.node(), s.node()}
	s.create(append([]string{"gone"}, names...)...)
	members := s.startAll(names...)
	owner := s.owner()
	for _, m := range members {
		apiserver.Eventually(t, m.name+" shows the stale entry", func() error {
			for _, target := range m.agent.targets() {
				if m != owner && target.State == "OK" && slices.Equal(target.Stale, []string{"gone"}) || m == owner &&
					target.Candidates == 1 {
					return nil
				}
			}
			return fmt.Errorf("it shows %+v", m.agent.targets())
		})
	}
}
