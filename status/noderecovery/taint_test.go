package noderecovery

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// The taint is appended, and removed after a minute of readiness even if tainting has been disabled.
func TestTaintAndUntaint(t *testing.T) {
	f := newFixture(t)
	f.enableTaint(0)
	for _, name := range []string{"dead", "operator-tainted", "no-taints"} {
		f.createNode(name, "Unknown", time.Hour, removableLabel+"=true")
	}
	f.setTaints("dead", `{"key": "a", "effect": "NoSchedule"}`, `{"key": "b", "value": "c", "effect": "NoExecute"}`)
	f.setTaints("operator-tainted",
		`{"key": "node.kubernetes.io/out-of-service", "value": "nodeshutdown", "effect": "NoExecute"}`)

	// The taint is added after existing taints, unless an operator has already marked the Node as out of service.
	report := f.advance(121 * time.Second)
	f.expectDecision(report, "dead", "Taint/UnknownTimeoutExceeded")
	f.expectDecision(report, "operator-tainted", "Keep/RecoveryDisabled")
	if got, want := f.taintsOf("dead"), "a:NoSchedule b=c:NoExecute "+ownTaintString; got != want {
		t.Errorf("Node dead: got taints %q, want %q", got, want)
	}
	if got := f.taintsOf("no-taints"); got != ownTaintString {
		t.Errorf("Node no-taints: got taints %q, want %q", got, ownTaintString)
	}
	f.expectDecision(f.advance(6*time.Minute), "dead", "Keep/RecoveryDisabled", "already")

	// Two Nodes recover while tainting is disabled. Only unstale's own taint is removed.
	f.options.Policy.TaintAfter = 0
	f.restart()
	f.setReady("dead", "True", time.Hour)
	f.setReady("operator-tainted", "True", time.Hour)
	f.members.alive["dead"], f.members.alive["operator-tainted"] = true, true
	report = f.advance(time.Second)
	f.expectDecision(report, "dead", "Keep/BelowThreshold", "Ready again")
	report = f.advance(2 * time.Minute)
	f.expectDecision(report, "dead", "Keep/NodeReady")
	if got, want := f.taintsOf("dead"), "a:NoSchedule b=c:NoExecute"; got != want {
		t.Errorf("Node dead: got taints %q, want %q", got, want)
	}
	if got := f.taintsOf("operator-tainted"); !strings.Contains(got, "nodeshutdown") {
		t.Errorf("Node operator-tainted: got taints %q, want the operator's taint", got)
	}
	if got := f.taintsOf("no-taints"); got != ownTaintString {
		t.Errorf("Node no-taints is still Unknown: got taints %q, want %q", got, ownTaintString)
	}
	if n := len(f.proxy.Matching("PATCH nodes")); n != 3 {
		t.Errorf("got %d Node patches, want 3", n)
	}
}

// Once the Node list is too old to act on (see maxListAge), the remaining actions wait for the next list.
func TestExpiredListDefersActions(t *testing.T) {
	f := newFixture(t)
	f.enableTaint(0)
	names := []string{"dead-0", "dead-1"}
	for _, name := range names {
		f.createNode(name, "Unknown", time.Hour, removableLabel+"=true")
	}
	tainted := func() (n int) {
		for _, name := range names {
			if f.taintsOf(name) == ownTaintString {
				n++
			}
		}
		return n
	}

	// The check before the first taint takes longer than maxListAge, so the second taint is deferred.
	f.members.onPing = func() { f.now = f.now.Add(maxListAge + time.Second) }
	var report status.TargetReport
	for range 100 {
		report, _ = f.recovery.Reconcile(t.Context())
		if tainted() > 0 {
			break
		}
		f.now = f.recovery.Next()
	}
	if tainted() != 1 || !strings.Contains(report.Message, "took too long") {
		t.Errorf("got %d tainted Nodes and message %q, want one and a deferral", tainted(), report.Message)
	}

	// A later list applies the deferred taint.
	f.members.onPing = nil
	f.advance(10 * time.Minute)
	if tainted() != 2 {
		t.Error("the deferred Node was not tainted")
	}
}

