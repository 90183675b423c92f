package noderecovery

import (
	"net/http"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestAgentOrKubeletActivityRestartsThreshold verifies that any sign of a running agent or kubelet restarts the
// ten-minute wait before a deletion. Each case has three steps:
//   - The Node is Unknown for half an hour while its agent is alive.
//   - The case's function stops the agent, and returns shortly after the last sign of activity.
//   - The Node must still exist 8 minutes later, and must be gone after 16 minutes.
func TestAgentOrKubeletActivityRestartsThreshold(t *testing.T) {
	for name, lastActivity := range map[string]func(*fixture){
		"agent stops": func(f *fixture) { f.members.depart("dead") },
		"agent responds to ping": func(f *fixture) {
			f.members.depart("dead")
			f.members.reachable["dead"] = true
			f.advance(11 * time.Minute) // past the threshold, so the pruner pings the agent before the deletion
			f.members.reachable["dead"] = false
		},
		"agent rejoins briefly between reconciles": func(f *fixture) {
			f.members.depart("dead")
			f.advance(9 * time.Minute)
			f.members.depart("dead") // a second departure is all that the pruner sees of the rejoin
		},
		"Lease is renewed": func(f *fixture) {
			f.members.depart("dead")
			f.renewLease("dead", "2026-01-01T00:00:00.000000Z")
			f.advance(9 * time.Minute)
			f.renewLease("dead", "2026-01-01T00:10:00.000000Z")
			f.advance(leasePollInterval)
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.createFailedNode("dead")
			f.members.alive["dead"] = true
			f.advance(30 * time.Minute)
			lastActivity(f)

			f.advance(8 * time.Minute)
			if !f.nodeExists("dead") {
				t.Error("the Node was deleted despite recent activity")
			}
			f.advance(8 * time.Minute)
			if f.nodeExists("dead") {
				t.Error("the Node was not deleted")
			}
		})
	}
}

// TestAgentDepartsDuringList verifies that a Node's wait restarts if the Node's agent departs during a Node list.
func TestAgentDepartsDuringList(t *testing.T) {
	f := newFixture(t)
	f.options.Policy.PruneAfter = 2 * time.Minute
	f.restart()
	f.createFailedNode("dead")

	// Wait until the Lease is idle, which takes a minute, but stay below the threshold. Then let the agent rejoin. Once
	// the threshold passes, only the live agent blocks the deletion.
	f.advance(100 * time.Second)
	f.members.alive["dead"] = true
	f.advance(10 * time.Minute)

	// The agent departs during the next list, whose report must show that the wait has started over.
	departed := false
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if apiserver.Class(r) == "LIST nodes" && !departed {
			departed = true
			f.members.depart("dead")
		}
		return nil
	})
	report := f.reconcileUntil(func() bool { return departed })
	f.expectDecision(report, "dead", "Keep/BelowThreshold", "silent for 0s")
	if !f.nodeExists("dead") {
		t.Error("the Node was deleted")
	}
}

