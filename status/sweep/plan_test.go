package sweep

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/verdict"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// newPlan returns a plan for the fixture's target. Execute sleeps, so it uses the real clock and a short grace period.
func (f *fixture) newPlan() *Plan {
	f.Helper()
	f.target.GracePeriod = 20 * time.Millisecond
	client := f.newClient()
	f.tracker = liveness.NewTracker(client, nil, f.target)
	f.reconciler = must(NewReconciler(client, f.tracker, f.target, Options{})) // for awaitEvent
	done := make(chan struct{})
	go func() { f.tracker.Run(f.Context()); close(done) }()
	f.stop = func() { <-done }
	plan := NewPlan(client, f.tracker)
	if err := plan.Add(f.Context(), f.target); err != nil {
		f.Fatal(err)
	}
	return plan
}

// writeItem creates or modifies the item of a node.
func (f *fixture) writeItem(node string, value int) {
	if f.target.Objects != nil {
		f.applyObject(node, "", fmt.Sprintf("spec: {value: %d}", value))
	} else {
		f.patchStatus(fmt.Sprintf(`{"nodes": {%q: %d}}`, node, value))
	}
}

func TestExecuteSkipsUnapprovedItems(t *testing.T) {
	forEachKind(t, 2, []string{"gone", "live-0", "live-1", "modified", "returned"}, func(f *fixture) {
		plan := f.newPlan()
		expectEqual(f, "planned", plan.Size(), 3)
		f.deleteNodes("live-1")
		f.createNodes("returned")
		f.writeItem("modified", 2)
		f.writeItem("new", 2)
		reports := must(plan.Execute(f.Context(), ExecuteOptions{}))
		f.expectFindings(Result{Report: reports[0]},
			"gone=Remove/NodeNotFound", "live-0=Keep/NodeExists", "live-1=Keep/NotApproved", "modified=Keep/NotApproved", "new=Keep/NotApproved", "returned=Keep/NodeExists")
		f.expectRemaining("live-0", "live-1", "modified", "new", "returned")
	})
}

func TestApprovalCoversOneRemoval(t *testing.T) {
	f := newFixture(t, 1, statusWithKeys([]string{"gone-a", "gone-b", "live-0"}))
	reports := must(f.newPlan().Execute(f.Context(), ExecuteOptions{BatchSize: 1, OnRemoved: func(*status.TargetReport) { f.writeItem("gone-a", 1) }}))
	expectEqual(t, "removed", reports[0].Removed(), 2)
	f.expectRemaining("gone-a", "live-0")
}

// The watch misses a Node that returns during the countdown, so only the final live read can protect its entry.
func TestLargePlanIsConfirmedByList(t *testing.T) {
	for name, fault := range map[string]*apiserver.Fault{"list succeeds": nil, "list fails": serverError, "list is empty": metadataList("", "")} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, 1, statusWithKeys(numbered("gone-%d", 150), []string{"live-0", "returned"}))
			plan := f.newPlan()
			must(plan.Execute(f.Context(), ExecuteOptions{Wait: func(ctx context.Context, deadline time.Time) {
				f.expectRequests("GET nodes", 0)
				f.stallWatches()
				f.server.CreateNodes(f, "returned")
				if fault != nil {
					f.proxy.SetFault(apiserver.On("LIST nodes", fault))
				}
				_ = kube.Sleep(ctx, maxFinalConfirmationAge) // expires the first confirmations
			}}))
			f.expectRemaining("live-0", "returned")
			if n := len(f.proxy.Matching("GET nodes")); fault != nil && n < 150 {
				t.Errorf("got %d single reads, want one for each name", n)
			}
		})
	}
}

func TestApprovedBatchesAreNotPaced(t *testing.T) {
	forEachKind(t, 1, append(numbered("gone-%d", 5), "live-0"), func(f *fixture) {
		f.target.MaxRemovals = 1
		f.start()
		planned := plannedTarget{Target: f.target, items: approvedItems{}}
		f.reconciler.inspect(f.Context(), planned.addStaleItems)
		f.reconciler.onlyApproved, f.reconciler.approved = true, planned.items
		if removed, elapsed := f.drain(); removed != 5 || elapsed >= f.target.GracePeriod+BatchInterval {
			f.Errorf("removed %d items in %s", removed, elapsed)
		}
	})
}

// Nodes and items change at random before the approval, during the countdown and between batches.
func TestRandomizedExecuteRemovesSubsetOfPlan(t *testing.T) {
	names := numbered("node-%d", 12)
	totalRemoved, totalSkipped := 0, 0
	for seed := range uint64(8) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			forEachKind(t, 1, names, func(f *fixture) {
				rng := rand.New(rand.NewPCG(seed, 0))
				nodes := sets.New(slices.DeleteFunc(slices.Clone(names), func(string) bool { return rng.IntN(2) == 0 })...)
				f.createNodes(sets.List(nodes)...)
				plan := f.newPlan()
				// removable shrinks with each change that revokes an approval.
				present, removable := sets.New(names...), sets.New(names...).Difference(nodes)
				expectEqual(f, "planned", plan.Size(), removable.Len())
				verify := func() {
					remaining := sets.New(f.remaining()...)
					removed := present.Difference(remaining)
					if unexpected := removed.Difference(removable.Difference(nodes)); unexpected.Len() > 0 {
						f.Errorf("removed %v, which were live or not approved", sets.List(unexpected))
					}
					totalRemoved += removed.Len()
					present, removable = remaining, removable.Difference(removed)
				}
				value := 1
				mutate := func() {
					verify()
					for range rng.IntN(4) {
						switch name := names[rng.IntN(len(names))]; {
						case rng.IntN(3) == 0:
							value++
							f.writeItem(name, value)
							present.Insert(name)
							removable.Delete(name)
						case nodes.Has(name):
							f.deleteNodes(name)
							nodes.Delete(name)
						default:
							f.createNodes(name)
							nodes.Insert(name)
						}
					}
				}
				mutate()
				reports := must(plan.Execute(f.Context(), ExecuteOptions{BatchSize: 3, BeforePass: func(context.Context) { mutate() }}))
				verify()
				for finding := range reports[0].Findings() {
					if finding.Reason == verdict.NotApproved {
						totalSkipped++
					}
				}
			})
		})
	}
	if !testing.Short() && (totalRemoved == 0 || totalSkipped == 0) {
		t.Errorf("the scenarios removed %d items and skipped %d, want some of each", totalRemoved, totalSkipped)
	}
}
