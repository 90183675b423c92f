package noderecovery

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestTaintAndUntaint verifies that the pruner appends its taint to a failed Node. The pruner must remove the taint
// after the Node has been Ready for a minute, even if tainting has been disabled since.
func TestTaintAndUntaint(t *testing.T) {
	f := newFixture(t)
	f.enableTaintWithoutPrune()
	for _, name := range []string{"dead", "operator-tainted", "no-taints"} {
		f.createFailedNode(name)
	}
	f.setTaints("dead", `{"key": "a", "effect": "NoSchedule"}`, `{"key": "b", "value": "c", "effect": "NoExecute"}`)
	f.setTaints("operator-tainted",
		`{"key": "node.kubernetes.io/out-of-service", "value": "nodeshutdown", "effect": "NoExecute"}`)

	// After two minutes, the pruner appends its taint to the existing taints. It skips a Node that an operator has
	// marked as out of service. A tainted Node has no action left, so its reason is RecoveryDisabled.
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
	f.members.alive["dead"] = true
	f.members.alive["operator-tainted"] = true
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

	// Two taints were added, and one was removed.
	if n := len(f.proxy.Matching("PATCH nodes")); n != 3 {
		t.Errorf("got %d Node patches, want 3", n)
	}
}

// TestExpiredListDefersActions verifies that the pruner stops acting once the Node list is older than maxEvidenceAge. The
// remaining actions must wait for the next list.
func TestExpiredListDefersActions(t *testing.T) {
	f := newFixture(t)
	f.enableTaintWithoutPrune()
	names := []string{"dead-0", "dead-1"}
	for _, name := range names {
		f.createFailedNode(name)
	}
	countTainted := func() (n int) {
		for _, name := range names {
			if f.taintsOf(name) == ownTaintString {
				n++
			}
		}
		return n
	}

	// The check before the first taint takes longer than maxEvidenceAge, so the second taint is deferred.
	f.members.onPing = func() { f.now = f.now.Add(maxEvidenceAge + time.Second) }
	report := f.reconcileUntil(func() bool { return countTainted() > 0 })
	if countTainted() != 1 || !strings.Contains(report.Message, "took too long") {
		t.Errorf("got %d tainted Nodes and message %q, want one and a deferral", countTainted(), report.Message)
	}

	// A later list applies the deferred taint.
	f.members.onPing = nil
	f.advance(10 * time.Minute)
	if countTainted() != 2 {
		t.Error("the deferred Node was not tainted")
	}
}

// TestShutdownTaint verifies that a stopped machine's Node is tainted but never deleted, and that the shutdown taint does
// not outweigh a sign of life. The report's message must name the Nodes.
func TestShutdownTaint(t *testing.T) {
	f := newFixture(t)
	f.options.Policy.TaintAfter = 2 * time.Minute
	f.options.Policy.MaxUnhealthy = 100
	f.restart()
	for _, name := range []string{"stopped", "answers", "renews"} {
		f.createFailedNode(name)
		f.setTaints(name, `{"key": "`+kube.ShutdownTaint+`", "effect": "NoSchedule"}`)
	}
	f.members.reachable["answers"] = true
	for range 24 {
		f.renewLease("renews", f.now.Format(metav1.RFC3339Micro))
		f.advance(40 * time.Second)
	}

	for name, want := range map[string]bool{"stopped": true, "answers": false, "renews": false} {
		if node := f.getNode(name); node.hasOwnTaint() != want {
			t.Errorf("Node %s has the taints %v", name, node.Taints)
		}
	}
	report := f.reports[len(f.reports)-1]
	f.expectDecision(report, "stopped", "Refuse/MachineExists", "started again")
	for _, want := range []string{"stopped: tainted", "stopped: refused as MachineExists", "renews: refused as MachineExists"} {
		if !strings.Contains(report.Message, want) {
			t.Errorf("got the message %q, want it to contain %q", report.Message, want)
		}
	}
}

