package noderecovery

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/apiserver"
)

func (s *recoverScene) lease(node, renewed string) {
	s.Helper()
	s.server.Apply(s, nodeLeases,
		fmt.Sprintf("apiVersion: coordination.k8s.io/v1\nkind: Lease\nmetadata: {name: %s, namespace: %s}\nspec: "+
			"{holderIdentity: %s, renewTime: %q}\n",
			node, nodeLeases, node, renewed))
}

// gone runs for so long and tells which of the Nodes are gone then.
func (s *recoverScene) gone(d time.Duration, names ...string) (gone []string) {
	s.Helper()
	s.pass(d)
	for _, name := range names {
		if !s.exists(name) {
			gone = append(gone, name)
		}
	}
	return gone
}

// A machine whose kubelet has been cut off for an hour, and which is silent since a moment ago, has been dead for a
// moment at most.
func TestSilenceCountsFromTheLastSignOfLife(t *testing.T) {
	for name, last := range map[string]func(*recoverScene){
		"its agent stops": func(s *recoverScene) { s.members.dies("dead") },
		"its agent answers once more": func(s *recoverScene) {
			s.members.dies("dead")
			s.members.answer["dead"] = true
			s.pass(11 * time.Minute)
			s.members.answer["dead"] = false
		},
		"its agent is there for a moment between two looks": func(s *recoverScene) {
			s.members.dies("dead")
			s.pass(9 * time.Minute)
			s.members.dies("dead")
		},
		"its Lease is renewed for the last time": func(s *recoverScene) {
			s.members.dies("dead")
			s.lease("dead", "2026-01-01T00:00:00.000000Z")
			s.Cleanup(func() { s.server.Delete(s, leases, nodeLeases, "dead") })
			s.pass(9 * time.Minute)
			s.lease("dead", "2026-01-01T00:10:00.000000Z")
			s.pass(watchPause)
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newRecoverScene(t)
			s.node("dead", "Unknown", time.Hour, removable+"=true")
			s.members.alive["dead"] = true
			s.pass(30 * time.Minute)
			last(s)
			if len(s.gone(8*time.Minute, "dead")) != 0 {
				t.Error("it goes although it lived a moment ago")
			}
			if len(s.gone(8*time.Minute, "dead")) == 0 {
				t.Error("it stays")
			}
		})
	}
}

// What speaks against some Nodes does not keep others waiting, however many they are; nor does one whose deletion is
// refused again and again.
func TestNodesTakeTurns(t *testing.T) {
	s := newRecoverScene(t)
	s.options.Policy.MaxUnhealthy, s.options.Policy.PruneAfter = 100, 2*time.Minute
	s.restart()
	for i := range maxWatched + 2 {
		name := fmt.Sprint("attached-", i)
		s.node(name, "Unknown", 2*time.Hour, removable+"=true")
		attachment := apiserver.Unique("csi")
		s.server.Apply(t, "", "apiVersion: storage.k8s.io/v1\nkind: VolumeAttachment\nmetadata: {name: "+attachment+
			"}\nspec: {attacher: a, nodeName: "+name+", source: {persistentVolumeName: pv}}\n")
		t.Cleanup(func() { s.server.Delete(t, volumeAttachments, "", attachment) })
	}
	s.node("dead", "Unknown", time.Hour, removable+"=true")
	if len(s.gone(10*time.Minute, "dead")) == 0 {
		t.Error("it waits for those that cannot go")
	}
	s.server.PatchStatus(t, status.SweepReports, "", s.options.Report,
		`{"status": {"recovery": {"lastDeletion": null}}}`)
	s.pass(time.Minute)
	lists := len(s.proxy.Matching("LIST nodes"))
	s.pass(time.Hour)
	if lists = len(s.proxy.Matching("LIST nodes")) - lists; lists > 16 {
		t.Errorf("%d lists of Nodes in an hour in which nothing changed", lists)
	}
}

func TestRefusedDeletionKeepsNoOtherWaiting(t *testing.T) {
	s := newRecoverScene(t)
	s.node("refused", "Unknown", 2*time.Hour, removable+"=true")
	s.node("dead", "Unknown", time.Hour, removable+"=true")
	s.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if apiserver.Class(r) == "DELETE nodes" && strings.HasSuffix(r.URL.Path, "/refused") {
			return apiserver.Refuse(403, metav1.StatusReasonForbidden, "not on my watch")
		}
		return nil
	})
	s.pass(11 * time.Minute)
	if n := len(s.proxy.Matching("DELETE nodes")); n != 1 || !s.exists("dead") {
		t.Errorf("%d deletions; dead exists: %v", n, s.exists("dead"))
	}
	s.server.PatchStatus(t, status.SweepReports, "", s.options.Report,
		fmt.Sprintf(`{"status": {"recovery": {"lastDeletion": %q}}}`,
			s.serverNow.Add(-time.Minute).UTC().Format(time.RFC3339)))
	if got := s.gone(6*time.Minute, "dead", "refused"); !slices.Equal(got, []string{"dead"}) {
		t.Errorf("gone are %v", got)
	}
}

