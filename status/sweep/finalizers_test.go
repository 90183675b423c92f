package sweep

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/undo"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	patchWidgetMetadata = "PATCH widgets.example.com"
	// finalizerPrefix precedes the node name in the per-node finalizers of these tests.
	finalizerPrefix = "rules.example.com/finalizer-"
	// otherFinalizer belongs to another controller, and to no node.
	otherFinalizer = "example.com/other"
)

// newFinalizerFixture returns a fixture whose target removes per-node finalizers. It creates the Node live-0, and the
// default Widget with the given finalizers. See setFinalizers for their format.
func newFinalizerFixture(t *testing.T, finalizers ...string) *fixture {
	f := newFixture(t, liveNodes(1), "{}")
	path := entryPath("metadata.finalizers")
	path.Pattern = regexp.MustCompile("^" + regexp.QuoteMeta(finalizerPrefix) + "(.+)$")
	f.setPaths(path)
	f.setFinalizers(finalizers...)
	return f
}

// setFinalizers replaces the finalizers of the default Widget. A name with a slash is a complete finalizer. Any other
// name is a node name, and gets finalizerPrefix.
func (f *fixture) setFinalizers(names ...string) {
	var finalizers []string
	for _, name := range names {
		if !strings.Contains(name, "/") {
			name = finalizerPrefix + name
		}
		finalizers = append(finalizers, name)
	}
	patch := fmt.Appendf(nil, `{"metadata":{"finalizers":%s}}`, must(json.Marshal(finalizers)))
	must(f.resource().Patch(f.Context(), "default", types.MergePatchType, patch, metav1.PatchOptions{}))
}

// terminate requests the deletion of the default Widget, which its finalizers block.
func (f *fixture) terminate() {
	if err := f.resource().Delete(f.Context(), "default", metav1.DeleteOptions{}); err != nil {
		f.Error(err)
	}
}

// expectFinalizers verifies that the default Widget exists and has exactly the given finalizers, in order. Per-node
// finalizers are given by their node name.
func (f *fixture) expectFinalizers(want ...string) {
	f.Helper()
	var got []string
	for _, finalizer := range f.defaultWidget().GetFinalizers() {
		got = append(got, strings.TrimPrefix(finalizer, finalizerPrefix))
	}
	expectSliceEqual(f, "finalizers", got, want)
}

func (f *fixture) expectWidgetDeleted() {
	f.Helper()
	if _, err := f.resource().Get(f.Context(), "default", metav1.GetOptions{}); !apierrors.IsNotFound(err) {
		f.Errorf("getting the default Widget returned the error %v, want NotFound", err)
	}
}

// TestRemovesOnlyStaleFinalizers verifies that one patch removes the finalizers of deleted nodes, including duplicates. It
// must keep those of live nodes, those that do not match the pattern, and those whose node name may have been hashed.
func TestRemovesOnlyStaleFinalizers(t *testing.T) {
	// None of these starts with finalizerPrefix, although the first two resemble it.
	unmatched := []string{"example.com/finalizer-audit-2", "x.rules.example.com/finalizer-gone-a", "kubernetes.io/pvc-protection"}
	hashed := "live-" + strings.Repeat("0a", 24) // fills the 63 characters of a finalizer's name
	finalizers := slices.Concat([]string{"gone-a"}, unmatched, []string{"live-0", "gone-b", hashed, "gone-a"})
	f := newFinalizerFixture(t, finalizers...)

	result := f.sweepAcrossGracePeriod()
	f.expectState(result, status.OK)
	f.expectFindings(result,
		wantRemove("gone-a", verdict.NodeNotFound),
		wantRemove("gone-b", verdict.NodeNotFound),
		wantKeep(hashed, verdict.UnknownName),
	)
	f.expectFinalizers(append(unmatched, "live-0", hashed)...)
	f.expectRequests(patchWidgetMetadata, 1)
}