// When a tainted Node renews its Lease, the Nodes are listed and the taint is removed without waiting for the next
// periodic list.
func TestLeaseRenewalTriggersUntaint(t *testing.T) {
	f := newFixture(t)
	f.options.Interval = 24 * time.Hour
	f.enableTaint(0)
	f.createNode("dead", "Unknown", time.Hour, removableLabel+"=true")
	f.renewLease("dead", "2026-01-01T00:00:00.000000Z")
	t.Cleanup(func() { f.server.Delete(t, leases, corev1.NamespaceNodeLease, "dead") })
	f.advance(3 * time.Minute)
	if got := f.taintsOf("dead"); got != ownTaintString {
		t.Fatalf("got taints %q, want %q", got, ownTaintString)
	}
	f.renewLease("dead", "2026-01-01T00:03:00.000000Z")
	f.setReady("dead", "True", time.Hour)
	f.members.alive["dead"] = true
	f.advance(2 * time.Minute)
	if f.taintsOf("dead") != "" {
		t.Errorf("got taints %q, want none", f.taintsOf("dead"))
	}
}

// The taint and deletion happen in separate runs, possibly by different pruners.
func TestTaintThenPrune(t *testing.T) {
	f := newFixture(t)
	f.enableTaint(3 * time.Minute)
	f.createNode("dead", "Unknown", time.Hour, removableLabel+"=true")
	f.expectDecision(f.advance(2*time.Minute), "dead", "Taint/UnknownTimeoutExceeded")
	if !f.nodeExists("dead") || f.taintsOf("dead") != ownTaintString {
		t.Fatal("want the Node tainted but not deleted")
	}
	f.restart()
	f.advance(179 * time.Second)
	if !f.nodeExists("dead") {
		t.Error("the new pruner skipped its observation period")
	}
	f.advance(time.Minute)
	if f.nodeExists("dead") {
		t.Error("the Node was not deleted")
	}
	// This also holds if both thresholds have expired.
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.options.Report,
		`{"status": {"recovery": {"lastDeletionTime": null}}}`)
	f.createNode("both", "Unknown", time.Hour, removableLabel+"=true")
	f.restart()
	f.proxy.SetFault(apiserver.On("PATCH nodes", apiserver.StatusFault(500, metav1.StatusReasonInternalError, "down")))
	f.advance(4 * time.Minute)
	f.proxy.SetFault(nil)
	f.proxy.Reset()
	start := f.now
	for f.nodeExists("both") && f.now.Sub(start) < 10*time.Minute {
		f.advance(time.Second)
	}
	order := ""
	for _, r := range f.proxy.Requests() {
		isNodePatch := r.Method == http.MethodPatch && strings.HasPrefix(r.Path, "/api/v1/nodes/")
		if isNodePatch || r.Method == http.MethodDelete {
			order += r.Method + " "
		} else if r.Path == "/api/v1/nodes" {
			order += "LIST "
		}
	}
	if patch, deletion := strings.Index(order, "PATCH"), strings.Index(order, "DELETE"); patch < 0 || deletion < patch ||
		!strings.Contains(order[patch:deletion], "LIST") {
		t.Errorf("got requests %q, want PATCH, LIST and DELETE in that order", order)
	}
}

