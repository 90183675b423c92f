package sweep

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap/zaptest/observer"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/undo"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestRemovesOnlyStaleEntries verifies the report, the resulting status and the requests of an ordinary removal.
func TestRemovesOnlyStaleEntries(t *testing.T) {
	// The stale entries have values that re-encoding could alter, which would make the test operations of the patch fail.
	f := newFixture(t, liveNodes(2), `{nodes: {live-0: {v: 1}, live-1: {v: 2}, gone-a: {s: "<&>é"}, gone-b: {v: 1.5}}}`)
	f.target.Names = []string{"default"}
	f.opts.AllFindings = true

	result := f.sweepAcrossGracePeriod()
	f.expectState(result, status.OK)
	f.expectFindings(result,
		wantRemove("gone-a", verdict.NodeNotFound),
		wantRemove("gone-b", verdict.NodeNotFound),
		wantKeep("live-0", verdict.NodeExists),
		wantKeep("live-1", verdict.NodeExists),
	)
	expectEqual(t, "status", f.statusJSON(), `{"nodes":{"live-0":{"v":1},"live-1":{"v":2}}}`)
	expectEqual(t, "removed", result.Report.Removed(), 2)
	expectEqual(t, "entries", result.Report.Resources[0].Entries, 4)

	wantRequests := map[string]int{
		"LIST nodes":               2, // for the cache, and before the write
		"WATCH nodes":              1,
		"GET nodes":                2, // the watch has reported neither deletion
		"GET /apis/example.com/v1": 2, // at the start, and before the write
		getWidget:                  2, // once in each sweep
		patchWidget:                1,

		"GET /openapi/v3/apis/example.com/v1": 1, // until the target has named a node
	}
	if got := f.proxy.Counts(); !maps.Equal(got, wantRequests) {
		t.Errorf("got requests %v, want %v", got, wantRequests)
	}
	for _, r := range f.proxy.Requests() {
		expectEqual(t, "user agent", r.UserAgent, "unstale-test")
	}

	// Once nothing is stale, a sweep only reads the resource.
	f.proxy.Reset()
	f.sweepAfter(gracePeriod)
	expectEqual(t, "idle requests", len(f.proxy.Requests()), 1)
}

// TestLayouts verifies that a single patch removes the stale entries from each supported layout of a status.
func TestLayouts(t *testing.T) {
	for name, tc := range map[string]struct {
		paths      []document.EntryPath
		status     string
		wantStatus string
	}{
		"list of objects": {
			paths:      []document.EntryPath{entryPathByField("status.nodes", "name")},
			status:     `{nodes: [{name: gone-a}, {name: live-0, x: 1}, {name: gone-b}, {other: 1}, {name: gone-a, again: true}]}`,
			wantStatus: `{"nodes":[{"name":"live-0","x":1},{"other":1}]}`,
		},
		"list of strings": {
			paths:      []document.EntryPath{entryPathByValue("status.nodes")},
			status:     `{nodes: [gone-a, live-0, gone-b, live-0, gone-a]}`,
			wantStatus: `{"nodes":["live-0","live-0"]}`,
		},
		// Related lists must be cleaned atomically (node-readiness-controller#203).
		"multiple paths": {
			paths: []document.EntryPath{
				entryPathByValue("status.good"),
				entryPath("status.bad"),
				entryPathByField("status[a.b/c~d]", "node"),
				entryPath("status.absent"),
			},
			status:     `{good: [live-0, gone-a], bad: {gone-a: 1, gone-b: 2}, "a.b/c~d": [{node: gone-b}, {node: live-0}]}`,
			wantStatus: `{"a.b/c~d":[{"node":"live-0"}],"bad":{},"good":["live-0"]}`,
		},
		// The patch tests the value of the entry, so it must reproduce it exactly. A float64 cannot hold this integer, and
		// JSON encoders escape these characters in different ways.
		"unusual values": {
			paths:      entryPaths("status.nodes"),
			status:     `{nodes: {live-0: 1, gone: {i: 9007199254740993, z: null, s: "\u2028<>&\"\\"}}}`,
			wantStatus: `{"nodes":{"live-0":1}}`,
		},
		// The API server panics if a patch tests one of these values.
		"nulls in lists": {
			paths:      []document.EntryPath{entryPath("status.nodes"), entryPathByField("status.items", "name")},
			status:     `{nodes: {live-0: [null], gone-a: [null], gone-b: {a: [{b: [[1, null]]}]}, gone-c: 1}, items: [{name: gone-d, a: [null]}, null]}`,
			wantStatus: `{"items":[null],"nodes":{"live-0":[null]}}`,
		},
		"dotted name": {
			paths:      entryPaths("status.nodes"),
			status:     `{nodes: {live-0: 1, ip-10-0-0-1.eu.internal: 1}}`,
			wantStatus: `{"nodes":{"live-0":1}}`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, liveNodes(1), tc.status)
			f.target.Paths = tc.paths
			f.expectState(f.sweepAcrossGracePeriod(), status.OK)
			expectEqual(t, "status", f.statusJSON(), tc.wantStatus)
			f.expectRequests(patchWidget, 1)
		})
	}
}

