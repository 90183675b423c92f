package noderecovery

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// The taint is appended, and removed after a minute of readiness even if tainting has been disabled.
func TestTaintAndUntaint(t *testing.T) {
	f := newFixture(t)
	f.enableTaint(0)
	for _, name := range []string{"dead", "operators", "bare"} {
		f.createNode(name, "Unknown", time.Hour, removable+"=true")
	}
	f.setTaints("dead", `{"key": "a", "effect": "NoSchedule"}`, `{"key": "b", "value": "c", "effect": "NoExecute"}`)
	f.setTaints("operators",
		`{"key": "node.kubernetes.io/out-of-service", "value": "nodeshutdown", "effect": "NoExecute"}`)
	report := f.advance(121 * time.Second)
	f.expectDecision(report, "dead", "Taint/UnknownTimeoutExceeded")
	f.expectDecision(report, "operators", "Keep/RecoveryDisabled")
	if got, want := f.taintsOf("dead"), "a:NoSchedule b=c:NoExecute "+ourTaint; got != want {
		t.Errorf("dead: %s, want %s", got, want)
	}
	if got := f.taintsOf("bare"); got != ourTaint {
		t.Errorf("bare: %s", got)
	}
	f.expectDecision(f.advance(6*time.Minute), "dead", "Keep/RecoveryDisabled", "already")

	f.options.Policy.TaintAfter = 0
	f.restart()
	f.setReady("dead", "True", time.Hour)
	f.setReady("operators", "True", time.Hour)
	f.members.alive["dead"], f.members.alive["operators"] = true, true
	report = f.advance(time.Second)
	f.expectDecision(report, "dead", "Keep/BelowThreshold", "Ready again")
	report = f.advance(2 * time.Minute)
	f.expectDecision(report, "dead", "Keep/NodeReady")
	if got, want := f.taintsOf("dead"), "a:NoSchedule b=c:NoExecute"; got != want {
		t.Errorf("dead: %s, want %s", got, want)
	}
	if got := f.taintsOf("operators"); !strings.Contains(got, "nodeshutdown") {
		t.Errorf("operators: %s", got)
	}
	if got := f.taintsOf("bare"); got != ourTaint {
		t.Errorf("bare is Unknown still, and has %q", got)
	}
	if n := len(f.proxy.Matching("PATCH nodes")); n != 3 {
		t.Errorf("%d patches of Nodes", n)
	}
}

func TestExpiredListDefersActions(t *testing.T) {
	f := newFixture(t)
	f.enableTaint(0)
	names := []string{"dead-0", "dead-1"}
	for _, name := range names {
		f.createNode(name, "Unknown", time.Hour, removable+"=true")
	}
	tainted := func() (n int) {
		for _, name := range names {
			if f.taintsOf(name) == ourTaint {
				n++
			}
		}
		return n
	}
	f.members.onPing = func() { f.now = f.now.Add(maxListAge + time.Second) }
	var report status.TargetReport
	for range 100 {
		if report, _ = f.recovery.Reconcile(t.Context()); tainted() > 0 {
			break
		}
		f.now = f.recovery.Next()
	}
	if tainted() != 1 || !strings.Contains(report.Message, "took too long") {
		t.Errorf("%d are tainted: %s", tainted(), report.Message)
	}
	f.members.onPing = nil
	if f.advance(10 * time.Minute); tainted() != 2 {
		t.Error("the deferred Node was not tainted")
	}
}

// A Lease renewal triggers a list regardless of the interval.
func TestUntaintSoon(t *testing.T) {
	f := newFixture(t)
	f.options.Interval = 24 * time.Hour
	f.enableTaint(0)
	f.createNode("dead", "Unknown", time.Hour, removable+"=true")
	f.renewLease("dead", "2026-01-01T00:00:00.000000Z")
	t.Cleanup(func() { f.server.Delete(t, leases, nodeLeases, "dead") })
	f.advance(3 * time.Minute)
	if got := f.taintsOf("dead"); got != ourTaint {
		t.Fatalf("got taints %q", got)
	}
	f.renewLease("dead", "2026-01-01T00:03:00.000000Z")
	f.setReady("dead", "True", time.Hour)
	f.members.alive["dead"] = true
	if f.advance(2 * time.Minute); f.taintsOf("dead") != "" {
		t.Errorf("got taints %q, want none", f.taintsOf("dead"))
	}
}

