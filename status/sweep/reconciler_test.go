package sweep

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestTargetDefaults verifies that NewReconciler fills in the optional fields of a target.
func TestTargetDefaults(t *testing.T) {
	target := status.Target{Resource: widgets.GVR(), Paths: entryPaths("status.nodes")}
	reconciler := must(NewReconciler(nil, liveness.NewTracker(nil, nil), target, Options{}))

	got := reconciler.Target()
	expectEqual(t, "Name", got.Name, "widgets")
	expectEqual(t, "Mode", got.Mode, status.Report)
	expectEqual(t, "GracePeriod", got.GracePeriod, time.Minute)
	expectEqual(t, "MaxStale", got.MaxStale, 50)
	expectEqual(t, "MaxRemovals", got.MaxRemovals, 50)
}

// TestInvalidTargets verifies that both NewReconciler and ClearNodes reject an invalid target.
func TestInvalidTargets(t *testing.T) {
	gvr := widgets.GVR()
	paths := entryPaths("status.nodes")
	byName := &status.Objects{NodeName: status.NodeNameSource{Name: true}}
	byGeneration := &status.Objects{NodeName: status.NodeNameSource{Field: document.FieldPath{"metadata", "generation"}}}
	for name, target := range map[string]status.Target{
		"zero value":            {},
		"no resource":           {Paths: paths},
		"no paths":              {Resource: gvr},
		"empty path":            {Resource: gvr, Paths: []document.EntryPath{{}}},
		"spec and status":       {Resource: gvr, Paths: entryPaths("status.nodes", "spec.nodes")},
		"paths and objects":     {Resource: gvr, Paths: paths, Objects: byName},
		"no node name":          {Resource: gvr, Objects: &status.Objects{}},
		"unsupported field":     {Resource: gvr, Objects: byGeneration},
		"objects with names":    {Resource: gvr, Objects: byName, Names: []string{"a"}},
		"negative grace period": {Resource: gvr, Paths: paths, GracePeriod: -1},
		"misspelled mode":       {Resource: gvr, Paths: paths, Mode: "enforce"},
		"negative batch size":   {Resource: gvr, Paths: paths, MaxRemovals: -1},
	} {
		if _, err := NewReconciler(nil, liveness.NewTracker(nil, nil), target, Options{}); err == nil {
			t.Errorf("%s: NewReconciler succeeded", name)
		}
		if _, err := ClearNodes(t.Context(), nil, target, ClearOptions{}, "node"); err == nil {
			t.Errorf("%s: ClearNodes succeeded", name)
		}
	}
}

// TestOnlyEnforceWrites verifies that an unset mode, like Report, reports stale items without removing them.
func TestOnlyEnforceWrites(t *testing.T) {
	forEntriesAndObjects(t, liveNodes(1), itemsFor("live-0", "gone"), func(f *fixture) {
		for _, mode := range []status.Mode{"", status.Report} {
			f.target.Mode = mode
			f.start()

			result := f.sweepAcrossGracePeriod()
			f.expectState(result, status.OK, "the mode is Report")
			f.expectFindings(result, wantRemove("gone", verdict.NodeNotFound))
			expectEqual(f, "removed", result.Report.Removed(), 0)
			expectEqual(f, "message of an inspection", f.reconciler.Inspect(f.Context()).Message, "")

			must(ClearNodes(f.Context(), f.newClient(), f.target, ClearOptions{}, "gone"))
			f.expectNoWrites()
		}
	})
}

// grant gives RBAC permissions to f.user.
func (f *fixture) grant(rules ...kube.Rule) {
	for _, rule := range rules {
		f.server.Grant(f, f.user, rule.PolicyRule)
	}
}

