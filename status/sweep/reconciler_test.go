package sweep

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/verdict"
	"github.com/unstale/unstale/test/framework/apiserver"
)

func TestTargetDefaults(t *testing.T) {
	target := status.Target{Resource: widgets.GVR(), Paths: entryPaths("status.nodes")}
	got := must(NewReconciler(nil, liveness.NewTracker(nil, nil), target, Options{})).Target()
	expectEqual(t, "Name", got.Name, "widgets.example.com")
	expectEqual(t, "Mode", got.Mode, status.Report)
	expectEqual(t, "GracePeriod", got.GracePeriod, time.Minute)
	expectEqual(t, "MaxStale", got.MaxStale, 50)
	expectEqual(t, "MaxRemovals", got.MaxRemovals, 50)

	target.LivenessSource = &status.PodSelector{LabelSelector: "app=writer"}
	if _, err := NewReconciler(nil, liveness.NewTracker(nil, nil), target, Options{}); err == nil {
		t.Error("NewReconciler accepted a Tracker that does not watch the target's pods")
	}
}

func TestInvalidTargets(t *testing.T) {
	gvr, paths, byName := widgets.GVR(), entryPaths("status.nodes"), &status.Objects{NodeName: status.NodeNameSource{Name: true}}
	for name, target := range map[string]status.Target{
		"zero value":            {},
		"no resource":           {Paths: paths},
		"no paths":              {Resource: gvr},
		"empty path":            {Resource: gvr, Paths: []document.EntryPath{{}}},
		"spec and status":       {Resource: gvr, Paths: entryPaths("status.nodes", "spec.nodes")},
		"paths and objects":     {Resource: gvr, Paths: paths, Objects: byName},
		"no node name":          {Resource: gvr, Objects: &status.Objects{}},
		"unsupported field":     {Resource: gvr, Objects: &status.Objects{NodeName: status.NodeNameSource{Field: document.FieldPath{"metadata", "generation"}}}},
		"objects with names":    {Resource: gvr, Objects: byName, Names: []string{"a"}},
		"empty pod selector":    {Resource: gvr, Paths: paths, LivenessSource: &status.PodSelector{}},
		"negative grace period": {Resource: gvr, Paths: paths, GracePeriod: -1},
		"negative batch size":   {Resource: gvr, Paths: paths, MaxRemovals: -1},
	} {
		if _, err := NewReconciler(nil, liveness.NewTracker(nil, nil, target), target, Options{}); err == nil {
			t.Errorf("%s: NewReconciler succeeded", name)
		}
		if _, err := ClearNodes(t.Context(), nil, target, ClearOptions{}, "node"); err == nil {
			t.Errorf("%s: ClearNodes succeeded", name)
		}
	}
}

func TestOnlyEnforceWrites(t *testing.T) {
	forEachKind(t, 1, []string{"live-0", "gone"}, func(f *fixture) {
		for _, f.target.Mode = range []status.Mode{"", status.Report, "enforce"} {
			f.start()
			expectEqual(f, "message during the grace period", f.sweep().Report.Message, "")
			result := f.sweepAfter(time.Minute)
			f.expectState(result, status.OK, "the mode is Report")
			f.expectFindings(result, "gone=Remove/NodeNotFound")
			expectEqual(f, "removed", result.Report.Removed(), 0)
			expectEqual(f, "message of a plan", f.reconciler.Plan(f.Context()).Message, "")
			must(ClearNodes(f.Context(), f.newClient(), f.target, ClearOptions{}, "gone"))
			f.expectNoWrites()
		}
	})
}

func (f *fixture) grant(rules ...kube.Rule) {
	for _, rule := range rules {
		f.server.Grant(f, f.user, rule.PolicyRule)
	}
}