// A write to the Node between the last read and the patch makes the patch fail. A retry preserves the other writer's
// taint.
func TestTaintConflict(t *testing.T) {
	for name, race := range map[string]func(*fixture){
		"Node recovers":   func(f *fixture) { f.setReady("dead", "True", 0) },
		"another taint":   func(f *fixture) { f.setTaints("dead", `{"key": "x", "effect": "NoSchedule"}`) },
		"Node is deleted": func(f *fixture) { f.server.DeleteNode(f, "dead") },
		"same taint key": func(f *fixture) {
			f.setTaints("dead", `{"key": "node.kubernetes.io/out-of-service", "value": "x", "effect": "NoExecute"}`)
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.enableTaint(0)
			f.createNode("dead", "Unknown", time.Hour, removableLabel+"=true")
			first := true
			f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
				if apiserver.Class(r) == "PATCH nodes" && first {
					first = false
					race(f)
				}
				return nil
			})
			report := f.advance(125 * time.Second)
			if first {
				t.Fatal("no patch was sent")
			}
			if got := decisionFor(report, "dead"); got != "Keep/Modified" && got != "Keep/DeletionInProgress" {
				t.Errorf("got %s (%s), want Keep/Modified or Keep/DeletionInProgress", got, messageFor(report, "dead"))
			}
			if f.nodeExists("dead") && strings.Contains(f.taintsOf("dead"), "unstale") {
				t.Errorf("the Node was tainted despite the conflict: %s", f.taintsOf("dead"))
			}
			f.advance(5 * time.Minute)
			if name == "another taint" && f.taintsOf("dead") != "x:NoSchedule "+ownTaintString {
				t.Errorf("after the retry: got taints %q, want both", f.taintsOf("dead"))
			}
		})
	}
}

// UntaintAll removes only unstale's taint, even with concurrent writers, and continues after a Node fails.
func TestUntaintAll(t *testing.T) {
	f := newFixture(t)
	ownTaint := `{"key": "node.kubernetes.io/out-of-service", "value": "unstale", "effect": "NoExecute"}`
	f.setTaints("worker-0", ownTaint)
	f.setTaints("worker-1", `{"key": "a", "effect": "NoSchedule"}`, ownTaint, `{"key": "b", "effect": "NoSchedule"}`)
	f.setTaints("worker-2", `{"key": "node.kubernetes.io/out-of-service", "value": "nodeshutdown", "effect": "NoExecute"}`)
	f.setReady("worker-0", "Unknown", time.Hour)

	// Another writer modifies each Node just before the first patch, which forces a retry.
	raced := map[string]bool{}
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		name := strings.TrimPrefix(r.URL.Path, "/api/v1/nodes/")
		if apiserver.Class(r) != "PATCH nodes" || raced[name] {
			return nil
		}
		raced[name] = true
		switch name {
		case "worker-0":
			f.setReady(name, "Unknown", time.Minute)
		case "worker-1": // changes the index of the taint
			f.setTaints(name, ownTaint, `{"key": "b", "effect": "NoSchedule"}`)
		}
		return nil
	})
	untainted, err := UntaintAll(t.Context(), f.recovery.client)
	if err != nil || fmt.Sprint(untainted) != "[worker-0 worker-1]" {
		t.Errorf("got %v, %v; want [worker-0 worker-1]", untainted, err)
	}
	for name, want := range map[string]string{"worker-0": "", "worker-1": "b:NoSchedule",
		"worker-2": "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute"} {
		if got := f.taintsOf(name); got != want {
			t.Errorf("Node %s: got taints %q, want %q", name, got, want)
		}
	}

	// A failure on one Node is reported, and does not stop the remaining Nodes from being untainted.
	f.setTaints("worker-0", ownTaint)
	f.setTaints("worker-3", ownTaint)
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if apiserver.Class(r) == "PATCH nodes" && strings.HasSuffix(r.URL.Path, "/worker-0") {
			return apiserver.StatusFault(403, metav1.StatusReasonForbidden, "denied by policy")
		}
		return nil
	})
	untainted, err = UntaintAll(t.Context(), f.recovery.client)
	if err == nil || !strings.Contains(err.Error(), "Node worker-0: ") || !strings.Contains(err.Error(), "denied by policy") {
		t.Errorf("got %v, want the denial for worker-0", err)
	}
	if fmt.Sprint(untainted) != "[worker-3]" {
		t.Errorf("got untainted Nodes %v, want [worker-3]", untainted)
	}
}