// TestInspectWithoutWatchPermission verifies that a user who cannot watch Nodes can inspect a target, but not remove anything.
func TestInspectWithoutWatchPermission(t *testing.T) {
	forEntriesAndObjects(t, liveNodes(1), itemsFor("live-0", "gone"), func(f *fixture) {
		f.user = apiserver.Unique("user")
		f.grant(status.Rules(&f.target)...)
		f.grant(allowNodes("get", "list"))

		// A Tracker that lists the Nodes once is enough for Inspect.
		client := f.newClient()
		tracker := liveness.NewTracker(client, f.clock)
		tracker.Load(f.Context())
		f.reconciler = must(NewReconciler(client, tracker, f.target, f.opts))
		inspected := Result{Report: f.reconciler.Inspect(f.Context())}
		f.expectState(inspected, status.OK)
		f.expectFindings(inspected, wantRemove("gone", verdict.NodeNotFound))
		f.expectRequests("WATCH nodes", 0)

		// That single list does not justify a removal.
		f.expectFindings(f.sweepAcrossGracePeriod(), wantKeep("gone", verdict.Unconfirmed))

		// A Tracker that tries to watch is denied, and the report names the missing rule.
		f.start()
		f.expectState(f.sweepAcrossGracePeriod(), status.Forbidden, allowNodes("get", "list", "watch").String())
		f.expectNoWrites()
	})
}

// allowNodes returns the RBAC rule for the given verbs on Nodes.
func allowNodes(verbs ...string) kube.Rule {
	return kube.Allow("", "", "nodes", verbs...)
}

// TestMissingRulesAreNamed starts without permissions and grants them one at a time. Until the last one is granted,
// nothing is removed, and the report names the next RBAC rule that is needed.
func TestMissingRulesAreNamed(t *testing.T) {
	f := newFixture(t, liveNodes(1), oneStaleEntry)
	f.user = apiserver.Unique("user")
	readWidgets := kube.Allow(f.target.Namespace, "example.com", "widgets", "get", "list")
	patchWidgets := kube.Allow(f.target.Namespace, "example.com", "widgets/status", "patch")
	readNodes := allowNodes("get", "list", "watch")
	expectMissing := func(rule kube.Rule) {
		t.Helper()
		f.start()
		result := f.sweepAcrossGracePeriod()
		f.expectState(result, status.Forbidden, rule.String())
		f.expectRemaining("gone", "live-0")
	}

	expectMissing(readWidgets)
	f.grant(readWidgets)

	// The cache of Nodes needs list and watch, and the spot check also needs get.
	expectMissing(readNodes)
	f.grant(allowNodes("list", "watch"))
	expectMissing(readNodes)
	f.grant(readNodes)

	expectMissing(patchWidgets)
	f.grant(patchWidgets)

	f.expectState(f.sweep(), status.OK)
	f.expectRemaining("live-0")
}

