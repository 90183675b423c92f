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
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/test/framework/apiserver"
)

func (f *fixture) renewLease(node, renewed string) {
	f.Helper()
	f.server.Apply(f, nodeLeases,
		fmt.Sprintf("apiVersion: coordination.k8s.io/v1\nkind: Lease\nmetadata: {name: %s, namespace: %s}\nspec: {holderIdentity: %s, renewTime: %q}\n",
			node, nodeLeases, node, renewed))
}

// deletedAfter advances the clock by d and returns the named Nodes that no longer exist.
func (f *fixture) deletedAfter(d time.Duration, names ...string) (gone []string) {
	f.Helper()
	f.advance(d)
	for _, name := range names {
		if !f.exists(name) {
			gone = append(gone, name)
		}
	}
	return gone
}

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

func TestBlockedNodesAreRotated(t *testing.T) {
	f := newFixture(t)
	f.options.Policy.MaxUnhealthy, f.options.Policy.PruneAfter = 100, 2*time.Minute
	f.restart()
	for i := range maxWatched + 2 {
		name := fmt.Sprint("attached-", i)
		f.createNode(name, "Unknown", 2*time.Hour, removable+"=true")
		attachment := apiserver.Unique("csi")
		f.server.Apply(t, "", "apiVersion: storage.k8s.io/v1\nkind: VolumeAttachment\nmetadata: {name: "+attachment+
			"}\nspec: {attacher: a, nodeName: "+name+", source: {persistentVolumeName: pv}}\n")
		t.Cleanup(func() { f.server.Delete(t, volumeAttachments, "", attachment) })
	}
	f.createNode("dead", "Unknown", time.Hour, removable+"=true")
	if len(f.deletedAfter(10*time.Minute, "dead")) == 0 {
		t.Error("the Node was starved by blocked Nodes")
	}
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.options.Report,
		`{"status": {"recovery": {"lastDeletionTime": null}}}`)
	f.advance(time.Minute)
	lists := len(f.proxy.Matching("LIST nodes"))
	f.advance(time.Hour)
	if lists = len(f.proxy.Matching("LIST nodes")) - lists; lists > 16 {
		t.Errorf("%d lists of Nodes in an hour in which nothing changed", lists)
	}
}

func TestDeniedDeletionDoesNotStarveNodes(t *testing.T) {
	f := newFixture(t)
	f.createNode("refused", "Unknown", 2*time.Hour, removable+"=true")
	f.createNode("dead", "Unknown", time.Hour, removable+"=true")
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if apiserver.Class(r) == "DELETE nodes" && strings.HasSuffix(r.URL.Path, "/refused") {
			return apiserver.StatusFault(403, metav1.StatusReasonForbidden, "denied by policy")
		}
		return nil
	})
	f.advance(11 * time.Minute)
	if n := len(f.proxy.Matching("DELETE nodes")); n != 1 || !f.exists("dead") {
		t.Errorf("%d deletions; dead exists: %v", n, f.exists("dead"))
	}
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.options.Report,
		fmt.Sprintf(`{"status": {"recovery": {"lastDeletionTime": %q}}}`,
			f.serverNow.Add(-time.Minute).UTC().Format(metav1.RFC3339Micro)))
	if got := f.deletedAfter(6*time.Minute, "dead", "refused"); !slices.Equal(got, []string{"dead"}) {
		t.Errorf("deleted %v, want [dead]", got)
	}
}

// A departure triggers a list a minute later, unless the member has rejoined, as in a rolling update.
func TestDepartures(t *testing.T) {
	f := newFixture(t)
	f.advance(10 * time.Second)
	lists := func(d time.Duration) int {
		f.proxy.Reset()
		f.advance(d)
		return len(f.proxy.Matching("LIST nodes"))
	}
	for _, name := range []string{"worker-0", "worker-1", "worker-2"} {
		f.members.depart(name)
		f.recovery.Next()
		f.members.alive[name] = true
	}
	if n := lists(2 * time.Minute); n != 0 {
		t.Errorf("%d lists for agents that were restarted", n)
	}
	f.members.depart("worker-0")
	if n := lists(59 * time.Second); n != 0 {
		t.Errorf("%d lists before the Node is Unknown", n)
	}
	if n := lists(time.Second); n != 1 {
		t.Errorf("got %d lists after departureDelay, want 1", n)
	}
	if n := lists(time.Minute); n != 0 {
		t.Errorf("%d lists afterwards", n)
	}
}