// A member that leaves has its Node looked at a minute later, unless it is back: an upgrade of all agents costs
// nothing.
func TestDepartures(t *testing.T) {
	s := newRecoverScene(t)
	s.pass(10 * time.Second)
	lists := func(d time.Duration) int {
		s.proxy.Reset()
		s.pass(d)
		return len(s.proxy.Matching("LIST nodes"))
	}
	for _, name := range []string{"worker-0", "worker-1", "worker-2"} {
		s.members.dies(name)
		s.recovery.Next()
		s.members.alive[name] = true
	}
	if n := lists(2 * time.Minute); n != 0 {
		t.Errorf("%d lists for agents that were restarted", n)
	}
	s.members.dies("worker-0")
	if n := lists(59 * time.Second); n != 0 {
		t.Errorf("%d lists before the Node is Unknown", n)
	}
	if n := lists(time.Second); n != 1 {
		t.Errorf("%d lists when it is", n)
	}
	if n := lists(time.Minute); n != 0 {
		t.Errorf("%d lists afterwards", n)
	}
}

// What is noted in the SweepReport is written once, and what is nonsense there is not counted with.
func TestMarksThatAreLost(t *testing.T) {
	s := newRecoverScene(t)
	s.node("dead", "Unknown", time.Hour, removable+"=true")
	s.pass(9 * time.Minute)
	s.proxy.Reset()
	lost := false
	s.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		switch {
		case apiserver.Class(r) == "PATCH sweepreports.unstale.dev/status":
			lost = true
			return &apiserver.Fault{Lose: true}
		case lost && strings.HasSuffix(apiserver.Class(r), "sweepreports.unstale.dev"): // nor can it be read
			return apiserver.Refuse(500, metav1.StatusReasonInternalError, "down")
		}
		return nil
	})
	report := s.pass(2 * time.Minute)
	s.want(report, "dead", "Refuse/ReportUnread", "could not be noted")
	if n := len(s.proxy.Matching("PATCH sweepreports.unstale.dev/status")); n != 1 || !s.exists("dead") {
		t.Errorf("%d writes; it exists: %v", n, s.exists("dead"))
	}
	s.proxy.SetFault(nil)
	s.want(s.pass(5*time.Minute), "dead", "Refuse/DeletedRecently") // as nobody can tell that it was not
	s.server.PatchStatus(t, status.SweepReports, "", s.options.Report,
		`{"status": {"recovery": {"highWaterMark": 92233720368547758, "lastDeletion": null}}}`)
	s.want(s.pass(6*time.Minute), "dead", "Refuse/ReportUnread", "no number of Nodes")
	s.server.PatchStatus(t, status.SweepReports, "", s.options.Report, `{"status": {"recovery": null}}`)
	if len(s.gone(6*time.Minute, "dead")) == 0 {
		t.Error("it stays")
	}
}

// In a plan every Node that is Unknown has its verdict, however many there are.
func TestPlanAsksForAll(t *testing.T) {
	s := newRecoverScene(t)
	s.options.Policy.MaxUnhealthy = 100
	s.options.Members = nil
	var names []string
	for i := range maxWatched + 2 {
		names = append(names, fmt.Sprint("dead-", i))
		s.node(names[i], "Unknown", time.Hour, removable+"=true")
	}
	plan := s.another().Plan(t.Context())
	for _, name := range names {
		s.want(plan, name, "Prune/UnknownTooLong")
	}
	s.options.Policy.MaxUnhealthy = 40
	s.proxy.Reset()
	plan = s.another().Plan(t.Context())
	s.want(plan, "dead-0", "Refuse/TooManyUnhealthy")
	if n := len(s.proxy.Matching("GET leases.coordination.k8s.io")); n != 0 {
		t.Errorf("%d questions for Leases that make no difference", n)
	}
}