// TestResourceLifecycle verifies the state and the message of a target while its CRD is installed and uninstalled, and
// when the target does not match the CRD.
func TestResourceLifecycle(t *testing.T) {
	f := newFixture(t, liveNodes(1), noWidget)
	group := apiserver.Unique("late") + ".example.com"
	crd := apiserver.CRD{Group: group, Versions: []string{"v1"}, Unserved: []string{"v2"}}
	noStatus := apiserver.CRD{Group: group, Plural: "bares", Kind: "Bare", NoStatus: true}
	clusterScoped := apiserver.CRD{Group: "cluster." + group, ClusterScoped: true}
	f.target.Resource = crd.GVR()

	// sweepWith sweeps twice with a new Reconciler, whose target is a copy of f.target that modify has changed.
	sweepWith := func(modify func(*status.Target)) Result {
		original := f.target
		defer func() { f.target = original }()
		modify(&f.target)
		f.start()
		return f.sweepAcrossGracePeriod()
	}
	unmodified := func(*status.Target) {}

	// The CRD is not installed. Even resources that the target names are not requested.
	result := sweepWith(func(target *status.Target) { target.Names = []string{"a", "b"} })
	f.expectState(result, status.NotInstalled, "is not installed")
	f.expectRequests("GET widgets."+group, 0)
	f.expectState(sweepWith(unmodified), status.NotInstalled, "is not installed")

	// The running Reconciler notices that the CRD is installed.
	f.server.Install(t, crd.YAML())
	f.server.Install(t, noStatus.YAML())
	f.server.Install(t, clusterScoped.YAML())
	f.expectState(f.sweep(), status.OK)

	// A missing object, path or node field is not a failure, but the message points it out.
	result = sweepWith(func(target *status.Target) { target.Names = []string{"default"} })
	f.expectState(result, status.OK, "does not exist")
	f.applyObject("default", "", "spec: {}")
	f.expectState(sweepWith(unmodified), status.OK, "no resource has status.nodes")
	if f.sweep().Report.Resources[0].Findings == nil {
		t.Error("Findings is nil, want an empty list")
	}
	f.applyWidget("default", oneStaleEntry)
	result = sweepWith(func(target *status.Target) {
		target.Paths = []document.EntryPath{entryPathByField("status.nodes", "name")}
	})
	f.expectState(result, status.OK, "no entry of status.nodes names a node")

	// A free lock looks the same, and is no reason to doubt the target.
	result = sweepWith(func(target *status.Target) {
		target.Paths, target.Lock = []document.EntryPath{entryPathByField("status.nodes", "name")}, true
	})
	framework.Equal(t, result.Report.Message, "")

	// The target names a resource, group or version that is not served.
	result = sweepWith(func(target *status.Target) { target.Resource.Resource = "gadgets" })
	f.expectState(result, status.NotInstalled, "gadgets is not among")
	result = sweepWith(func(target *status.Target) { target.Resource.Group = "" })
	f.expectState(result, status.NotInstalled, "widgets is not among")
	result = sweepWith(func(target *status.Target) { target.Resource.Version = "v2" })
	f.expectState(result, status.Invalid, "is not served, only v1")

	// The target does not fit the definition of the resource.
	result = sweepWith(func(target *status.Target) { target.Resource = noStatus.GVR() })
	f.expectState(result, status.Invalid, "no status subresource")
	result = sweepWith(func(target *status.Target) { target.Resource = clusterScoped.GVR() })
	f.expectState(result, status.Invalid, "cluster-scoped")

	// With a correct target, the stale entry is removed.
	f.expectState(sweepWith(unmodified), status.OK)
	f.expectRemaining("live-0")

	// The running Reconciler notices that the CRD is uninstalled.
	f.server.Uninstall(t, crd.GVR())
	f.expectState(f.sweep(), status.NotInstalled)

	// A cluster-scoped resource is swept if the target has no namespace.
	f.target.Resource = clusterScoped.GVR()
	f.target.Namespace = ""
	f.applyWidget("default", oneStaleEntry)
	f.start()
	f.sweepUntilIdle()
	f.expectRemaining("live-0")
}

// TestAPIServerUnavailable verifies that a target is Unavailable, and that nothing is removed, when every request fails.
// In particular, a 404 from a proxy must not be taken for a deleted Node or an uninstalled CRD.
func TestAPIServerUnavailable(t *testing.T) {
	forEntriesAndObjects(t, liveNodes(1), itemsFor("live-0", "gone"), func(f *fixture) {
		f.expireGracePeriod()
		for _, fault := range []*apiserver.Fault{apiserver.PlainNotFound, apiserver.HTMLNotFound, serverError} {
			f.proxy.SetFault(apiserver.OnEach(fault))
			f.expectState(f.sweep(), status.Unavailable)
		}
		f.expectNoWrites()
	})
}

// TestBatches verifies that stale items are removed in batches of MaxRemovals, which are BatchInterval apart.
func TestBatches(t *testing.T) {
	items := append(numbered("gone-%d", 5), "live-0")
	forEntriesAndObjects(t, liveNodes(1), items, func(f *fixture) {
		f.target.MaxRemovals = 2

		// The first batch removes two items, and the second does not start early.
		expectEqual(f, "RequeueAfter", f.sweepAcrossGracePeriod().RequeueAfter, BatchInterval)
		result := f.sweepAfter(BatchInterval - time.Nanosecond)
		f.expectFindings(result,
			wantWait("gone-2", verdict.Deferred),
			wantWait("gone-3", verdict.Deferred),
			wantWait("gone-4", verdict.Deferred),
		)
		f.sweepAfter(time.Nanosecond)
		f.expectRemaining("gone-4", "live-0")

		// The third batch needs its own check of the Node, so it removes nothing until that check succeeds.
		f.proxy.SetFault(apiserver.On("GET nodes", serverError))
		f.expectFindings(f.sweepAfter(BatchInterval), wantKeep("gone-4", verdict.Unconfirmed))
		f.expectRemaining("gone-4", "live-0")
		f.proxy.SetFault(nil)
		expectEqual(f, "RequeueAfter", f.sweepAfter(time.Second).RequeueAfter, 0)
		f.expectRemaining("live-0")
	})
}