// An ambiguous write of the state is not repeated, and invalid state blocks recovery.
func TestUnavailableState(t *testing.T) {
	f := newFixture(t)
	f.createNode("dead", "Unknown", time.Hour, removable+"=true")
	f.advance(9 * time.Minute)
	f.proxy.Reset()
	lost := false
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		switch {
		case apiserver.Class(r) == "PATCH sweepreports.unstale.dev/status":
			lost = true
			return &apiserver.Fault{DropResponse: true}
		case lost && strings.HasSuffix(apiserver.Class(r), "sweepreports.unstale.dev"): // verification fails too
			return apiserver.StatusFault(500, metav1.StatusReasonInternalError, "down")
		}
		return nil
	})
	report := f.advance(2 * time.Minute)
	f.expectDecision(report, "dead", "Refuse/ReportUnavailable", "could not be recorded")
	if n := len(f.proxy.Matching("PATCH sweepreports.unstale.dev/status")); n != 1 || !f.exists("dead") {
		t.Errorf("%d writes; it exists: %v", n, f.exists("dead"))
	}
	f.proxy.SetFault(nil)
	f.expectDecision(f.advance(5*time.Minute), "dead", "Refuse/RateLimited") // the deletion was recorded
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.options.Report,
		`{"status": {"recovery": {"highWaterMark": 92233720368547758, "lastDeletionTime": null}}}`)
	f.expectDecision(f.advance(6*time.Minute), "dead", "Refuse/ReportUnavailable", "out of range")
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.options.Report, `{"status": {"recovery": null}}`)
	if len(f.deletedAfter(6*time.Minute, "dead")) == 0 {
		t.Error("the Node was not deleted")
	}
}

func TestPlanIgnoresWatchLimit(t *testing.T) {
	f := newFixture(t)
	f.options.Policy.MaxUnhealthy = 100
	f.options.Members = nil
	var names []string
	for i := range maxWatched + 2 {
		names = append(names, fmt.Sprint("dead-", i))
		f.createNode(names[i], "Unknown", time.Hour, removable+"=true")
	}
	plan := f.newRecovery().Plan(t.Context())
	for _, name := range names {
		f.expectDecision(plan, name, "Prune/UnknownTimeoutExceeded")
	}
	f.options.Policy.MaxUnhealthy = 40
	f.proxy.Reset()
	plan = f.newRecovery().Plan(t.Context())
	f.expectDecision(plan, "dead-0", "Refuse/TooManyUnhealthy")
	if n := len(f.proxy.Matching("GET leases.coordination.k8s.io")); n != 0 {
		t.Errorf("got %d Lease reads, want 0", n)
	}
}

// A write whose response is lost counts as applied, and a rejected write is not retried in a tight loop.
func TestAmbiguousNodeWrites(t *testing.T) {
	f := newFixture(t)
	f.enableTaint(time.Hour)
	f.createNode("dead", "Unknown", 2*time.Hour, removable+"=true")
	done := func() string {
		var verdicts []string
		for _, e := range f.logs.FilterMessage("node action applied").All() {
			verdicts = append(verdicts, fmt.Sprint(e.ContextMap()["verdict"]))
		}
		return strings.Join(verdicts, " ")
	}
	f.proxy.SetFault(apiserver.On("PATCH nodes", apiserver.StatusFault(422, metav1.StatusReasonInvalid, "denied by policy")))
	f.advance(3 * time.Minute)
	f.proxy.Reset()
	f.expectDecision(f.advance(6*time.Minute), "dead", "Keep/Modified", "denied by policy")
	if n := len(f.proxy.Matching("LIST nodes")); n > 3 || done() != "" {
		t.Errorf("%d lists of Nodes; done: %s", n, done())
	}
	f.proxy.SetFault(apiserver.On("PATCH nodes", &apiserver.Fault{DropResponse: true}))
	f.advance(6 * time.Minute)
	if got := f.taintsOf("dead"); got != ourTaint || done() != "Taint" {
		t.Errorf("got taints %q; done: %s", got, done())
	}
	f.proxy.SetFault(apiserver.On("DELETE nodes", &apiserver.Fault{DropResponse: true}))
	f.advance(time.Hour)
	if f.exists("dead") || done() != "Taint Prune" {
		t.Errorf("it exists: %v; done: %s", f.exists("dead"), done())
	}
	f.proxy.SetFault(apiserver.On("PATCH nodes", &apiserver.Fault{Drop: true}))
	f.createNode("other", "Unknown", 2*time.Hour, removable+"=true")
	if f.advance(10 * time.Minute); done() != "Taint Prune" {
		t.Errorf("done: %s", done())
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