// The taint and deletion happen in separate runs, possibly by different pruners.
func TestTaintThenPrune(t *testing.T) {
	f := newFixture(t)
	f.enableTaint(3 * time.Minute)
	f.createNode("dead", "Unknown", time.Hour, removable+"=true")
	f.expectDecision(f.advance(2*time.Minute), "dead", "Taint/UnknownTimeoutExceeded")
	if !f.exists("dead") || f.taintsOf("dead") != ourTaint {
		t.Fatal("want the Node tainted but not deleted")
	}
	f.restart()
	f.advance(179 * time.Second)
	if !f.exists("dead") {
		t.Error("the new pruner skipped its observation period")
	}
	f.advance(time.Minute)
	if f.exists("dead") {
		t.Error("not deleted")
	}
	// This also holds if both thresholds have expired.
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.options.Report,
		`{"status": {"recovery": {"lastDeletionTime": null}}}`)
	f.createNode("both", "Unknown", time.Hour, removable+"=true")
	f.restart()
	f.proxy.SetFault(apiserver.On("PATCH nodes", apiserver.StatusFault(500, metav1.StatusReasonInternalError, "down")))
	f.advance(4 * time.Minute)
	f.proxy.SetFault(nil)
	f.proxy.Reset()
	at := f.now
	for f.exists("both") && f.now.Sub(at) < 10*time.Minute {
		f.advance(time.Second)
		if n := len(f.proxy.Matching("PATCH nodes")); n > 0 && f.exists("both") {
			f.proxy.SetFault(nil)
		}
	}
	order := ""
	for _, r := range f.proxy.Requests() {
		if r.Method == http.MethodDelete || strings.HasPrefix(r.Path, "/api/v1/nodes/") &&
			r.Method == http.MethodPatch {
			order += r.Method + " "
		} else if r.Path == "/api/v1/nodes" {
			order += "LIST "
		}
	}
	if at, del := strings.Index(order, "PATCH"), strings.Index(order, "DELETE"); at < 0 || del < at ||
		!strings.Contains(order[at:del], "LIST") {
		t.Errorf("the requests are %s", order)
	}
}

func TestTaintConflict(t *testing.T) {
	for name, race := range map[string]func(*fixture){
		"it recovers":   func(f *fixture) { f.setReady("dead", "True", 0) },
		"another taint": func(f *fixture) { f.setTaints("dead", `{"key": "x", "effect": "NoSchedule"}`) },
		"it is deleted": func(f *fixture) { f.server.DeleteNode(f, "dead") },
		"same taint key": func(f *fixture) {
			f.setTaints("dead", `{"key": "node.kubernetes.io/out-of-service", "value": "x", "effect": "NoExecute"}`)
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.enableTaint(0)
			f.createNode("dead", "Unknown", time.Hour, removable+"=true")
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
				t.Errorf("%s: %s", got, messageFor(report, "dead"))
			}
			if f.exists("dead") && strings.Contains(f.taintsOf("dead"), "unstale") {
				t.Errorf("tainted: %s", f.taintsOf("dead"))
			}
			f.advance(5 * time.Minute)
			if got := name == "another taint" && f.taintsOf("dead") != "x:NoSchedule "+ourTaint; got {
				t.Errorf("later: %s", f.taintsOf("dead"))
			}
		})
	}
}

// UntaintAll removes only unstale's taint, even with concurrent writers.
func TestUntaintAll(t *testing.T) {
	f := newFixture(t)
	ours := `{"key": "node.kubernetes.io/out-of-service", "value": "unstale", "effect": "NoExecute"}`
	f.setTaints("worker-0", ours)
	f.setTaints("worker-1", `{"key": "a", "effect": "NoSchedule"}`, ours, `{"key": "b", "effect": "NoSchedule"}`)
	f.setTaints("worker-2", `{"key": "node.kubernetes.io/out-of-service", "value": "nodeshutdown", "effect": "NoExecute"}`)
	f.setReady("worker-0", "Unknown", time.Hour)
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
			f.setTaints(name, ours, `{"key": "b", "effect": "NoSchedule"}`)
		}
		return nil
	})
	untainted, err := UntaintAll(t.Context(), f.recovery.client)
	if err != nil || fmt.Sprint(untainted) != "[worker-0 worker-1]" {
		t.Error(untainted, err)
	}
	for name, want := range map[string]string{"worker-0": "", "worker-1": "b:NoSchedule",
		"worker-2": "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute"} {
		if got := f.taintsOf(name); got != want {
			t.Errorf("%s: %s, want %s", name, got, want)
		}
	}
	f.setTaints("worker-0", ours)
	f.setTaints("worker-3", ours)
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if apiserver.Class(r) == "PATCH nodes" && strings.HasSuffix(r.URL.Path, "/worker-0") {
			return apiserver.StatusFault(403, metav1.StatusReasonForbidden, "denied by policy")
		}
		return nil
	})
	untainted, err = UntaintAll(t.Context(), f.recovery.client)
	if err == nil || !strings.Contains(err.Error(), "Node worker-0: ") ||
		!strings.Contains(err.Error(), "denied by policy") || fmt.Sprint(untainted) != "[worker-3]" {
		t.Error(untainted, err)
	}
}