// TestLastFinalizerWithoutResponse verifies that a missing resource confirms only a patch that would have deleted it.
func TestLastFinalizerWithoutResponse(t *testing.T) {
	t.Run("the patch deletes the resource", func(t *testing.T) {
		f := newFinalizerFixture(t, "a")
		f.terminate()
		f.proxy.SetFault(apiserver.On(patchWidgetMetadata, &apiserver.Fault{DropResponse: true}))
		result := f.sweepAcrossGracePeriod()
		f.expectState(result, status.OK)
		expectEqual(t, "removed", result.Report.Removed(), 1)
	})
	t.Run("another client deletes it", func(t *testing.T) {
		f := newFixture(t, liveNodes(1), oneStaleEntry)
		f.proxy.SetFault(apiserver.On(patchWidget, &apiserver.Fault{Before: func(*http.Request) { f.deleteObject("default") }, Drop: true}))
		result := f.sweepAcrossGracePeriod()
		expectEqual(t, "removed", result.Report.Removed(), 0)
	})
}

// TestLastFinalizer verifies that a sweep completes a deletion only if all finalizers are stale,
// whether the finalizers are removed one at a time or in one batch. The nodes a, b and c do not exist.
func TestLastFinalizer(t *testing.T) {
	for name, tc := range map[string]struct {
		finalizers     []string
		terminating    bool
		wantFinalizers []string
		wantDeleted    bool
	}{
		"not terminating": {
			finalizers:     []string{"a", "b", "c"},
			wantFinalizers: nil,
		},
		"terminating": {
			finalizers:  []string{"c", "a", "b"},
			terminating: true,
			wantDeleted: true,
		},
		"only finalizer": {
			finalizers:  []string{"a"},
			terminating: true,
			wantDeleted: true,
		},
		"duplicate finalizer": {
			finalizers:  []string{"a", "a"},
			terminating: true,
			wantDeleted: true,
		},
		"live node remains": {
			finalizers:     []string{"a", "live-0", "b"},
			terminating:    true,
			wantFinalizers: []string{"live-0"},
		},
		"other writer remains": {
			finalizers:     []string{"a", "b", otherFinalizer},
			terminating:    true,
			wantFinalizers: []string{otherFinalizer},
		},
	} {
		for _, batchSize := range []int{1, 50} {
			t.Run(fmt.Sprintf("%s/batches of %d", name, batchSize), func(t *testing.T) {
				f := newFinalizerFixture(t, tc.finalizers...)
				f.target.MaxRemovals = batchSize
				if tc.terminating {
					f.terminate()
				}

				f.sweepUntilIdle()
				if tc.wantDeleted {
					f.expectWidgetDeleted()
				} else {
					f.expectFinalizers(tc.wantFinalizers...)
				}
			})
		}
	}
}

// TestPlanSaysWhatCannotBeUndone verifies the message for the finalizers of the deleted nodes a and b.
func TestPlanSaysWhatCannotBeUndone(t *testing.T) {
	for name, tc := range map[string]struct {
		finalizers  []string
		terminating bool
		want        string
	}{
		"not terminating": {finalizers: []string{"a", "b"}, want: "the Node is gone$"},
		"one remains":     {finalizers: []string{"a", "b", otherFinalizer}, terminating: true, want: "cannot be restored"},
		"none remains":    {finalizers: []string{"a", "b"}, terminating: true, want: "completes the deletion.*cannot be undone"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFinalizerFixture(t, tc.finalizers...)
			if tc.terminating {
				f.terminate()
			}
			plan := f.newPlan()
			expectEqual(t, "planned", plan.Tally.Total(), 2)
			for finding := range plan.Reports[0].Findings() {
				if finding.Verdict == verdict.Remove && !regexp.MustCompile(tc.want).MatchString(finding.Message) {
					t.Errorf("%s: got the message %q, want a match for %q", finding.Key, finding.Message, tc.want)
				}
			}
		})
	}
}