func TestPlanWithoutWatchPermission(t *testing.T) {
	forEachKind(t, 1, []string{"live-0", "gone"}, func(f *fixture) {
		f.user = apiserver.Unique("user")
		f.grant(append(status.Rules(&f.target), kube.Allow("", "", "nodes", "get", "list"))...)
		client := f.newClient()
		tracker := liveness.NewTracker(client, f.clock, f.target)
		tracker.Load(f.Context())
		f.reconciler = must(NewReconciler(client, tracker, f.target, f.opts))
		plan := Result{Report: f.reconciler.Plan(f.Context())}
		f.expectState(plan, status.OK)
		f.expectFindings(plan, "gone=Remove/NodeNotFound")
		f.expectRequests("WATCH nodes", 0)

		// A single list does not justify a removal.
		f.expectFindings(f.sweepTwice(), "gone=Keep/Unconfirmed")
		f.start()
		f.expectState(f.sweepTwice(), status.Forbidden, status.NodeRules()[0].String())
		f.expectNoWrites()
	})
}

func TestMissingRulesAreNamed(t *testing.T) {
	f := newFixture(t, 1, oneStale)
	f.user = apiserver.Unique("user")
	rules, nodeRule := status.Rules(&f.target), status.NodeRules()[0]
	for _, step := range []struct{ missing, grant kube.Rule }{
		{rules[0], rules[0]},
		{nodeRule, kube.Allow("", "", "nodes", "list", "watch")},
		{nodeRule, nodeRule},
		{rules[1], rules[1]},
	} {
		f.start()
		result := f.sweepTwice()
		f.expectState(result, status.Forbidden, step.missing.String())
		expectEqual(t, "Forbidden", result.Forbidden, true)
		f.expectRemaining("gone", "live-0")
		f.grant(step.grant)
	}
	f.expectState(f.sweep(), status.OK)
	f.expectRemaining("live-0")
}

func TestResourceLifecycle(t *testing.T) {
	f := newFixture(t, 1, "")
	group := apiserver.Unique("late") + ".example.com"
	crd := apiserver.CRD{Group: group, Versions: []string{"v1"}, Unserved: []string{"v2"}}
	f.target.Resource = crd.GVR()
	base := f.target
	expect := func(state status.State, substrings ...string) {
		t.Helper()
		f.start()
		f.expectState(f.sweepTwice(), state, substrings...)
		f.target = base
	}

	// The CRD is not installed.
	f.target.Names = []string{"a", "b"}
	expect(status.NotInstalled, "is not installed")
	f.expectRequests("GET widgets."+group, 0)
	expect(status.NotInstalled, "is not installed")

	// The CRD is installed, but the object is missing or has no matching entries.
	noStatus := apiserver.CRD{Group: group, Plural: "bares", Kind: "Bare", NoStatus: true}
	clusterScoped := apiserver.CRD{Group: "cluster." + group, ClusterScoped: true}
	for _, crd := range []apiserver.CRD{crd, noStatus, clusterScoped} {
		f.server.Install(t, crd.YAML())
	}
	f.expectState(f.sweep(), status.OK)
	f.target.Names = []string{"default"}
	expect(status.OK, "does not exist")
	f.applyObject("default", "", "spec: {}")
	expect(status.OK, "no resource has status.nodes")
	expectEqual(t, "Findings is nil", f.sweep().Report.Resources[0].Findings == nil, false)
	f.applyWidget("default", oneStale)
	f.target.Paths = entryPaths("status.nodes|name")
	expect(status.OK, "no entry of status.nodes names a node")

	// The target names a resource, group or version that is not served.
	f.target.Resource.Resource = "gadgets"
	expect(status.NotInstalled, "gadgets is not among")
	f.target.Resource.Group = ""
	expect(status.NotInstalled, "widgets is not among")
	f.target.Resource.Version = "v2"
	expect(status.NotInstalled, "is not served, only v1")

	// The target does not fit the definition of the resource.
	f.target.Resource = noStatus.GVR()
	expect(status.Invalid, "no status subresource")
	f.target.Resource = clusterScoped.GVR()
	expect(status.Invalid, "cluster-scoped")

	// With a correct target, the stale entry is removed.
	expect(status.OK)
	f.expectRemaining("live-0")

	// The CRD is uninstalled while the reconciler is running.
	f.server.Uninstall(t, crd.GVR())
	f.expectState(f.sweep(), status.NotInstalled)

	// A cluster-scoped resource is swept if the target has no namespace.
	f.target.Resource, f.target.Namespace = clusterScoped.GVR(), ""
	f.applyWidget("default", oneStale)
	f.start()
	f.drain()
	f.expectRemaining("live-0")
}