// What was done counts as done, also when the answer was lost; and a policy that refuses is not asked all the time.
func TestNodeWritesWithoutAnswer(t *testing.T) {
	s := newRecoverScene(t)
	s.tainting(time.Hour)
	s.node("dead", "Unknown", 2*time.Hour, removable+"=true")
	done := func() string {
		var verdicts []string
		for _, e := range s.logs.FilterMessage("done").All() {
			verdicts = append(verdicts, fmt.Sprint(e.ContextMap()["verdict"]))
		}
		return strings.Join(verdicts, " ")
	}
	s.proxy.SetFault(apiserver.On("PATCH nodes", apiserver.Refuse(422, metav1.StatusReasonInvalid, "not on my watch")))
	s.pass(3 * time.Minute)
	s.proxy.Reset()
	s.want(s.pass(6*time.Minute), "dead", "Keep/Changed", "not on my watch")
	if n := len(s.proxy.Matching("LIST nodes")); n > 3 || done() != "" {
		t.Errorf("%d lists of Nodes; done: %s", n, done())
	}
	s.proxy.SetFault(apiserver.On("PATCH nodes", &apiserver.Fault{Lose: true}))
	s.pass(6 * time.Minute)
	if got := s.taintsOf("dead"); got != ourTaint || done() != "Taint" {
		t.Errorf("it has %q; done: %s", got, done())
	}
	s.proxy.SetFault(apiserver.On("DELETE nodes", &apiserver.Fault{Lose: true}))
	s.pass(time.Hour)
	if s.exists("dead") || done() != "Taint Prune" {
		t.Errorf("it exists: %v; done: %s", s.exists("dead"), done())
	}
	s.proxy.SetFault(apiserver.On("PATCH nodes", &apiserver.Fault{Drop: true}))
	s.node("other", "Unknown", 2*time.Hour, removable+"=true")
	if s.pass(10 * time.Minute); done() != "Taint Prune" {
		t.Errorf("done: %s", done())
	}
}

// An agent that dies while the Nodes are listed was there a moment ago, whatever the look before knew.
func TestAgentDiesDuringLook(t *testing.T) {
	s := newRecoverScene(t)
	s.options.Policy.PruneAfter = 2 * time.Minute
	s.restart()
	s.node("dead", "Unknown", time.Hour, removable+"=true")
	s.pass(100 * time.Second) // its Lease stands still
	s.members.alive["dead"] = true
	s.pass(10 * time.Minute)
	died := false
	s.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if apiserver.Class(r) == "LIST nodes" && !died {
			died = true
			s.members.dies("dead")
		}
		return nil
	})
	var report status.TargetReport
	for range 100 {
		if report, _ = s.recovery.Look(t.Context()); died {
			break
		}
		s.now = s.recovery.Next()
	}
	s.want(report, "dead", "Keep/BelowThreshold", "silent for 0s")
	if !s.exists("dead") {
		t.Error("it is gone")
	}
}

// What nobody could see for a moment, of the API server or of the other agents, ages no Node, whenever that moment is.
func TestOutagesBeginAnew(t *testing.T) {
	const lists = "LIST nodes"
	for name, test := range map[string]struct {
		begins, ends func(*recoverScene)
		atList       bool // it lasts for a list of Nodes, and not for a time between two
	}{
		"the API server, between two lists": {
			func(s *recoverScene) { s.proxy.SetFault(apiserver.OnEach(&apiserver.Fault{Drop: true})) },
			func(s *recoverScene) { s.proxy.SetFault(nil) }, false,
		},
		"gossip, between two lists": {func(s *recoverScene) {
			s.members.away = true
		}, func(s *recoverScene) { s.members.away = false }, false},
		"the API server, at a list": {func(s *recoverScene) {
			s.proxy.SetFault(apiserver.On(lists, apiserver.Refuse(503, metav1.StatusReasonServiceUnavailable,
				"starting")))
		}, func(s *recoverScene) { s.proxy.SetFault(nil) }, true},
		"gossip, at a list": {func(s *recoverScene) {
			s.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
				s.members.away = apiserver.Class(r) == lists
				return nil
			})
		}, func(s *recoverScene) { s.proxy.SetFault(nil) }, true},
	} {
		t.Run(name, func(t *testing.T) {
			s := newRecoverScene(t)
			s.node("dead", "Unknown", time.Hour, removable+"=true")
			s.pass(2 * time.Minute) // with the list after which its Lease is known to stand still
			before := len(s.proxy.Matching(lists))
			if test.begins(s); test.atList {
				s.pass(4 * time.Minute)
			} else {
				s.pass(watchPause)
			}
			test.ends(s)
			if n := len(s.proxy.Matching(lists)) - before; n > 0 != test.atList {
				t.Fatalf("%d lists meanwhile", n)
			}
			s.pass(11*time.Minute - s.now.Sub(noon))
			if !s.exists("dead") {
				t.Error("it is gone after 11 minutes of which not all were seen")
			}
			if len(s.gone(12*time.Minute, "dead")) == 0 {
				t.Error("it stays")
			}
		})
	}
}
