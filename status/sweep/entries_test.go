package sweep

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/undo"
	"github.com/unstale/unstale/test/framework/apiserver"
)

func TestRemovesOnlyStaleEntries(t *testing.T) {
	f := newFixture(t, 2, `{nodes: {live-0: {v: 1}, live-1: {v: 2}, gone-a: {s: "<&>é"}, gone-b: {v: 1.5}}}`)
	f.target.Names, f.opts.AllFindings = []string{"default"}, true
	result := f.sweepTwice()
	f.expectState(result, status.OK)
	f.expectFindings(result, "gone-a=Remove/NodeNotFound", "gone-b=Remove/NodeNotFound", "live-0=Keep/NodeExists", "live-1=Keep/NodeExists")
	expectEqual(t, "status", f.statusJSON(), `{"nodes":{"live-0":{"v":1},"live-1":{"v":2}}}`)
	expectEqual(t, "removed", result.Report.Removed(), 2)
	expectEqual(t, "entries", result.Report.Resources[0].Entries, 4)
	expectEqual(t, "requests", fmt.Sprint(f.proxy.Counts()), fmt.Sprint(map[string]int{
		"LIST nodes": 1, "WATCH nodes": 1, "GET nodes": 4, "GET /apis/example.com/v1": 1, getWidget: 2, patchWidget: 1,
	}))
	for _, r := range f.proxy.Requests() {
		expectEqual(t, "user agent", r.UserAgent, "unstale-test")
	}

	f.proxy.Reset()
	f.sweepAfter(time.Minute)
	expectEqual(t, "idle requests", len(f.proxy.Requests()), 1)
}

func TestLayouts(t *testing.T) {
	for name, tc := range map[string]struct{ paths, status, want string }{
		"list of objects": {
			"status.nodes|name",
			`{nodes: [{name: gone-a}, {name: live-0, x: 1}, {name: gone-b}, {other: 1}, {name: gone-a, again: true}]}`,
			`{"nodes":[{"name":"live-0","x":1},{"other":1}]}`,
		},
		"list of strings": {"status.nodes|.", `{nodes: [gone-a, live-0, gone-b, live-0, gone-a]}`, `{"nodes":["live-0","live-0"]}`},
		// Related lists must be cleaned atomically (node-readiness-controller#203).
		"multiple paths": {
			"status.good|. status.bad status[a.b/c~d]|node status.absent",
			`{good: [live-0, gone-a], bad: {gone-a: 1, gone-b: 2}, "a.b/c~d": [{node: gone-b}, {node: live-0}]}`,
			`{"a.b/c~d":[{"node":"live-0"}],"bad":{},"good":["live-0"]}`,
		},
		"unusual values": {"status.nodes", `{nodes: {live-0: 1, gone: {i: 9007199254740993, z: null, s: "\u2028<>&\"\\"}}}`, `{"nodes":{"live-0":1}}`},
		"dotted name":    {"status.nodes", `{nodes: {live-0: 1, ip-10-0-0-1.eu.internal: 1}}`, `{"nodes":{"live-0":1}}`},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, 1, tc.status)
			f.target.Paths = entryPaths(strings.Fields(tc.paths)...)
			f.expectState(f.sweepTwice(), status.OK)
			expectEqual(t, "status", f.statusJSON(), tc.want)
			f.expectRequests(patchWidget, 1)
		})
	}
}

func TestModifiedEntryRestartsGracePeriod(t *testing.T) {
	f := newFixture(t, 1, oneStale)
	expectEqual(t, "RequeueAfter", f.sweep().RequeueAfter, time.Minute)
	f.expectFindings(f.sweepAfter(time.Minute-1), "gone=Wait/GracePeriodActive")
	f.patchStatus(`{"nodes":{"gone":2}}`)
	f.expectFindings(f.sweepAfter(1), "gone=Wait/Modified")
	f.expectFindings(f.sweepAfter(time.Minute-1), "gone=Wait/GracePeriodActive")
	f.expectFindings(f.sweepAfter(1), "gone=Remove/NodeNotFound")
	f.expectRemaining("live-0")
}