// TestFinalizersChangeBetweenReadAndPatch lets another client write immediately before the first patch reaches the API
// server. The patch must fail if it would now delete the resource or remove the wrong finalizer. The nodes a, b and c
// do not exist.
func TestFinalizersChangeBetweenReadAndPatch(t *testing.T) {
	for name, tc := range map[string]struct {
		finalizers     []string
		terminating    bool
		write          func(*fixture)
		wantAfterPatch []string
		wantEventually []string // nil if the deletion completes
	}{
		// In the first three cases, the write leaves a terminating resource with only a and b, so the patch that removes
		// them would delete it.
		"becomes terminating": {
			finalizers:     []string{"a", "b"},
			write:          (*fixture).terminate,
			wantAfterPatch: []string{"a", "b"},
		},
		"live node finalizes": {
			finalizers:     []string{"a", "b", "live-0"},
			terminating:    true,
			write:          func(f *fixture) { f.setFinalizers("a", "b") },
			wantAfterPatch: []string{"a", "b"},
		},
		"terminates and finalizes": {
			finalizers: []string{"a", "b", "live-0"},
			write: func(f *fixture) {
				f.terminate()
				f.setFinalizers("a", "b")
			},
			wantAfterPatch: []string{"a", "b"},
		},
		// The patch removes a by its index, which now refers to live-0.
		"indexes shift": {
			finalizers:     []string{otherFinalizer, "a", "live-0"},
			write:          func(f *fixture) { f.setFinalizers("a", "live-0") },
			wantAfterPatch: []string{"a", "live-0"},
			wantEventually: []string{"live-0"},
		},
		// This write does not affect a and b, so the patch succeeds.
		"finalizer is appended": {
			finalizers:     []string{"a", "b"},
			write:          func(f *fixture) { f.setFinalizers("a", "b", "live-0") },
			wantAfterPatch: []string{"live-0"},
			wantEventually: []string{"live-0"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFinalizerFixture(t, tc.finalizers...)
			if tc.terminating {
				f.terminate()
			}
			concurrentWrite := runBefore(func() { tc.write(f) })
			f.proxy.SetFault(apiserver.On(patchWidgetMetadata, concurrentWrite).Times(1))

			f.expectState(f.sweepAcrossGracePeriod(), status.OK)
			f.expectFinalizers(tc.wantAfterPatch...)

			f.sweepUntilIdle()
			if tc.wantEventually == nil {
				f.expectWidgetDeleted()
			} else {
				f.expectFinalizers(tc.wantEventually...)
			}
		})
	}
}

// TestTerminationRestartsGracePeriod verifies that a deletion is never completed on the strength of a grace period that
// passed while the removal could still be undone.
func TestTerminationRestartsGracePeriod(t *testing.T) {
	f := newFinalizerFixture(t, "a", "b")
	f.expireGracePeriod()
	f.terminate()
	f.sweep()
	f.expectFinalizers("a", "b")

	f.sweepUntilIdle()
	f.expectWidgetDeleted()
}

// TestApprovalDoesNotCoverTerminatingResource verifies that a plan removes no finalizers from a resource that started
// terminating after the approval. The user approved removals that could still be undone.
func TestApprovalDoesNotCoverTerminatingResource(t *testing.T) {
	f := newFinalizerFixture(t, "a", "b")
	plan := f.newPlan()
	f.terminate()
	reports := must(plan.Execute(f.Context(), ExecuteOptions{}))
	f.expectFindings(Result{Report: reports[0]}, wantKeep("a", verdict.NotApproved), wantKeep("b", verdict.NotApproved))
	f.expectFinalizers("a", "b")
}

func TestClearNodesRefusesFinalizers(t *testing.T) {
	f := newFinalizerFixture(t, "live-0")
	if _, err := ClearNodes(f.Context(), f.newClient(), f.target, ClearOptions{}, "live-0"); err == nil {
		t.Error("ClearNodes returned no error")
	}
	f.expectFinalizers("live-0")
}