// TestTaintThenPrune verifies that a Node list separates a Node's taint from its deletion. A different pruner may
// perform the deletion.
func TestTaintThenPrune(t *testing.T) {
	const pruneAfter = 3 * time.Minute
	f := newFixture(t)
	f.enableTaintAndPruneAfter(pruneAfter)
	f.createFailedNode("dead")

	// The Node is tainted after two minutes.
	f.expectDecision(f.advance(2*time.Minute), "dead", "Taint/UnknownTimeoutExceeded")
	if !f.nodeExists("dead") || f.taintsOf("dead") != ownTaintString {
		t.Fatal("want the Node tainted but not deleted")
	}

	// A new pruner deletes the tainted Node, but only after observing it for the full threshold.
	f.restart()
	f.advance(pruneAfter - time.Second)
	if !f.nodeExists("dead") {
		t.Error("the new pruner skipped its observation period")
	}
	f.advance(time.Minute)
	if f.nodeExists("dead") {
		t.Error("the Node was not deleted")
	}

	// Another Node passes both thresholds without being tainted, because every patch fails.
	f.patchState(`{"lastDeletionTime": null}`) // ends the prune interval
	f.createFailedNode("both")
	f.restart()
	serverError := apiserver.StatusFault(http.StatusInternalServerError, metav1.StatusReasonInternalError, "down")
	f.proxy.SetFault(apiserver.On("PATCH nodes", serverError))
	f.advance(4 * time.Minute)

	// Once patches succeed, the pruner still taints the Node first, and lists the Nodes again before it deletes it.
	f.proxy.SetFault(nil)
	f.proxy.Reset()
	f.advance(10 * time.Minute)
	var verbs []string
	for _, r := range f.proxy.Requests() {
		isNodePatch := r.Method == http.MethodPatch && strings.HasPrefix(r.Path, "/api/v1/nodes/")
		if isNodePatch || r.Method == http.MethodDelete {
			verbs = append(verbs, r.Method)
		} else if r.Path == "/api/v1/nodes" {
			verbs = append(verbs, "LIST")
		}
	}
	patchIndex := slices.Index(verbs, "PATCH")
	deleteIndex := slices.Index(verbs, "DELETE")
	if patchIndex < 0 || deleteIndex < patchIndex || !slices.Contains(verbs[patchIndex:deleteIndex], "LIST") {
		t.Errorf("got requests %q, want PATCH, LIST and DELETE in that order", verbs)
	}
}

// TestTaintConflict verifies that the taint patch fails if another writer modifies the Node after the pruner's last
// read. A retry must preserve the other writer's taint.
func TestTaintConflict(t *testing.T) {
	tests := map[string]struct {
		concurrentWrite      func(*fixture) // runs just before the first patch
		wantTaintsAfterRetry string         // not checked if empty
	}{
		"Node recovers": {
			concurrentWrite: func(f *fixture) { f.setReady("dead", "True", 0) },
		},
		"another taint": {
			concurrentWrite:      func(f *fixture) { f.setTaints("dead", `{"key": "x", "effect": "NoSchedule"}`) },
			wantTaintsAfterRetry: "x:NoSchedule " + ownTaintString,
		},
		"Node is deleted": {
			concurrentWrite: func(f *fixture) { f.server.DeleteNode(f, "dead") },
		},
		"same taint key": {
			concurrentWrite: func(f *fixture) {
				f.setTaints("dead", `{"key": "node.kubernetes.io/out-of-service", "value": "x", "effect": "NoExecute"}`)
			},
		},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.enableTaintWithoutPrune()
			f.createFailedNode("dead")
			raced := false
			f.beforeNodeRequest("PATCH nodes", "dead", func() {
				if !raced {
					raced = true
					test.concurrentWrite(f)
				}
			})

			// Stop just after the threshold of two minutes, before the pruner can retry.
			report := f.advance(125 * time.Second)
			if !raced {
				t.Fatal("no patch was sent")
			}
			// The reason is DeletionInProgress if the other writer deleted the Node, and otherwise Modified.
			if got := decisionFor(report, "dead"); got != "Keep/Modified" && got != "Keep/DeletionInProgress" {
				t.Errorf("got %s (%s), want Keep/Modified or Keep/DeletionInProgress", got, messageFor(report, "dead"))
			}
			if f.nodeExists("dead") && strings.Contains(f.taintsOf("dead"), "unstale") {
				t.Errorf("the Node was tainted despite the conflict: %s", f.taintsOf("dead"))
			}

			f.advance(5 * time.Minute)
			if want := test.wantTaintsAfterRetry; want != "" && f.taintsOf("dead") != want {
				t.Errorf("after the retry: got taints %q, want %q", f.taintsOf("dead"), want)
			}
		})
	}
}

