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

func TestSignOfLifeRestartsThreshold(t *testing.T) {
	for name, last := range map[string]func(*fixture){
		"its agent stops": func(f *fixture) { f.members.depart("dead") },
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
		"its Lease is renewed for the last time": func(f *fixture) {
			f.members.depart("dead")
			f.renewLease("dead", "2026-01-01T00:00:00.000000Z")
			f.Cleanup(func() { f.server.Delete(f, leases, nodeLeases, "dead") })
			f.advance(9 * time.Minute)
			f.renewLease("dead", "2026-01-01T00:10:00.000000Z")
			f.advance(leasePollInterval)
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.createNode("dead", "Unknown", time.Hour, removable+"=true")
			f.members.alive["dead"] = true
			f.advance(30 * time.Minute)
			last(f)
			if len(f.deletedAfter(8*time.Minute, "dead")) != 0 {
				t.Error("the Node was deleted despite a recent sign of life")
			}
			if len(f.deletedAfter(8*time.Minute, "dead")) == 0 {
				t.Error("the Node was not deleted")
			}
		})
	}
}

func TestAgentDepartsDuringList(t *testing.T) {
	f := newFixture(t)
	f.options.Policy.PruneAfter = 2 * time.Minute
	f.restart()
	f.createNode("dead", "Unknown", time.Hour, removable+"=true")
	f.advance(100 * time.Second) // the Lease becomes idle
	f.members.alive["dead"] = true
	f.advance(10 * time.Minute)
	died := false
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if apiserver.Class(r) == "LIST nodes" && !died {
			died = true
			f.members.depart("dead")
		}
		return nil
	})
	var report status.TargetReport
	for range 100 {
		if report, _ = f.recovery.Reconcile(t.Context()); died {
			break
		}
		f.now = f.recovery.Next()
	}
	f.expectDecision(report, "dead", "Keep/BelowThreshold", "silent for 0s")
	if !f.exists("dead") {
		t.Error("the Node was deleted")
	}
}

func TestOutageRestartsThreshold(t *testing.T) {
	const lists = "LIST nodes"
	for name, test := range map[string]struct {
		begins, ends func(*fixture)
		atList       bool // the outage covers a Node list
	}{
		"the API server, between two lists": {
			func(f *fixture) { f.proxy.SetFault(apiserver.OnEach(&apiserver.Fault{Drop: true})) },
			func(f *fixture) { f.proxy.SetFault(nil) }, false,
		},
		"gossip, between two lists": {func(f *fixture) {
			f.members.partitioned = true
		}, func(f *fixture) { f.members.partitioned = false }, false},
		"the API server, at a list": {func(f *fixture) {
			f.proxy.SetFault(apiserver.On(lists, apiserver.StatusFault(503, metav1.StatusReasonServiceUnavailable,
				"starting")))
		}, func(f *fixture) { f.proxy.SetFault(nil) }, true},
		"gossip, at a list": {func(f *fixture) {
			f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
				f.members.partitioned = apiserver.Class(r) == lists
				return nil
			})
		}, func(f *fixture) { f.proxy.SetFault(nil) }, true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.createNode("dead", "Unknown", time.Hour, removable+"=true")
			f.advance(2 * time.Minute) // includes the list that finds the Lease idle
			before := len(f.proxy.Matching(lists))
			if test.begins(f); test.atList {
				f.advance(4 * time.Minute)
			} else {
				f.advance(leasePollInterval)
			}
			test.ends(f)
			if n := len(f.proxy.Matching(lists)) - before; n > 0 != test.atList {
				t.Fatalf("got %d lists during the outage", n)
			}
			f.advance(11*time.Minute - f.now.Sub(noon))
			if !f.exists("dead") {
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
	at := func(seconds int) time.Time { return noon.Add(time.Duration(seconds) * time.Second) }
	node := NodeView{Name: "a", UID: "u", Ready: corev1.ConditionUnknown, ReadySince: noon}
	saw := func(seconds int, n NodeView) { s.observeNodes([]NodeView{n}, at(seconds)) }
	observed := func(seconds, want int) {
		t.Helper()
		if got := s.observedFor("a", at(seconds)); got != time.Duration(want)*time.Second {
			t.Errorf("at %d s: observed for %s, want %d s", seconds, got, want)
		}
	}
	lease := func(seconds int, want LeaseState) {
		t.Helper()
		if got := s.leaseState("a", at(seconds)); got != want {
			t.Errorf("at %d s: Lease %d, want %d", seconds, got, want)
		}
	}
	observed(0, 0)
	lease(0, LeasePending)
	saw(0, node)
	saw(100, node)
	observed(100, 100)
	s.observeLease("a", "1", at(100))
	observed(160, 160)
	lease(159, LeasePending)
	lease(160, LeaseIdle)
	s.observeLease("a", "2", at(170))
	observed(180, 10) // a renewal is a sign of life
	lease(229, LeaseChanged)
	s.observeLease("a", "2", at(229))
	lease(230, LeaseIdle)
	s.observeAlive("a", at(230))
	observed(239, 9)
	s.observeLease("unlisted", "1", at(230))
	s.observeAlive("unlisted", at(230))
	s.reset()
	observed(240, 0)
	lease(240, LeasePending)
	saw(240, node)
	observed(250, 10)
	node.ReadySince = at(245) // the condition flapped between lists
	saw(260, node)
	observed(270, 10)
	node.UID = "another"
	saw(280, node)
	observed(290, 10)
	node.Ready = corev1.ConditionTrue
	saw(300, node)
	s.observeAlive("a", at(305))
	observed(310, 10) // a sign of life does not affect a Ready Node
	s.observeNodes(nil, at(320))
	observed(330, 0)
}