// TestUndoFinalizers verifies that undo restores removed finalizers in their original order, and that it explains why it
// cannot if the resource is terminating or deleted. The nodes a and b do not exist.
func TestUndoFinalizers(t *testing.T) {
	for name, tc := range map[string]struct {
		finalizers     []string
		beforePlan     func(*fixture) // called between the sweep and undo.NewPlan
		beforeApply    func(*fixture) // called between undo.NewPlan and Apply
		wantFinalizers []string
		wantDeleted    bool
		wantRestored   bool
		wantMessage    string
	}{
		"some were removed": {
			finalizers:     []string{"a", "live-0", "b"},
			wantFinalizers: []string{"a", "live-0", "b"},
			wantRestored:   true,
		},
		"all were removed": {
			finalizers:     []string{"b", "a"},
			wantFinalizers: []string{"b", "a"},
			wantRestored:   true,
		},
		"terminating": {
			finalizers:     []string{"a", "live-0"},
			beforePlan:     (*fixture).terminate,
			wantFinalizers: []string{"live-0"},
			wantMessage:    "the resource is terminating",
		},
		"terminating after plan": {
			finalizers:     []string{"a", "live-0"},
			beforeApply:    (*fixture).terminate,
			wantFinalizers: []string{"live-0"},
			wantMessage:    "the resource is terminating",
		},
		// The sweep removes the only finalizer, so nothing blocks the deletion that terminate requests.
		"deleted": {
			finalizers:  []string{"a"},
			beforePlan:  (*fixture).terminate,
			wantDeleted: true,
			wantMessage: "no longer exists",
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFinalizerFixture(t, tc.finalizers...)
			var records []status.UndoRecord
			f.opts.Undo.Save = func(saved ...status.UndoRecord) error {
				records = append(records, saved...)
				return nil
			}
			removed, _ := f.sweepUntilIdle()

			if tc.beforePlan != nil {
				tc.beforePlan(f)
			}
			plan := undo.NewPlan(f.Context(), f.newClient(), records, undo.Options{Targets: []status.Target{f.target}})
			if tc.beforeApply != nil {
				tc.beforeApply(f)
			}
			plan.Apply(f.Context())

			if tc.wantDeleted {
				f.expectWidgetDeleted()
			} else {
				f.expectFinalizers(tc.wantFinalizers...)
			}
			if removed == 0 || len(plan.Changes()) != removed {
				t.Fatalf("got %d changes for %d removals", len(plan.Changes()), removed)
			}
			for _, change := range plan.Changes() {
				expectEqual(t, "restored", change.State == undo.Restored, tc.wantRestored)
				if !strings.Contains(change.Message, tc.wantMessage) {
					t.Errorf("got %s with message %q, want the message %q", change.State, change.Message, tc.wantMessage)
				}
			}
		})
	}
}

// TestAnnotationKeysAreSelected verifies that a target for node names in annotation values must list the keys to check,
// and that it keeps other annotations even if their value looks like a node name.
func TestAnnotationKeysAreSelected(t *testing.T) {
	f := newFixture(t, liveNodes(1), noWidget)
	const annotations = `{example.com/holder: gone, example.com/standby: live-0, pv.kubernetes.io/bind-completed: "yes"}`
	f.applyObject("default", "annotations: "+annotations, "")

	path := entryPathByValue("metadata.annotations")
	path.Pattern = regexp.MustCompile("^([a-z0-9-]+)$")
	f.setPaths(path)
	if err := f.target.Complete(); err == nil {
		t.Error("a target without keys is valid")
	}

	path.Keys = []string{"example.com/holder", "example.com/standby"}
	f.setPaths(path)
	framework.Equal(t, f.sweep().Report.Counts, v1alpha1.Counts{Live: 1, Stale: 1}) // the third annotation is no entry
	f.sweepUntilIdle()
	want := map[string]string{"example.com/standby": "live-0", "pv.kubernetes.io/bind-completed": "yes"}
	if got := f.defaultWidget().GetAnnotations(); !maps.Equal(got, want) {
		t.Errorf("got annotations %v, want %v", got, want)
	}
}