func TestRecreatedEntryBacksOff(t *testing.T) {
	f := newFixture(t, 1, oneStale)
	expectRemovalAfter := func(want time.Duration) {
		t.Helper()
		_, elapsed := f.drain()
		expectEqual(t, "grace period", elapsed, want)
		f.expectRemaining("live-0")
		f.patchStatus(`{"nodes":{"gone":1}}`)
		f.clock.Step(time.Second)
	}
	expectRemovalAfter(time.Minute)
	expectRemovalAfter(2 * time.Minute)
	expectRemovalAfter(4 * time.Minute)
	f.createNodes("gone")
	f.deleteNodes("gone")
	expectRemovalAfter(time.Minute)
}

func TestKeepAnnotation(t *testing.T) {
	f := newFixture(t, 1, oneStale)
	f.setKeepAnnotation("true")
	f.expectFindings(f.sweepTwice(), "gone=Keep/KeptByAnnotation")
	f.expectNoWrites()
	f.setKeepAnnotation("false")
	f.sweepTwice()
	f.expectRemaining("live-0")
}

func TestWriteBetweenReadAndPatch(t *testing.T) {
	const twoStale, unchanged = `{nodes: {live-0: 1, gone: 1, gone-b: 1}}`, `{"nodes":{"gone":1,"live-0":1}}`
	patch := func(s string) func(*fixture) { return func(f *fixture) { f.patchStatus(s) } }
	for name, tc := range map[string]struct {
		status  string
		write   func(*fixture)
		want    string
		patches int
	}{
		"entry modified":  {twoStale, patch(`{"nodes":{"gone":2}}`), `{"nodes":{"gone":2,"live-0":1}}`, 2},
		"entry removed":   {twoStale, patch(`{"nodes":{"gone":null}}`), `{"nodes":{"live-0":1}}`, 2},
		"entry added":     {oneStale, patch(`{"nodes":{"new":1}}`), `{"nodes":{"live-0":1,"new":1}}`, 1},
		"other field set": {oneStale, patch(`{"phase":"x"}`), `{"nodes":{"live-0":1},"phase":"x"}`, 1},
		"list reordered":  {`{nodes: [gone-a, live-0, gone-b]}`, patch(`{"nodes":["live-0","gone-b","gone-a"]}`), `{"nodes":["live-0"]}`, 2},
		"item prepended":  {`{items: [{name: gone}]}`, patch(`{"items":[{"name":"new"},{"name":"gone"}]}`), `{"items":[{"name":"new"}]}`, 2},
		"item replaced":   {`{nodes: [live-0, gone]}`, patch(`{"nodes":["live-0","new"]}`), `{"nodes":["live-0","new"]}`, 1},
		"status cleared":  {oneStale, patch(`null`), `null`, 1},
		"annotated":       {oneStale, func(f *fixture) { f.setKeepAnnotation("true") }, unchanged, 1},
		"recreated":       {oneStale, func(f *fixture) { f.deleteObject("default"); f.applyWidget("default", oneStale) }, unchanged, 1},
		"deleted":         {oneStale, func(f *fixture) { f.deleteObject("default") }, "", 1},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, 1, tc.status)
			f.target.Paths = entryPaths("status.nodes", "status.items|name")
			f.proxy.SetFault(apiserver.On(patchWidget, runBefore(func() { tc.write(f) })).Times(1))
			result := f.sweepTwice()
			f.expectState(result, status.OK)
			if result.RequeueAfter > 0 {
				f.expectState(f.sweepAfter(result.RequeueAfter), status.OK)
			}
			if tc.want != "" {
				expectEqual(t, "status", f.statusJSON(), tc.want)
			}
			f.expectRequests(patchWidget, tc.patches)
		})
	}
}

func TestRepeatedConflictsAreReported(t *testing.T) {
	f := newFixture(t, 1, `{nodes: [gone]}`)
	f.proxy.SetFault(apiserver.On(patchWidget, runBefore(func() {
		f.patchStatus(`{"nodes":[` + strings.Repeat(`"live-0",`, len(f.proxy.Matching(patchWidget))) + `"gone"]}`)
	})))
	result := f.sweep()
	for range maxRetries {
		f.expectState(result, status.OK)
		result = f.sweepAfter(result.RequeueAfter)
	}
	f.expectState(result, status.Unavailable)
	f.expectRequests(patchWidget, maxRetries)
}