func TestModifiedEntryRestartsGracePeriod(t *testing.T) {
	f := newFixture(t, liveNodes(1), oneStaleEntry)
	expectEqual(t, "RequeueAfter", f.sweep().RequeueAfter, gracePeriod)
	f.expectFindings(f.sweepAfter(gracePeriod-time.Nanosecond), wantWait("gone", verdict.GracePeriodActive))

	// The entry is modified just before its grace period ends.
	f.patchStatus(`{"nodes":{"gone":2}}`)
	f.expectFindings(f.sweepAfter(time.Nanosecond), wantWait("gone", verdict.Modified))

	// It is removed exactly one grace period later.
	f.expectFindings(f.sweepAfter(gracePeriod-time.Nanosecond), wantWait("gone", verdict.GracePeriodActive))
	f.expectFindings(f.sweepAfter(time.Nanosecond), wantRemove("gone", verdict.NodeNotFound))
	f.expectRemaining("live-0")
}

// TestRecreatedEntryBacksOff verifies that the grace period doubles each time a removed entry is recreated, and that it
// returns to normal once the Node has existed again.
func TestRecreatedEntryBacksOff(t *testing.T) {
	f := newFixture(t, liveNodes(1), oneStaleEntry)
	expectRemovalAfter := func(want time.Duration) {
		t.Helper()
		_, elapsed := f.sweepUntilIdle()
		expectEqual(t, "grace period", elapsed, want)
		f.expectRemaining("live-0")
	}

	for _, want := range []time.Duration{gracePeriod, 2 * gracePeriod, 4 * gracePeriod} {
		expectRemovalAfter(want)
		f.patchStatus(`{"nodes":{"gone":1}}`)
		f.clock.Step(time.Second)
	}

	f.createNodes("gone")
	f.deleteNodes("gone")
	expectRemovalAfter(gracePeriod)
}

// TestKeepAnnotation verifies that the keep annotation protects stale entries if it is "true", but not if it is "false".
func TestKeepAnnotation(t *testing.T) {
	f := newFixture(t, liveNodes(1), oneStaleEntry)
	f.setKeepAnnotation("true")
	f.expectFindings(f.sweepAcrossGracePeriod(), wantKeep("gone", verdict.KeptByAnnotation))
	f.expectNoWrites()

	f.setKeepAnnotation("false")
	f.sweepAcrossGracePeriod()
	f.expectRemaining("live-0")
}