var errDiskFull = errors.New("no space left on device")

// TestUnwritableUndoLog verifies that neither a sweep nor ClearNodes removes an item whose undo record cannot be written.
func TestUnwritableUndoLog(t *testing.T) {
	forEntriesAndObjects(t, liveNodes(1), itemsFor("live-0", "gone"), func(f *fixture) {
		failsToSave := status.UndoLog{
			Save: func(...status.UndoRecord) error { return errDiskFull },
		}
		f.opts.Undo = failsToSave
		f.start()
		f.expectState(f.sweepAcrossGracePeriod(), status.Unavailable, errDiskFull.Error())

		_, err := ClearNodes(f.Context(), f.newClient(), f.target, ClearOptions{Undo: failsToSave}, "gone")
		if err == nil || !strings.Contains(err.Error(), errDiskFull.Error()) {
			f.Errorf("ClearNodes returned %v, want %v", err, errDiskFull)
		}
		f.expectNoWrites()
	})
}

// fakeHistory collects the nodes of the records that it receives.
type fakeHistory struct{ removed, unconfirmed []string }

func (*fakeHistory) Check(context.Context) error { return nil }

func (h *fakeHistory) Add(_ verdict.Reason, records ...status.UndoRecord) {
	for _, record := range records {
		h.removed = append(h.removed, record.Node)
	}
}

func (*fakeHistory) Fits(status.UndoRecord) bool { return true }

func (h *fakeHistory) AddUnconfirmed(_ verdict.Reason, records ...status.UndoRecord) {
	for _, record := range records {
		h.unconfirmed = append(h.unconfirmed, record.Node)
	}
}

// TestHistoryGetsPossibleRemovals verifies that the history gets a record unless the write was rejected, and that the record
// counts as a removal only if the write was applied.
func TestHistoryGetsPossibleRemovals(t *testing.T) {
	forEntriesAndObjects(t, liveNodes(1), itemsFor("live-0", "gone"), func(f *fixture) {
		for _, tc := range []struct {
			fault                *apiserver.Fault
			removed, unconfirmed []string
		}{
			{fault: apiserver.StatusFault(http.StatusForbidden, metav1.StatusReasonForbidden, "denied")},
			{fault: apiserver.StatusFault(http.StatusInternalServerError, "", `admission webhook "a.io" denied the request: no`)},
			{fault: apiserver.StatusFault(http.StatusGatewayTimeout, metav1.StatusReasonTimeout, "timeout"), unconfirmed: []string{"gone"}},
			{fault: &apiserver.Fault{DropResponse: true}, removed: []string{"gone"}},
		} {
			history := &fakeHistory{}
			f.opts.Undo.History = history
			f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
				if r.Method == http.MethodGet {
					return nil
				}
				return tc.fault
			})
			f.start()
			f.sweepAcrossGracePeriod()
			framework.Equal(f, history.removed, tc.removed)
			framework.Equal(f, history.unconfirmed, tc.unconfirmed)
		}
	})
}

// TestInterruptedWriteIsReadBack cancels a reconcile while it waits for the response to its write, as a pause or a shutdown does.
func TestInterruptedWriteIsReadBack(t *testing.T) {
	forEntriesAndObjects(t, liveNodes(1), itemsFor("live-0", "gone"), func(f *fixture) {
		history := &fakeHistory{}
		f.opts.Undo.History = history
		ctx, cancel := context.WithCancel(f.Context())
		defer cancel()
		f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
			if r.Method == http.MethodGet {
				return nil
			}
			return &apiserver.Fault{After: func(*http.Request, int) { cancel() }, DropResponse: true}
		})
		f.start()
		f.expireGracePeriod()
		result := f.reconcileAll(ctx)
		expectEqual(f, "removed", result.Report.Removed(), 1)
		framework.Equal(f, history.removed, []string{"gone"})
	})
}