func TestPatchFails(t *testing.T) {
	for name, tc := range map[string]struct {
		fault   *apiserver.Fault
		state   status.State
		removed int
	}{
		"409":                {apiserver.StatusFault(409, metav1.StatusReasonConflict, "conflict"), status.OK, 0},
		"429":                {apiserver.RetryAfterFault(429, metav1.StatusReasonTooManyRequests, "busy", 1), status.Unavailable, 0},
		"500":                {serverError, status.Unavailable, 0},
		"request dropped":    {&apiserver.Fault{Drop: true}, status.Unavailable, 0},
		"response lost":      {&apiserver.Fault{DropResponse: true}, status.OK, 1},
		"response truncated": {&apiserver.Fault{Truncate: true, TruncateAfter: 10}, status.OK, 1},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, 1, oneStale)
			f.proxy.SetFault(apiserver.On(patchWidget, tc.fault).Times(1))
			result := f.sweepTwice()
			f.expectState(result, tc.state)
			f.expectRequests(patchWidget, 1)
			expectEqual(t, "removed", result.Report.Removed(), tc.removed)
			expectEqual(t, "remaining", len(f.remaining()), 2-tc.removed)
			f.expectState(f.sweepAfter(retryDelay), status.OK)
			f.expectRemaining("live-0")
		})
	}
}

// An admission failure must not be mistaken for a failed precondition or a missing RBAC rule.
func TestPatchDeniedByPolicy(t *testing.T) {
	for _, reason := range []string{"Invalid", "Forbidden"} {
		t.Run(reason, func(t *testing.T) {
			f := newFixture(t, 1, oneStale)
			f.server.Apply(t, "", fmt.Sprintf(`
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: %[1]s}
spec:
  matchConstraints:
    namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: %[1]s}}
    resourceRules:
    - {apiGroups: [example.com], apiVersions: ["*"], operations: [UPDATE], resources: [widgets/status]}
  validations:
  - {expression: "false", reason: %[2]s, message: change freeze}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: %[1]s}
spec: {policyName: %[1]s, validationActions: [Deny]}
`, f.target.Namespace, reason))
			f.waitFor("the policy", func() bool {
				_, err := f.resource().Patch(t.Context(), "default", types.MergePatchType, []byte(`{"status":{"probe":1}}`), metav1.PatchOptions{DryRun: []string{"All"}}, "status")
				return err != nil && strings.Contains(err.Error(), "change freeze")
			})
			result := f.sweepTwice()
			f.expectState(result, status.Forbidden, "change freeze")
			expectEqual(t, "names a rule", strings.Contains(result.Report.Message, "lacks this rule"), false)
			expectEqual(t, "RequeueAfter", result.RequeueAfter, 0)
			f.expectRequests(patchWidget, 1)
		})
	}
}

func TestPatchSizeLimit(t *testing.T) {
	f := newFixture(t, 1, "{nodes: [live-0"+strings.Repeat(", gone-a", status.MaxRemovalsLimit)+", gone-b]}")
	removed, _ := f.drain()
	expectEqual(t, "removed", removed, status.MaxRemovalsLimit+1)
	f.expectRequests(patchWidget, 2)

	f.applyWidget("default", "{nodes: [live-0"+strings.Repeat(", gone-c", status.MaxRemovalsLimit+1)+", gone-d]}")
	result := f.sweepTwice()
	f.expectState(result, status.Invalid, "4501 entries of gone-c")
	expectEqual(t, "removed", result.Report.Removed(), 1)
}

// Batched removals do not overwrite concurrent updates of live entries. The counts are those of nri-plugins#718.
func TestBatchesPreserveConcurrentWrites(t *testing.T) {
	live := numbered("live-%d", 126)
	f := newFixture(t, len(live), statusWithKeys(live, numbered("gone-%d", 9)))
	f.target.MaxRemovals = 3
	f.proxy.SetFault(apiserver.On(patchWidget, runBefore(func() {
		f.patchStatus(fmt.Sprintf(`{"nodes":{"live-0":%d}}`, len(f.proxy.Matching(patchWidget))))
	})))
	f.drain()
	f.expectRemaining(live...)
	f.expectRequests(patchWidget, 3)
	expectEqual(t, "last write preserved", strings.Contains(f.statusJSON(), `"live-0":3`), true)
}

