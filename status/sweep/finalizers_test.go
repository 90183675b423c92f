package sweep

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/entries"
	"github.com/unstale/unstale/status/undo"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	patchWidgetMetadata = "PATCH widgets.example.com"
	// finalizerPrefix is omitted from the finalizers in these tests. Finalizers with a slash belong to other writers.
	finalizerPrefix = "rules.example.com/finalizer-"
	deleted         = "(deleted)"
)

// newFinalizerFixture creates the Node live-0, and the default Widget with space-separated finalizers.
func newFinalizerFixture(t *testing.T, finalizers string) *fixture {
	f := newFixture(t, 1, "{}")
	f.target.Paths = entryPaths("metadata.finalizers")
	f.target.Paths[0].Pattern = regexp.MustCompile("^" + regexp.QuoteMeta(finalizerPrefix) + "(.+)$")
	f.setFinalizers(finalizers)
	return f
}

func (f *fixture) setFinalizers(finalizers string) {
	names := strings.Fields(finalizers)
	for i, name := range names {
		if !strings.Contains(name, "/") {
			names[i] = finalizerPrefix + name
		}
	}
	patch := fmt.Appendf(nil, `{"metadata":{"finalizers":%s}}`, must(json.Marshal(names)))
	must(f.resource().Patch(f.Context(), "default", types.MergePatchType, patch, metav1.PatchOptions{}))
}

// terminate requests the deletion of the default Widget, which its finalizers block.
func (f *fixture) terminate() {
	if err := f.resource().Delete(f.Context(), "default", metav1.DeleteOptions{}); err != nil {
		f.Error(err)
	}
}

// expectFinalizers compares the finalizers of the default Widget in order. want may also be deleted.
func (f *fixture) expectFinalizers(want string) {
	f.Helper()
	got := deleted
	if obj, err := f.resource().Get(f.Context(), "default", metav1.GetOptions{}); !apierrors.IsNotFound(err) {
		names := must(obj, err).GetFinalizers()
		for i, name := range names {
			names[i] = strings.TrimPrefix(name, finalizerPrefix)
		}
		got = strings.Join(names, " ")
	}
	expectEqual(f, "finalizers", got, want)
}

func TestRemovesOnlyStaleFinalizers(t *testing.T) {
	const others = "example.com/finalizer-audit-2 x.rules.example.com/finalizer-gone-a kubernetes.io/pvc-protection"
	hashed := "live-" + strings.Repeat("0a", 24) // fills the 63 characters of a finalizer's name
	f := newFinalizerFixture(t, "gone-a "+others+" live-0 gone-b "+hashed+" gone-a")
	result := f.sweepTwice()
	f.expectState(result, status.OK)
	f.expectFindings(result, "gone-a=Remove/NodeNotFound", "gone-b=Remove/NodeNotFound", hashed+"=Keep/UnknownName")
	f.expectFinalizers(others + " live-0 " + hashed)
	f.expectRequests(patchWidgetMetadata, 1)
}

func TestLastFinalizer(t *testing.T) {
	for name, tc := range map[string]struct {
		finalizers         string
		terminating, optIn bool
		want               string
	}{
		"not terminating":      {"a b c", false, false, ""},
		"terminating":          {"c a b", true, false, "c"},
		"only finalizer":       {"a", true, false, "a"},
		"duplicate finalizer":  {"a a", true, false, "a a"},
		"live node remains":    {"a live-0 b", true, false, "live-0"},
		"other writer remains": {"a b example.com/other", true, false, "example.com/other"},
		"opt-in":               {"a b c", true, true, deleted},
		"opt-in and live node": {"a live-0 b", true, true, "live-0"},
	} {
		for _, batchSize := range []int{1, 50} {
			t.Run(fmt.Sprintf("%s/batches of %d", name, batchSize), func(t *testing.T) {
				f := newFinalizerFixture(t, tc.finalizers)
				f.target.RemoveLastFinalizer, f.target.MaxRemovals = tc.optIn, batchSize
				if tc.terminating {
					f.terminate()
				}
				f.drain()
				f.expectFinalizers(tc.want)
			})
		}
	}
}