// TestClearNodes verifies that ClearNodes removes the items of the given nodes even though their Nodes exist, unless the
// filter or the keep annotation prevents it.
func TestClearNodes(t *testing.T) {
	forEntriesAndObjects(t, liveNodes(2), itemsFor("live-0", "live-1", "gone"), func(f *fixture) {
		// Nothing is removed if the filter allows the removal at the read but no longer at the write, as happens when the
		// agent restarts. The undo record is saved between the two, so its callback simulates the restart.
		agentStopping := true
		restartAgent := func(...status.UndoRecord) error {
			agentStopping = false
			return nil
		}
		opts := ClearOptions{
			Undo:   status.UndoLog{Save: restartAgent},
			Filter: func(types.NamespacedName, string) bool { return agentStopping },
		}
		must(ClearNodes(f.Context(), f.newClient(), f.target, opts, "live-0"))
		f.expectNoWrites()

		// Without a filter, the item of live-0 is removed. A node without items is ignored.
		cleared := must(ClearNodes(f.Context(), f.newClient(), f.target, ClearOptions{Undo: f.opts.Undo}, "live-0", "absent"))
		f.expectFindings(Result{Report: cleared}, wantRemove("live-0", verdict.AgentStopped))
		expectEqual(f, "removed", cleared.Removed(), 1)
		undoRecords := f.logs.FilterField(zap.String("reason", "AgentStopped"))
		expectEqual(f, "undo records", undoRecords.Len(), 1)
		f.expectRemaining("gone", "live-1")
	})

	t.Run("keep annotation", func(t *testing.T) {
		f := newFixture(t, liveNodes(1), oneStaleEntry)
		f.setKeepAnnotation("true")
		must(ClearNodes(t.Context(), f.newClient(), f.target, ClearOptions{}, "live-0"))
		f.expectNoWrites()
	})
}

// expectNoItemState verifies that the Reconciler keeps nothing in memory for any item.
func (f *driver) expectNoItemState() {
	f.Helper()
	expectEqual(f, "retained items", f.reconciler.retainedStale.Load()+f.reconciler.retainedKept.Load(), 0)
	for key, state := range f.reconciler.states {
		if len(state.candidates) > 0 {
			f.Errorf("unexpected state for %s: %+v", key, state)
		}
	}
}

// TestNoStateForLiveItems verifies that live items are only counted, so that they use no memory between sweeps.
func TestNoStateForLiveItems(t *testing.T) {
	forEntriesAndObjects(t, liveNodes(3), liveNodes(3), func(f *fixture) {
		result := f.sweep()
		f.expectFindings(result)
		expectEqual(f, "live", result.Report.Live, 3)
		f.expectNoItemState()
	})
}

// TestNoStateForDeletedResources verifies that deleting a resource discards the grace periods of its entries. A target
// without names notices the deletion in a list. A target with names gets NotFound.
func TestNoStateForDeletedResources(t *testing.T) {
	f := newFixture(t, liveNodes(1), noWidget)
	for _, names := range [][]string{nil, {"default"}} {
		f.target.Names = names
		f.applyWidget("default", oneStaleEntry)
		f.start()
		f.expectFindings(f.sweep(), wantWait("gone", verdict.GracePeriodActive))

		f.deleteObject("default")
		f.sweep()
		f.expectNoItemState()
	}
}

// fakeStore holds items in memory, by key.
type fakeStore map[types.NamespacedName][]*status.Item

func (s fakeStore) Keys(context.Context) ([]types.NamespacedName, error) {
	byName := func(a, b types.NamespacedName) int { return strings.Compare(a.Name, b.Name) }
	return slices.SortedFunc(maps.Keys(s), byName), nil
}

func (s fakeStore) Read(_ context.Context, key types.NamespacedName, visit func(*status.Item)) (status.ReadInfo, error) {
	for _, it := range s[key] {
		visit(it)
	}
	return status.ReadInfo{}, nil
}

// Remove deletes each item of the batch whose write deadline has not passed. All items of a batch belong to one key.
func (s fakeStore) Remove(_ context.Context, batch status.Batch) (map[string]verdict.Decision, error) {
	outcomes := map[string]verdict.Decision{}
	for _, it := range batch.Items {
		if batch.TimeLeft(it) > 0 {
			outcomes[it.ID] = verdict.Decision{Verdict: verdict.Remove}
		}
	}
	key := types.NamespacedName{Name: batch.Items[0].Object.Name}
	s[key] = slices.DeleteFunc(s[key], func(it *status.Item) bool { return outcomes[it.ID].Verdict == verdict.Remove })
	return outcomes, nil
}