func TestUndoRecordsRestoreEntries(t *testing.T) {
	f := newFixture(t, 1, `{nodes: {live-0: 1, gone: {s: "it's <é> \"q\"", i: 9007199254740993, z: null}}, list: [{name: live-0}, {name: gone, x: 1}]}`)
	f.target.Paths = entryPaths("status.nodes", "status.list|name")
	f.opts.Undo.Verifier = func() (func() error, error) {
		expectEqual(t, "records before Begin", f.logs.FilterMessage("removing").Len(), 0)
		return func() error {
			expectEqual(t, "verified records", f.logs.FilterMessage("removing").Len(), 1)
			f.expectNoWrites()
			return nil
		}, nil
	}
	original := f.statusJSON()
	f.sweepTwice()
	f.expectRemaining("live-0")
	values := f.logs.FilterMessage("removing").All()[0].ContextMap()
	expectEqual(t, "fields", [4]any{values["target"], values["name"], values["key"], values["reason"]}, [4]any{"test", "default", "gone", "NodeNotFound"})
	records := []status.UndoRecord{values["undo"].(status.UndoRecord)}
	undo.NewPlan(t.Context(), f.newClient(), records, undo.Options{Targets: []status.Target{f.target}}).Apply(t.Context())
	expectEqual(t, "restored status", f.statusJSON(), original)
}

func TestResourcesShareLiveReads(t *testing.T) {
	f := newFixture(t, 1, "")
	for _, name := range numbered("w%d", 5) {
		f.applyWidget(name, oneStale)
	}
	removed, _ := f.drain()
	expectEqual(t, "removed", removed, 5)
	f.expectRequests("GET nodes", 2)
}

func TestUnreadableResources(t *testing.T) {
	f := newFixture(t, 1, oneStale)
	for _, name := range numbered("broken-%d", maxFailedResources+1) {
		f.applyWidget(name, `{nodes: {live-0: 1}}`)
	}
	f.proxy.SetFault(apiserver.On(getWidget, serverError))
	f.expectState(f.sweep(), status.Unavailable, "2 more resources were not tried", "; and 3 more")
	f.expectRequests(getWidget, maxFailedResources)

	f.proxy.SetFault(apiserver.On(getWidget, jsonResponse(200, `{"metadata":{"name":"other","namespace":"x","uid":"u"},"status":{"nodes":{"gone":1}}}`)))
	f.expectState(f.sweepTwice(), status.Unavailable, "x/other")
	f.expectNoWrites()

	// Neither one unavailable resource nor many forbidden ones block the rest.
	f.proxy.SetFault(onURL(getWidget, "/broken-0", serverError))
	f.expectState(f.sweep(), status.Unavailable, "etcd is down")
	f.proxy.SetFault(onURL(getWidget, "/broken-", deniedError))
	f.expectState(f.sweepAfter(time.Minute), status.Forbidden, "denied by policy")
	f.expectRemaining("live-0")

	// Cancellation skips the remaining resources.
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	f.proxy.Reset()
	f.proxy.SetFault(apiserver.On(getWidget, &apiserver.Fault{Hang: true, Before: func(*http.Request) { cancel() }}))
	f.expectState(f.reconciler.Sweep(ctx), status.Unavailable)
	f.expectRequests(getWidget, 1)

	f.target.Names = numbered("broken-%d", maxFailedResources)
	f.start()
	f.proxy.SetFault(apiserver.On(getWidget, serverError))
	expectEqual(t, "reports skipped resources", strings.Contains(f.sweep().Report.Message, "not tried"), false)
}

func TestRacesLostToAnotherOwnerAreNotReported(t *testing.T) {
	f := newFixture(t, 1, `{nodes: []}`)
	f.proxy.SetFault(apiserver.On(patchWidget, runBefore(func() { f.patchStatus(`{"nodes":["live-0"]}`) })))
	for i := range maxRetries {
		f.patchStatus(fmt.Sprintf(`{"nodes":["gone-%d"]}`, i))
		f.expectState(f.sweepTwice(), status.OK)
	}
	f.expectRequests(patchWidget, maxRetries)
}