// TestWriteBetweenReadAndPatch lets another client write immediately before the first patch reaches the API server. The
// patch must fail if that write affects the entries to remove, and succeed otherwise. A failed patch is not an error,
// and the next reconcile removes whatever is still stale and unchanged. The entry "new" has no Node either, but remains
// because the test ends within the entry's grace period.
func TestWriteBetweenReadAndPatch(t *testing.T) {
	const twoStaleEntries = `{nodes: {live-0: 1, gone: 1, gone-b: 1}}`
	for name, tc := range map[string]struct {
		status      string
		write       func(*fixture)
		wantStatus  string // not checked if empty
		wantPatches int    // includes a failed patch; 2 if the next reconcile still has an entry to remove
	}{
		"entry modified": {
			status:      twoStaleEntries,
			write:       func(f *fixture) { f.patchStatus(`{"nodes":{"gone":2}}`) },
			wantStatus:  `{"nodes":{"gone":2,"live-0":1}}`,
			wantPatches: 2,
		},
		"entry with a null in a list modified": {
			status:      `{nodes: {live-0: 1, gone: [null], gone-b: 1}}`,
			write:       func(f *fixture) { f.patchStatus(`{"nodes":{"gone":[null,2]}}`) },
			wantStatus:  `{"nodes":{"gone":[null,2],"live-0":1}}`,
			wantPatches: 2,
		},
		"other field set next to a null outside any list": {
			status:      `{nodes: {live-0: [null], gone: [{a: null}, "null"]}}`,
			write:       func(f *fixture) { f.patchStatus(`{"phase":"x"}`) },
			wantStatus:  `{"nodes":{"live-0":[null]},"phase":"x"}`,
			wantPatches: 1,
		},
		"entry removed": {
			status:      twoStaleEntries,
			write:       func(f *fixture) { f.patchStatus(`{"nodes":{"gone":null}}`) },
			wantStatus:  `{"nodes":{"live-0":1}}`,
			wantPatches: 2,
		},
		"entry added": {
			status:      oneStaleEntry,
			write:       func(f *fixture) { f.patchStatus(`{"nodes":{"new":1}}`) },
			wantStatus:  `{"nodes":{"live-0":1,"new":1}}`,
			wantPatches: 1,
		},
		"other field set": {
			status:      oneStaleEntry,
			write:       func(f *fixture) { f.patchStatus(`{"phase":"x"}`) },
			wantStatus:  `{"nodes":{"live-0":1},"phase":"x"}`,
			wantPatches: 1,
		},
		"list reordered": {
			status:      `{nodes: [gone-a, live-0, gone-b]}`,
			write:       func(f *fixture) { f.patchStatus(`{"nodes":["live-0","gone-b","gone-a"]}`) },
			wantStatus:  `{"nodes":["live-0"]}`,
			wantPatches: 2,
		},
		"item prepended": {
			status:      `{items: [{name: gone}]}`,
			write:       func(f *fixture) { f.patchStatus(`{"items":[{"name":"new"},{"name":"gone"}]}`) },
			wantStatus:  `{"items":[{"name":"new"}]}`,
			wantPatches: 2,
		},
		"item replaced": {
			status:      `{nodes: [live-0, gone]}`,
			write:       func(f *fixture) { f.patchStatus(`{"nodes":["live-0","new"]}`) },
			wantStatus:  `{"nodes":["live-0","new"]}`,
			wantPatches: 1,
		},
		"status cleared": {
			status:      oneStaleEntry,
			write:       func(f *fixture) { f.patchStatus(`null`) },
			wantStatus:  `null`,
			wantPatches: 1,
		},
		// The patch fails. The next reconcile sees the keep annotation, and sends no second patch.
		"annotated": {
			status:      oneStaleEntry,
			write:       func(f *fixture) { f.setKeepAnnotation("true") },
			wantStatus:  `{"nodes":{"gone":1,"live-0":1}}`,
			wantPatches: 1,
		},
		// The patch fails because the object has a new UID. The new object's entry needs a grace period of its own.
		// The test ends before that expires, so there is no second patch.
		"recreated": {
			status: oneStaleEntry,
			write: func(f *fixture) {
				f.deleteObject("default")
				f.applyWidget("default", oneStaleEntry)
			},
			wantStatus:  `{"nodes":{"gone":1,"live-0":1}}`,
			wantPatches: 1,
		},
		"deleted": {
			status:      oneStaleEntry,
			write:       func(f *fixture) { f.deleteObject("default") },
			wantPatches: 1,
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, liveNodes(1), tc.status)
			f.setPaths(entryPath("status.nodes"), entryPathByField("status.items", "name"))
			concurrentWrite := runBefore(func() { tc.write(f) })
			f.proxy.SetFault(apiserver.On(patchWidget, concurrentWrite).Times(1))

			result := f.sweepAcrossGracePeriod()
			f.expectState(result, status.OK)
			if result.RequeueAfter > 0 {
				f.expectState(f.sweepAfter(result.RequeueAfter), status.OK)
			}

			if tc.wantStatus != "" {
				expectEqual(t, "status", f.statusJSON(), tc.wantStatus)
			}
			f.expectRequests(patchWidget, tc.wantPatches)
		})
	}
}