// useFakeStore starts the driver with a store that has the given number of keys, each with one item for each node.
func (f *driver) useFakeStore(keys int, nodes ...string) fakeStore {
	store := fakeStore{}
	for _, name := range numbered("w%d", keys) {
		key, obj := types.NamespacedName{Name: name}, &corev1.ObjectReference{Name: name}
		for _, node := range nodes {
			// Like a per-node object, each item is one entry with an empty path.
			store[key] = append(store[key], &status.Item{ID: node, Node: node, Object: obj, Paths: []string{""}})
		}
	}
	f.start()
	f.reconciler.store = store
	return store
}

// countCandidates returns the number of stale items whose grace period the Reconciler is tracking.
func (f *driver) countCandidates() int {
	total := 0
	for _, state := range f.reconciler.states {
		total += len(state.candidates)
	}
	return total
}

// TestBacklogExceedsMemoryBounds verifies that when more items are stale than may be kept in memory, all of them are
// reported and eventually removed, without ever exceeding the limits.
func TestBacklogExceedsMemoryBounds(t *testing.T) {
	const maxSweeps = 300
	inVirtualTime(t, liveNodes(1), nil, func(f *virtualCluster) {
		// Exceed the limit of each key and that of the target. A target of objects has only one key.
		keys := maxStalePerTarget/maxStalePerKey + 1
		stalePerKey := maxStalePerKey + 100
		if f.target.Objects != nil {
			keys = 1
			stalePerKey = 2*maxStalePerKey + 100
		}
		// Each key may hold maxStalePerKey candidates. Once the target's limit is used up, it still gets minStalePerKey.
		maxCandidates := min(keys*maxStalePerKey, maxStalePerTarget+keys*minStalePerKey)
		f.target.MaxRemovals = status.MaxRemovalsLimit
		store := f.useFakeStore(keys, append(numbered("gone-%d", stalePerKey), "live-0")...)

		result := f.sweep()
		expectEqual(f, "stale", result.Report.Stale, int64(keys*stalePerKey))

		for i := 0; result.RequeueAfter > 0 && i < maxSweeps; i++ {
			if got := f.countCandidates(); got > maxCandidates {
				f.Fatalf("got %d candidates, want at most %d", got, maxCandidates)
			}
			result = f.sweepAfter(max(result.RequeueAfter, gracePeriod))
			f.expectState(result, status.OK)
		}

		for key, items := range store {
			if len(items) != 1 || items[0].Node != "live-0" {
				f.Errorf("%s has %d items, want only the live one", key, len(items))
			}
		}
		f.sweep() // the previous report lists the last removals
		f.expectNoItemState()
	})
}

// TestKeptItemsAreBounded verifies that however many resources have items that are kept, a target retains only a limited
// number of them, but counts them all and still removes the stale items that follow them.
func TestKeptItemsAreBounded(t *testing.T) {
	const keys, keptPerKey = 60, 2 * maxKeptPerKey
	withVirtualNodes(t, liveNodes(1), func(f *virtualCluster) {
		f.useFakeStore(keys, append(numbered("Invalid_%d", keptPerKey), "gone", "live-0")...)
		want := v1alpha1.Counts{Live: keys, Stale: keys, Unverified: keys * keptPerKey}

		report := f.sweep().Report
		expectEqual(f, "counts", report.Counts, want)
		expectEqual(f, "listed as kept", report.Count(verdict.Keep), maxKeptPerTarget)

		report = f.sweepAfter(gracePeriod).Report
		want.Stale = 0
		expectEqual(f, "counts after the removal", report.Counts, want)
		expectEqual(f, "listed as kept after the removal", report.Count(verdict.Keep), maxKeptPerTarget)
		expectEqual(f, "removed", report.Removed(), keys)

		// The budget becomes free again with the resources.
		f.reconciler.store = fakeStore{}
		f.sweep()
		f.expectNoItemState()
	})
}