func TestAPIServerUnavailable(t *testing.T) {
	forEachKind(t, 1, []string{"live-0", "gone"}, func(f *fixture) {
		f.expireGracePeriod()
		for _, fault := range []*apiserver.Fault{apiserver.PlainNotFound, apiserver.HTMLNotFound, serverError} {
			f.proxy.SetFault(apiserver.OnEach(fault))
			f.expectState(f.sweep(), status.Unavailable)
		}
		f.expectNoWrites()
	})
}

func TestBatches(t *testing.T) {
	forEachKind(t, 1, append(numbered("gone-%d", 5), "live-0"), func(f *fixture) {
		f.target.MaxRemovals = 2
		expectEqual(f, "RequeueAfter", f.sweepTwice().RequeueAfter, BatchInterval)
		f.expectFindings(f.sweepAfter(BatchInterval-1), "gone-2=Wait/BatchFull", "gone-3=Wait/BatchFull", "gone-4=Wait/BatchFull")
		f.sweepAfter(1)
		f.expectRemaining("gone-4", "live-0")

		// Each batch needs its own live reads.
		f.proxy.SetFault(apiserver.On("GET nodes", serverError))
		f.expectFindings(f.sweepAfter(BatchInterval), "gone-4=Keep/Unconfirmed")
		f.expectRemaining("gone-4", "live-0")
		f.proxy.SetFault(nil)
		expectEqual(f, "RequeueAfter", f.sweep().RequeueAfter, 0)
		f.expectRemaining("live-0")
	})
}

var errDiskFull = errors.New("no space left on device")

func TestUnwritableUndoLog(t *testing.T) {
	forEachKind(t, 1, []string{"live-0", "gone"}, func(f *fixture) {
		for _, f.opts.Undo = range []status.UndoLog{
			{Logger: f.opts.Undo.Logger, Verifier: func() (func() error, error) { return nil, errDiskFull }},
			{Verifier: func() (func() error, error) { return func() error { return errDiskFull }, nil }},
			{Save: func(...status.UndoRecord) error { return errDiskFull }},
		} {
			f.start()
			f.expectState(f.sweepTwice(), status.Unavailable, errDiskFull.Error())
		}
		_, err := ClearNodes(f.Context(), f.newClient(), f.target, ClearOptions{Undo: f.opts.Undo}, "gone")
		expectEqual(f, "ClearNodes failed", strings.Contains(fmt.Sprint(err), errDiskFull.Error()), true)
		expectEqual(f, "entries sent to an unwritable log", f.logs.Len(), 0)
		f.expectNoWrites()
	})
}

func TestClearNodes(t *testing.T) {
	forEachKind(t, 2, []string{"live-0", "live-1", "gone"}, func(f *fixture) {
		// The agent restarts between the read and the write.
		stopping := true
		must(ClearNodes(f.Context(), f.newClient(), f.target, ClearOptions{
			Undo:   status.UndoLog{Save: func(...status.UndoRecord) error { stopping = false; return nil }},
			Filter: func(types.NamespacedName, string) bool { return stopping },
		}, "live-0"))
		f.expectNoWrites()

		cleared := must(ClearNodes(f.Context(), f.newClient(), f.target, ClearOptions{Undo: f.opts.Undo}, "live-0", "absent"))
		f.expectFindings(Result{Report: cleared}, "live-0=Remove/AgentStopped")
		expectEqual(f, "removed", cleared.Removed(), 1)
		expectEqual(f, "undo records", f.logs.FilterField(zap.String("reason", "AgentStopped")).Len(), 1)
		f.expectRemaining("gone", "live-1")
	})
	t.Run("keep annotation", func(t *testing.T) {
		f := newFixture(t, 1, oneStale)
		f.setKeepAnnotation("true")
		must(ClearNodes(t.Context(), f.newClient(), f.target, ClearOptions{}, "live-0"))
		f.expectNoWrites()
	})
}

