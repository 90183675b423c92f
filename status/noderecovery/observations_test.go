package noderecovery

import (
	"net/http"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework/apiserver"
)

func TestAgentOrKubeletActivityRestartsThreshold(t *testing.T) {
	for name, lastActivity := range map[string]func(*fixture){
		"agent stops": func(f *fixture) { f.members.depart("dead") },
		"agent responds to ping": func(f *fixture) {
			f.members.depart("dead")
			f.members.reachable["dead"] = true
			f.advance(11 * time.Minute)
			f.members.reachable["dead"] = false
		},
		"agent rejoins briefly between reconciles": func(f *fixture) {
			f.members.depart("dead")
			f.advance(9 * time.Minute)
			f.members.depart("dead")
		},
		"Lease is renewed": func(f *fixture) {
			f.members.depart("dead")
			f.renewLease("dead", "2026-01-01T00:00:00.000000Z")
			f.Cleanup(func() { f.server.Delete(f, leases, corev1.NamespaceNodeLease, "dead") })
			f.advance(9 * time.Minute)
			f.renewLease("dead", "2026-01-01T00:10:00.000000Z")
			f.advance(leasePollInterval)
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.createNode("dead", "Unknown", time.Hour, removableLabel+"=true")
			f.members.alive["dead"] = true
			f.advance(30 * time.Minute)
			lastActivity(f)
			if len(f.deletedAfter(8*time.Minute, "dead")) != 0 {
				t.Error("the Node was deleted despite recent activity")
			}
			if len(f.deletedAfter(8*time.Minute, "dead")) == 0 {
				t.Error("the Node was not deleted")
			}
		})
	}
}

// An agent that departs while the Nodes are being listed restarts the timer of its Node.
func TestAgentDepartsDuringList(t *testing.T) {
	f := newFixture(t)
	f.options.Policy.PruneAfter = 2 * time.Minute
	f.restart()
	f.createNode("dead", "Unknown", time.Hour, removableLabel+"=true")
	f.advance(100 * time.Second) // the Lease becomes idle
	f.members.alive["dead"] = true
	f.advance(10 * time.Minute)
	departed := false
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if apiserver.Class(r) == "LIST nodes" && !departed {
			departed = true
			f.members.depart("dead")
		}
		return nil
	})
	var report status.TargetReport
	for range 100 {
		report, _ = f.recovery.Reconcile(t.Context())
		if departed {
			break
		}
		f.now = f.recovery.Next()
	}
	f.expectDecision(report, "dead", "Keep/BelowThreshold", "silent for 0s")
	if !f.nodeExists("dead") {
		t.Error("the Node was deleted")
	}
}

func TestOutageRestartsThreshold(t *testing.T) {
	const lists = "LIST nodes"
	for name, test := range map[string]struct {
		start, end func(*fixture)
		atList     bool // the outage covers a Node list
	}{
		"API server outage between lists": {
			func(f *fixture) { f.proxy.SetFault(apiserver.OnEach(&apiserver.Fault{Drop: true})) },
			func(f *fixture) { f.proxy.SetFault(nil) }, false,
		},
		"gossip partition between lists": {func(f *fixture) {
			f.members.partitioned = true
		}, func(f *fixture) { f.members.partitioned = false }, false},
		"API server outage during a list": {func(f *fixture) {
			f.proxy.SetFault(apiserver.On(lists, apiserver.StatusFault(503, metav1.StatusReasonServiceUnavailable,
				"starting")))
		}, func(f *fixture) { f.proxy.SetFault(nil) }, true},
		"gossip partition during a list": {func(f *fixture) {
			f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
				f.members.partitioned = apiserver.Class(r) == lists
				return nil
			})
		}, func(f *fixture) { f.proxy.SetFault(nil) }, true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.createNode("dead", "Unknown", time.Hour, removableLabel+"=true")
			f.advance(2 * time.Minute) // includes the list that finds the Lease idle
			before := len(f.proxy.Matching(lists))
			test.start(f)
			if test.atList {
				f.advance(4 * time.Minute)
			} else {
				f.advance(leasePollInterval)
			}
			test.end(f)
			if n := len(f.proxy.Matching(lists)) - before; (n > 0) != test.atList {
				t.Fatalf("got %d lists during the outage", n)
			}
			f.advance(11*time.Minute - f.now.Sub(testTime))
			if !f.nodeExists("dead") {
				t.Error("the Node was deleted despite an interrupted observation")
			}
			if len(f.deletedAfter(12*time.Minute, "dead")) == 0 {
				t.Error("the Node was not deleted")
			}
		})
	}
}

func TestObservations(t *testing.T) {
	var s observations
	at := func(seconds int) time.Time { return testTime.Add(time.Duration(seconds) * time.Second) }
	node := NodeView{Name: "a", UID: "u", Ready: corev1.ConditionUnknown, ReadySince: testTime}
	observeNode := func(seconds int, n NodeView) { s.observeNodes([]NodeView{n}, at(seconds)) }
	expectObserved := func(seconds, want int) {
		t.Helper()
		if got := s.observedFor("a", at(seconds)); got != time.Duration(want)*time.Second {
			t.Errorf("at %d s: observed for %s, want %d s", seconds, got, want)
		}
	}
	expectLease := func(seconds int, want LeaseState) {
		t.Helper()
		if got := s.leaseState("a", at(seconds)); got != want {
			t.Errorf("at %d s: got Lease state %d, want %d", seconds, got, want)
		}
	}

	// Time counts from the first list that contains the Node.
	expectObserved(0, 0)
	expectLease(0, LeasePending)
	observeNode(0, node)
	observeNode(100, node)
	expectObserved(100, 100)

	// A Lease is idle once it has been unchanged for a minute.
	s.observeLease("a", "1", at(100))
	expectObserved(160, 160)
	expectLease(159, LeasePending)
	expectLease(160, LeaseIdle)

	// A renewed Lease counts as changed until it has been unchanged for another minute.
	s.observeLease("a", "2", at(170))
	expectObserved(180, 10) // a renewal restarts the timer
	expectLease(229, LeaseChanged)
	s.observeLease("a", "2", at(229))
	expectLease(230, LeaseIdle)

	// A running agent restarts the timer.
	s.observeAlive("a", at(230))
	expectObserved(239, 9)

	// Observations of a Node that was not listed are ignored.
	s.observeLease("unlisted", "1", at(230))
	s.observeAlive("unlisted", at(230))

	// A reset discards all observations.
	s.reset()
	expectObserved(240, 0)
	expectLease(240, LeasePending)
	observeNode(240, node)
	expectObserved(250, 10)

	// A new transition time, UID or status restarts the timer.
	node.ReadySince = at(245) // the condition flapped between lists
	observeNode(260, node)
	expectObserved(270, 10)
	node.UID = "another"
	observeNode(280, node)
	expectObserved(290, 10)
	node.Ready = corev1.ConditionTrue
	observeNode(300, node)
	s.observeAlive("a", at(305))
	expectObserved(310, 10) // observeAlive does not affect a Ready Node

	// A Node that is no longer listed is forgotten.
	s.observeNodes(nil, at(320))
	expectObserved(330, 0)
}