// TestUntaintAll verifies that UntaintAll removes only unstale's taint, even with concurrent writers. An error for one
// Node must not stop UntaintAll.
func TestUntaintAll(t *testing.T) {
	f := newFixture(t)
	f.setTaints("worker-0", ownTaintJSON)
	f.setTaints("worker-1", `{"key": "a", "effect": "NoSchedule"}`, ownTaintJSON, `{"key": "b", "effect": "NoSchedule"}`)
	f.setTaints("worker-2", `{"key": "node.kubernetes.io/out-of-service", "value": "nodeshutdown", "effect": "NoExecute"}`)
	f.setReady("worker-0", "Unknown", time.Hour) // UntaintAll ignores conditions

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
			f.setTaints(name, ownTaintJSON, `{"key": "b", "effect": "NoSchedule"}`)
		}
		return nil
	})
	untainted, err := UntaintAll(t.Context(), f.recovery.client)
	if err != nil || fmt.Sprint(untainted) != "[worker-0 worker-1]" {
		t.Errorf("got %v, %v; want [worker-0 worker-1]", untainted, err)
	}
	for name, want := range map[string]string{
		"worker-0": "",
		"worker-1": "b:NoSchedule",
		"worker-2": "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute",
	} {
		if got := f.taintsOf(name); got != want {
			t.Errorf("Node %s: got taints %q, want %q", name, got, want)
		}
	}

	// A failure on one Node is reported, and does not stop the remaining Nodes from being untainted.
	f.setTaints("worker-0", ownTaintJSON)
	f.setTaints("worker-3", ownTaintJSON)
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if isNodeRequest(r, "PATCH nodes", "worker-0") {
			return forbidden("denied by policy")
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

// TestUntaintAllNamesUnreadableNodes verifies the case in which UntaintAll cannot reread a Node after the patch. Either
// the result or the error must still name the Node.
func TestUntaintAllNamesUnreadableNodes(t *testing.T) {
	f := newFixture(t)
	f.setTaints("worker-0", ownTaintJSON)
	f.setTaints("worker-1", ownTaintJSON)
	// Both patches succeed. When the Nodes are read again, worker-0 has been deleted, which counts as untainted, and the
	// request for worker-1 is denied.
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		switch {
		case isNodeRequest(r, "GET nodes", "worker-0"):
			f.server.DeleteNode(t, "worker-0")
		case isNodeRequest(r, "GET nodes", "worker-1"):
			return forbidden("denied")
		}
		return nil
	})

	untainted, err := UntaintAll(t.Context(), f.recovery.client)
	if !slices.Equal(untainted, []string{"worker-0"}) {
		t.Errorf("got untainted Nodes %q, want [worker-0]", untainted)
	}
	if err == nil || !strings.Contains(err.Error(), "untaint Node worker-1: ") {
		t.Errorf("got error %v, want one that names worker-1", err)
	}
}

func TestUntaintAllSurvivesLostLastResponse(t *testing.T) {
	f := newFixture(t)
	f.setTaints("worker-0", ownTaintJSON)
	patches := 0
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if r.Method != http.MethodPatch {
			return nil
		}
		patches++
		return &apiserver.Fault{Drop: patches < maxUntaintAttempts, DropResponse: true}
	})
	if untainted, err := UntaintAll(t.Context(), f.recovery.client); err != nil || len(untainted) != 1 {
		t.Errorf("got %q, %v; want [worker-0]", untainted, err)
	}
}

// TestUntaintAllGivesUpIfTaintReturns verifies that UntaintAll gives up if another writer adds the taint again after
// each successful patch.
func TestUntaintAllGivesUpIfTaintReturns(t *testing.T) {
	f := newFixture(t)
	f.setTaints("worker-0", ownTaintJSON)
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		// Add the taint again before UntaintAll rereads the Node. Stop after maxUntaintAttempts, so that a missing
		// limit fails the test instead of hanging it.
		if isNodeRequest(r, "GET nodes", "worker-0") && len(f.proxy.Matching("PATCH nodes")) <= maxUntaintAttempts {
			f.setTaints("worker-0", ownTaintJSON)
		}
		return nil
	})

	untainted, err := UntaintAll(t.Context(), f.recovery.client)
	if err == nil || len(untainted) > 0 {
		t.Errorf("got untainted Nodes %q and error %v, want only an error", untainted, err)
	}
	if patches := len(f.proxy.Matching("PATCH nodes")); patches != maxUntaintAttempts {
		t.Errorf("got %d patches, want %d", patches, maxUntaintAttempts)
	}
}