// TestOutageRestartsThreshold verifies that an API server outage or a gossip partition restarts the ten-minute wait
// before a deletion. The pruner may notice the outage while it polls Leases, or while it lists Nodes.
func TestOutageRestartsThreshold(t *testing.T) {
	const nodeList = "LIST nodes"
	clearFault := func(f *fixture) { f.proxy.SetFault(nil) }
	tests := map[string]struct {
		startOutage, endOutage func(*fixture)
		coversList             bool // the outage lasts until after the next Node list
	}{
		"API server outage between lists": {
			startOutage: func(f *fixture) { f.proxy.SetFault(apiserver.OnEach(&apiserver.Fault{Drop: true})) },
			endOutage:   clearFault,
		},
		"gossip partition between lists": {
			startOutage: func(f *fixture) { f.members.partitioned = true },
			endOutage:   func(f *fixture) { f.members.partitioned = false },
		},
		"API server outage during a list": {
			startOutage: func(f *fixture) {
				fault := apiserver.StatusFault(http.StatusServiceUnavailable, metav1.StatusReasonServiceUnavailable, "starting")
				f.proxy.SetFault(apiserver.On(nodeList, fault))
			},
			endOutage:  clearFault,
			coversList: true,
		},
		"gossip partition during a list": {
			startOutage: func(f *fixture) {
				// The partition lasts from a Node list until the next request.
				f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
					f.members.partitioned = apiserver.Class(r) == nodeList
					return nil
				})
			},
			endOutage:  clearFault,
			coversList: true,
		},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.createFailedNode("dead")
			start := f.now
			f.advance(2 * time.Minute) // includes the list that finds the Lease idle

			listsBefore := len(f.proxy.Matching(nodeList))
			test.startOutage(f)
			if test.coversList {
				f.advance(4 * time.Minute)
			} else {
				f.advance(leasePollInterval)
			}
			test.endOutage(f)
			lists := len(f.proxy.Matching(nodeList)) - listsBefore
			if listed := lists > 0; listed != test.coversList {
				t.Fatalf("got %d lists during the outage", lists)
			}

			// Without the outage, the Node would be deleted within 11 minutes of the start.
			elapsed := f.now.Sub(start)
			f.advance(11*time.Minute - elapsed)
			if !f.nodeExists("dead") {
				t.Error("the Node was deleted despite an interrupted observation")
			}

			f.advance(12 * time.Minute)
			if f.nodeExists("dead") {
				t.Error("the Node was not deleted")
			}
		})
	}
}

func TestMinorityRemovesTaints(t *testing.T) {
	f := newFixture(t)
	f.enableTaintWithoutPrune()
	f.createFailedNode("dead")
	f.setTaints("worker-0", ownTaintJSON)
	f.members.partitioned = true
	f.expectDecision(f.advance(4*time.Minute), "dead", "Refuse/InsufficientMembers")
	if taints := f.taintsOf("worker-0") + f.taintsOf("dead"); taints != "" {
		t.Errorf("got the taints %q, want none", taints)
	}
}

// TestObservations verifies which events restart a Node's observed time. It also verifies when the Node's Lease counts
// as pending, changed or idle. The first argument of each helper is the current time, in seconds since the start.
func TestObservations(t *testing.T) {
	var tracker observations
	at := func(seconds int) time.Time { return testTime.Add(time.Duration(seconds) * time.Second) }
	node := NodeView{Name: "a", UID: "u", Ready: corev1.ConditionUnknown, ReadySince: testTime}
	observeNode := func(seconds int, n NodeView) { tracker.observeNodes([]NodeView{n}, at(seconds)) }
	expectObserved := func(seconds, want int) {
		t.Helper()
		if got := tracker.observedFor("a", at(seconds)); got != time.Duration(want)*time.Second {
			t.Errorf("at %d s: observed for %s, want %d s", seconds, got, want)
		}
	}
	expectLease := func(seconds int, want LeaseState) {
		t.Helper()
		if got := tracker.leaseState("a", at(seconds)); got != want {
			t.Errorf("at %d s: got Lease state %d, want %d", seconds, got, want)
		}
	}

	// Time counts from the first list that contains the Node.
	expectObserved(0, 0)
	expectLease(0, LeasePending)
	observeNode(0, node)
	observeNode(100, node)
	expectObserved(100, 100)

	// A Lease is idle once its version, here "1", has been unchanged for a minute.
	tracker.observeLease("a", "1", at(100))
	expectObserved(160, 160)
	expectLease(159, LeasePending)
	expectLease(160, LeaseIdle)

	// A renewed Lease counts as changed until it has been unchanged for another minute.
	tracker.observeLease("a", "2", at(170))
	expectObserved(180, 10) // a renewal restarts the timer
	expectLease(229, LeaseChanged)
	tracker.observeLease("a", "2", at(229))
	expectLease(230, LeaseIdle)

	// A running agent restarts the timer.
	tracker.observeAlive("a", at(230))
	expectObserved(239, 9)

	// Observations of a Node that was not listed are ignored.
	tracker.observeLease("unlisted", "1", at(230))
	tracker.observeAlive("unlisted", at(230))

	// A reset discards all observations.
	tracker.reset()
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
	tracker.observeAlive("a", at(305))
	expectObserved(310, 10) // observeAlive does not affect a Ready Node

	// A Node that is no longer listed is forgotten.
	tracker.observeNodes(nil, at(320))
	expectObserved(330, 0)
}