func TestLastFinalizerIsReported(t *testing.T) {
	f := newFinalizerFixture(t, "a b")
	f.terminate()
	plan := f.newPlan()
	expectEqual(t, "planned", plan.Size(), 1)
	f.expectFindings(Result{Report: plan.Reports[0]}, "a=Remove/NodeNotFound", "b=Keep/LastFinalizer")
	must(plan.Execute(f.Context(), ExecuteOptions{}))
	f.expectFinalizers("b")
}

func TestFinalizersChangeBetweenReadAndPatch(t *testing.T) {
	set := func(finalizers string) func(*fixture) { return func(f *fixture) { f.setFinalizers(finalizers) } }
	for name, tc := range map[string]struct {
		finalizers  string
		terminating bool
		write       func(*fixture)
		// The finalizers after the patch, and once the reconciler has settled.
		wantPatched, wantSettled string
	}{
		"becomes terminating":      {"a b", false, (*fixture).terminate, "a b", "b"},
		"live node finalizes":      {"a b live-0", true, set("a b"), "a b", "b"},
		"held one is removed":      {"a b c", true, set("a b"), "a b", "b"},
		"terminates and finalizes": {"a b live-0", false, func(f *fixture) { f.terminate(); f.setFinalizers("a b") }, "a b", "b"},
		"indexes shift":            {"example.com/other a live-0", false, set("a live-0"), "a live-0", "live-0"},
		"finalizer is appended":    {"a b", false, set("a b live-0"), "live-0", "live-0"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFinalizerFixture(t, tc.finalizers)
			if tc.terminating {
				f.terminate()
			}
			f.proxy.SetFault(apiserver.On(patchWidgetMetadata, runBefore(func() { tc.write(f) })).Times(1))
			f.expectState(f.sweepTwice(), status.OK)
			f.expectFinalizers(tc.wantPatched)
			f.drain()
			f.expectFinalizers(tc.wantSettled)
		})
	}
}

func TestLiveFinalizerIsRemovedBetweenBatches(t *testing.T) {
	f := newFinalizerFixture(t, "a b c live-0")
	f.terminate()
	must(f.newPlan().Execute(f.Context(), ExecuteOptions{BatchSize: 2, OnRemoved: func(*status.TargetReport) { f.setFinalizers("c") }}))
	f.expectFinalizers("c")
}

// The user approved removals that could be undone, so even the opt-in does not let the sweep delete the resource.
func TestApprovalDoesNotCoverTerminatingResource(t *testing.T) {
	f := newFinalizerFixture(t, "a b")
	f.target.RemoveLastFinalizer = true
	plan := f.newPlan()
	f.terminate()
	reports := must(plan.Execute(f.Context(), ExecuteOptions{}))
	f.expectFindings(Result{Report: reports[0]}, "a=Keep/NotApproved", "b=Keep/NotApproved")
	f.expectFinalizers("a b")
}

func TestStoreRefusesLastFinalizer(t *testing.T) {
	f := newFinalizerFixture(t, "a b")
	f.terminate()
	store := entries.NewStore(f.newClient(), f.target, status.UndoLog{})
	batch := status.Batch{TimeLeft: func(*status.Item) time.Duration { return time.Minute }}
	must(store.Read(f.Context(), types.NamespacedName{Namespace: f.target.Namespace, Name: "default"}, nil, func(it *status.Item) {
		batch.Items = append(batch.Items, it)
	}))
	if _, err := store.Remove(f.Context(), batch); err == nil {
		t.Error("Remove returned no error")
	}
	f.expectFinalizers("a b")
}