// TestRepeatedConflictsAreReported verifies that a target becomes Unavailable after maxRetries patches in a row have
// lost a race with another writer, and not earlier.
func TestRepeatedConflictsAreReported(t *testing.T) {
	f := newFixture(t, liveNodes(1), `{nodes: [gone]}`)
	// Before each patch, move the stale entry to a new index, so that the patch's precondition fails.
	moveStaleEntry := func() {
		patches := len(f.proxy.Matching(patchWidget))
		f.patchStatus(`{"nodes":[` + strings.Repeat(`"live-0",`, patches) + `"gone"]}`)
	}
	f.proxy.SetFault(apiserver.On(patchWidget, runBefore(moveStaleEntry)))

	result := f.sweep()
	for range maxRetries {
		f.expectState(result, status.OK)
		result = f.sweepAfter(result.RequeueAfter)
	}
	f.expectState(result, status.Unavailable)
	f.expectRequests(patchWidget, maxRetries)
}

// TestPatchFails verifies that a failed patch is not repeated within a reconcile, that the report tells whether the patch
// was applied, and that the stale entry is gone after the next reconcile.
func TestPatchFails(t *testing.T) {
	const initialEntries = 2
	for name, tc := range map[string]struct {
		fault       *apiserver.Fault
		wantState   status.State
		wantRemoved int
	}{
		// A conflict means that another writer was faster, which is not a failure.
		"409": {
			fault:     apiserver.StatusFault(409, metav1.StatusReasonConflict, "conflict"),
			wantState: status.OK,
		},
		"429": {
			fault:     apiserver.RetryAfterFault(429, metav1.StatusReasonTooManyRequests, "busy", 1),
			wantState: status.Unavailable,
		},
		"500":             {fault: serverError, wantState: status.Unavailable},
		"request dropped": {fault: &apiserver.Fault{Drop: true}, wantState: status.Unavailable},
		// The API server applies these two patches, which the store finds out by reading the resource again.
		"response lost":      {fault: &apiserver.Fault{DropResponse: true}, wantState: status.OK, wantRemoved: 1},
		"response truncated": {fault: &apiserver.Fault{Truncate: true, TruncateAfter: 10}, wantState: status.OK, wantRemoved: 1},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, liveNodes(1), oneStaleEntry)
			f.proxy.SetFault(apiserver.On(patchWidget, tc.fault).Times(1))

			result := f.sweepAcrossGracePeriod()
			f.expectState(result, tc.wantState)
			f.expectRequests(patchWidget, 1)
			expectEqual(t, "removed", result.Report.Removed(), tc.wantRemoved)
			expectEqual(t, "remaining", len(f.remaining()), initialEntries-tc.wantRemoved)

			f.expectState(f.sweepAfter(retryDelay), status.OK)
			f.expectRemaining("live-0")
		})
	}
}

// denyStatusUpdates installs an admission policy that rejects updates of the status of the fixture's Widgets with the
// given reason and message. It waits until the policy is in effect.
func (f *fixture) denyStatusUpdates(reason, message string) {
	f.server.Apply(f, "", fmt.Sprintf(`
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: %[1]s}
spec:
  matchConstraints:
    namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: %[1]s}}
    resourceRules:
    - {apiGroups: [example.com], apiVersions: ["*"], operations: [UPDATE], resources: [widgets/status]}
  validations:
  - {expression: "false", reason: %[2]s, message: %[3]s}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: %[1]s}
spec: {policyName: %[1]s, validationActions: [Deny]}
`, f.target.Namespace, reason, message))

	probe := []byte(`{"status":{"probe":1}}`)
	dryRun := metav1.PatchOptions{DryRun: []string{metav1.DryRunAll}}
	f.waitFor("the policy", func() bool {
		_, err := f.resource().Patch(f.Context(), "default", types.MergePatchType, probe, dryRun, "status")
		return err != nil && strings.Contains(err.Error(), message)
	})
}