func (f *fixture) expectNoItemState() {
	f.Helper()
	expectEqual(f, "retained items", f.reconciler.retained.Load(), 0)
	expectEqual(f, "history records", len(f.reconciler.opts.History.records), 0)
	for key, state := range f.reconciler.states {
		if len(state.candidates) > 0 || state.backlog != nil {
			f.Errorf("unexpected state for %s: %+v", key, state)
		}
	}
}

func TestNoStateForLiveItems(t *testing.T) {
	forEachKind(t, 3, numbered("live-%d", 3), func(f *fixture) {
		f.target.Trusted = false
		result := f.sweep()
		f.expectFindings(result)
		expectEqual(f, "kept", result.Report.Count(verdict.Keep), 3)
		f.expectNoItemState()
	})
}

func TestNoStateForDeletedResources(t *testing.T) {
	f := newFixture(t, 1, "")
	for _, f.target.Names = range [][]string{nil, {"default"}} {
		f.applyWidget("default", oneStale)
		f.start()
		f.expectFindings(f.sweep(), "gone=Wait/GracePeriodActive")
		f.deleteObject("default")
		f.sweep()
		f.expectNoItemState()
	}
}

// fakeStore holds items in memory, by key.
type fakeStore map[types.NamespacedName][]*status.Item

func (s fakeStore) Keys(context.Context) ([]types.NamespacedName, error) {
	return slices.SortedFunc(maps.Keys(s), func(a, b types.NamespacedName) int { return strings.Compare(a.Name, b.Name) }), nil
}

func (s fakeStore) Read(_ context.Context, key types.NamespacedName, _ sets.Set[string], visit func(*status.Item)) (status.ReadInfo, error) {
	for _, it := range s[key] {
		visit(it)
	}
	return status.ReadInfo{}, nil
}

func (s fakeStore) Remove(_ context.Context, batch status.Batch) (map[string]verdict.Decision, error) {
	outcomes := map[string]verdict.Decision{}
	for _, it := range batch.Items {
		if batch.TimeLeft(it) > 0 {
			outcomes[it.ID] = verdict.Decision{Verdict: verdict.Remove}
		}
	}
	key := types.NamespacedName{Name: batch.Items[0].Object.Name}
	s[key] = slices.DeleteFunc(s[key], func(it *status.Item) bool { return outcomes[it.ID].Verdict != "" })
	return outcomes, nil
}

func TestBacklogExceedsMemoryBounds(t *testing.T) {
	forEachKind(t, 1, []string{"live-0"}, func(f *fixture) {
		keys, stale := maxItemsPerTarget/maxItemsPerKey+1, maxItemsPerKey+100
		if f.target.Objects != nil {
			keys, stale = 1, 2*maxItemsPerKey+100
		}
		store := fakeStore{}
		for _, name := range numbered("w%d", keys) {
			key, obj := types.NamespacedName{Name: name}, &corev1.ObjectReference{Name: name}
			for _, id := range numbered("%05d", stale+1) {
				store[key] = append(store[key], &status.Item{ID: id, Node: "gone", Object: obj, Paths: []string{""}, Size: 1})
			}
			store[key][0].Node = "live-0"
		}
		f.target.MaxRemovals = status.MaxRemovalsLimit
		f.start()
		f.reconciler.store = store

		result := f.sweep()
		expectEqual(f, "waiting", result.Report.Count(verdict.Wait), keys*stale)
		for i := 0; result.RequeueAfter > 0 && i < 100; i++ {
			total := 0
			for _, state := range f.reconciler.states {
				total += len(state.candidates)
			}
			if limit := min(keys*maxItemsPerKey, maxItemsPerTarget+keys*minItemsPerKey); total > limit {
				f.Fatalf("got %d candidates, want at most %d", total, limit)
			}
			result = f.sweepAfter(max(result.RequeueAfter, time.Minute))
			f.expectState(result, status.OK)
		}
		for key, items := range store {
			if len(items) != 1 || items[0].Node != "live-0" {
				f.Errorf("%s has %d items, want only the live one", key, len(items))
			}
		}
		f.expectNoItemState()
	})
}