func TestClearNodesRefusesFinalizers(t *testing.T) {
	f := newFinalizerFixture(t, "live-0")
	if _, err := ClearNodes(f.Context(), f.newClient(), f.target, ClearOptions{}, "live-0"); err == nil {
		t.Error("ClearNodes returned no error")
	}
	f.expectFinalizers("live-0")
}

func TestUndoFinalizers(t *testing.T) {
	for name, tc := range map[string]struct {
		finalizers              string
		beforePlan, beforeApply func(*fixture)
		want, wantMessage       string
	}{
		"some were removed":      {finalizers: "a live-0 b", want: "a live-0 b"},
		"all were removed":       {finalizers: "b a", want: "b a"},
		"terminating":            {finalizers: "a live-0", beforePlan: (*fixture).terminate, want: "live-0", wantMessage: "the resource is terminating"},
		"terminating after plan": {finalizers: "a live-0", beforeApply: (*fixture).terminate, want: "live-0", wantMessage: "the resource is terminating"},
		"deleted":                {finalizers: "a", beforePlan: (*fixture).terminate, want: deleted, wantMessage: "no longer exists"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFinalizerFixture(t, tc.finalizers)
			var records []status.UndoRecord
			f.opts.Undo.Save = func(saved ...status.UndoRecord) error { records = append(records, saved...); return nil }
			removed, _ := f.drain()
			if tc.beforePlan != nil {
				tc.beforePlan(f)
			}
			plan := undo.NewPlan(f.Context(), f.newClient(), records, undo.Options{Targets: []status.Target{f.target}})
			if tc.beforeApply != nil {
				tc.beforeApply(f)
			}
			plan.Apply(f.Context())
			f.expectFinalizers(tc.want)
			if removed == 0 || len(plan.Changes) != removed {
				t.Fatalf("got %d changes for %d removals", len(plan.Changes), removed)
			}
			for _, c := range plan.Changes {
				if (c.State == undo.Restored) != (tc.wantMessage == "") || !strings.Contains(c.Message, tc.wantMessage) {
					t.Errorf("got %s with message %q, want the message %q", c.State, c.Message, tc.wantMessage)
				}
			}
		})
	}
}

// The numbers are from falcosecurity/falco-operator#377, and exceed maxItemsPerKey.
func TestFinalizerBacklog(t *testing.T) {
	const stale, live = 5498, 28
	f := newFinalizerFixture(t, strings.Join(slices.Concat(numbered("gone-%d", stale), numbered("kept-%d", live)), " "))
	f.createNodes(numbered("kept-%d", live)...)
	f.target.MaxStale, f.target.Mode = status.DefaultMaxStale, status.Report
	f.expectState(f.sweep(), status.TooManyStale, "5498 of 5526")
	f.stop()

	f.target.Mode = status.Enforce
	plan := f.newPlan()
	expectEqual(t, "planned", plan.Size(), stale)
	expectEqual(t, "over the limit", len(plan.OverLimit), 1)
	must(plan.Execute(f.Context(), ExecuteOptions{}))
	f.expectFinalizers(strings.Join(numbered("kept-%d", live), " "))
}

func TestAnnotationKeysAreSelected(t *testing.T) {
	f := newFixture(t, 1, "")
	f.applyObject("default", `annotations: {example.com/holder: gone, example.com/standby: live-0, pv.kubernetes.io/bind-completed: "yes"}`, "")
	f.target.Paths = entryPaths("metadata.annotations|.")
	f.target.Paths[0].Pattern = regexp.MustCompile("^([a-z0-9-]+)$")
	if err := f.target.Complete(); err == nil {
		t.Error("a target without keys is valid")
	}

	f.target.Paths[0].Keys = []string{"example.com/holder", "example.com/standby"}
	f.drain()
	expectEqual(t, "annotations", fmt.Sprint(f.server.Get(f, f.target.Resource, f.target.Namespace, "default").GetAnnotations()),
		"map[example.com/standby:live-0 pv.kubernetes.io/bind-completed:yes]")
}