// TestPatchDeniedByPolicy verifies that a denial by admission control is reported as Forbidden. It must not be mistaken
// for a failed precondition, which would be retried, or for a missing RBAC rule.
func TestPatchDeniedByPolicy(t *testing.T) {
	for _, reason := range []string{"Invalid", "Forbidden"} {
		t.Run(reason, func(t *testing.T) {
			f := newFixture(t, liveNodes(1), oneStaleEntry)
			f.denyStatusUpdates(reason, "change freeze")

			result := f.sweepAcrossGracePeriod()
			f.expectState(result, status.Forbidden, "change freeze")
			if strings.Contains(result.Report.Message, "lacks this rule") {
				t.Errorf("message %q blames a missing RBAC rule", result.Report.Message)
			}
			expectEqual(t, "RequeueAfter", result.RequeueAfter, 0)
			f.expectRequests(patchWidget, 1)
		})
	}
}

// TestPatchSizeLimit verifies that one patch never removes more than MaxRemovalsLimit entries.
func TestPatchSizeLimit(t *testing.T) {
	// The entries of gone-a fill one patch, so gone-b needs a second.
	f := newFixture(t, liveNodes(1), "{nodes: [live-0"+strings.Repeat(", gone-a", status.MaxRemovalsLimit)+", gone-b]}")
	removed, _ := f.sweepUntilIdle()
	expectEqual(t, "removed", removed, status.MaxRemovalsLimit+1)
	f.expectRequests(patchWidget, 2)

	// The entries of gone-c fit in no patch. They are reported, and do not block the removal of gone-d.
	const tooMany = status.MaxRemovalsLimit + 1
	f.applyWidget("default", "{nodes: [live-0"+strings.Repeat(", gone-c", tooMany)+", gone-d]}")
	result := f.sweepAcrossGracePeriod()
	f.expectState(result, status.Invalid, fmt.Sprintf("%d entries of gone-c", tooMany))
	expectEqual(t, "removed", result.Report.Removed(), 1)
}

// TestBatchesPreserveConcurrentWrites verifies that updates of a live entry neither fail a batch nor get overwritten by
// it (nri-plugins#718).
func TestBatchesPreserveConcurrentWrites(t *testing.T) {
	live := liveNodes(2)
	f := newFixture(t, live, statusWithKeys(live, numbered("gone-%d", 9)))
	f.target.MaxRemovals = 3
	// Before each of the three batches, set the entry of live-0 to the number of that batch.
	updateLiveEntry := func() {
		batch := len(f.proxy.Matching(patchWidget))
		f.patchStatus(fmt.Sprintf(`{"nodes":{"live-0":%d}}`, batch))
	}
	f.proxy.SetFault(apiserver.On(patchWidget, runBefore(updateLiveEntry)))

	f.sweepUntilIdle()
	f.expectRemaining(live...)
	f.expectRequests(patchWidget, 3)
	if got := f.statusJSON(); !strings.Contains(got, `"live-0":3`) {
		t.Errorf("the last update of live-0 is missing from %s", got)
	}
}

// TestUndoRecordsRestoreEntries verifies that the undo record is logged before the patch, and that it
// restores the removed entries exactly, including values that are easily altered by decoding and encoding.
func TestUndoRecordsRestoreEntries(t *testing.T) {
	f := newFixture(t, liveNodes(1), `{
  nodes: {live-0: 1, gone: {s: "it's <é> \"q\"", i: 9007199254740993, z: null}},
  list: [{name: live-0}, {name: gone, x: 1}]}`)
	f.setPaths(entryPath("status.nodes"), entryPathByField("status.list", "name"))
	loggedRecords := func() []observer.LoggedEntry { return f.logs.FilterMessage("removing").All() }
	f.opts.Undo.Save = func(...status.UndoRecord) error {
		expectEqual(t, "records in the log before the write", len(loggedRecords()), 1)
		f.expectNoWrites()
		return nil
	}
	original := f.statusJSON()

	f.sweepAcrossGracePeriod()
	f.expectRemaining("live-0")
	fields := loggedRecords()[0].ContextMap()
	for field, want := range map[string]any{"target": "test", "name": "default", "key": "gone", "reason": "NodeNotFound"} {
		expectEqual(t, "log field "+field, fields[field], want)
	}

	records := []status.UndoRecord{fields["undo"].(status.UndoRecord)}
	plan := undo.NewPlan(t.Context(), f.newClient(), records, undo.Options{Targets: []status.Target{f.target}})
	plan.Apply(t.Context())
	expectEqual(t, "restored status", f.statusJSON(), original)
}

// TestCounts verifies that a report counts entries rather than nodes, and leaves out those that it has just removed.
func TestCounts(t *testing.T) {
	var nodes []string
	for node, entries := range map[string]int{"live-0": 2, "gone": 3, "running": 4, "Not_a_node": 5} {
		nodes = append(nodes, slices.Repeat([]string{node}, entries)...)
	}
	f := newFixture(t, liveNodes(1), "{nodes: ["+strings.Join(nodes, ", ")+"]}")
	for _, f.opts.AllFindings = range []bool{true, false} {
		f.start()
		f.agentJoins("running")
		report := f.sweep().Report
		expectEqual(t, "counts", report.Counts, v1alpha1.Counts{Live: 2, Stale: 3, Blocked: 4, Unverified: 5})
		expectSliceEqual(t, "stale names", report.StaleNames, []string{"gone"})
	}

	report := f.sweepAfter(gracePeriod).Report
	expectEqual(t, "removed", report.Removed(), 3)
	expectEqual(t, "counts after the removal", report.Counts, v1alpha1.Counts{Live: 2, Blocked: 4, Unverified: 5})
	expectSliceEqual(t, "stale names after the removal", report.StaleNames, nil)
}

// TestUnreadableResources verifies when a sweep skips the remaining resources after failed reads, and when it continues.
// The Widgets are read in order of name, so "default", which has the only stale entry, comes last.
func TestUnreadableResources(t *testing.T) {
	f := newFixture(t, liveNodes(1), oneStaleEntry)
	for _, name := range numbered("broken-%d", maxFailedResources+1) {
		f.applyWidget(name, `{nodes: {live-0: 1}}`)
	}

	// After maxFailedResources server errors, the sweep skips the last broken Widget and the default Widget.
	f.proxy.SetFault(apiserver.On(getWidget, serverError))
	f.expectState(f.sweep(), status.Unavailable, "2 resources were not tried", "etcd is down")
	f.expectRequests(getWidget, maxFailedResources)

	// A response with a different object than the one requested is a failure too.
	wrongObject := jsonResponse(200, `{"metadata":{"name":"other","namespace":"x","uid":"u"},"status":{"nodes":{"gone":1}}}`)
	f.proxy.SetFault(apiserver.On(getWidget, wrongObject))
	f.expectState(f.sweepAcrossGracePeriod(), status.Unavailable, "x/other")
	f.expectNoWrites()

	// Neither one unavailable resource nor many forbidden ones block the rest.
	f.proxy.SetFault(onURL(getWidget, "/broken-0", serverError))
	f.expectState(f.sweep(), status.Unavailable, "etcd is down")
	f.proxy.SetFault(onURL(getWidget, "/broken-", deniedError))
	f.expectState(f.sweepAfter(gracePeriod), status.Forbidden, "denied by policy")
	f.expectRemaining("live-0")

	// Cancellation skips the remaining resources.
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	f.proxy.Reset()
	f.proxy.SetFault(apiserver.On(getWidget, &apiserver.Fault{Hang: true, Before: func(*http.Request) { cancel() }}))
	f.expectState(f.reconcileAll(ctx), status.Unavailable)
	f.expectRequests(getWidget, 1)

	// If the last resource is the one that reaches the limit, none is reported as skipped.
	f.target.Names = numbered("broken-%d", maxFailedResources)
	f.start()
	f.proxy.SetFault(apiserver.On(getWidget, serverError))
	if message := f.sweep().Report.Message; strings.Contains(message, "not tried") {
		t.Errorf("message %q reports skipped resources", message)
	}
}

// TestRacesLostToAnotherOwnerAreNotReported verifies that a target stays OK if its patches keep failing only because
// another agent removes the stale entries first.
func TestRacesLostToAnotherOwnerAreNotReported(t *testing.T) {
	f := newFixture(t, liveNodes(1), `{nodes: []}`)
	removeStaleEntry := func() { f.patchStatus(`{"nodes":["live-0"]}`) }
	f.proxy.SetFault(apiserver.On(patchWidget, runBefore(removeStaleEntry)))

	for i := range maxRetries {
		f.patchStatus(fmt.Sprintf(`{"nodes":["gone-%d"]}`, i))
		f.expectState(f.sweepAcrossGracePeriod(), status.OK)
	}
	f.expectRequests(patchWidget, maxRetries)
}
