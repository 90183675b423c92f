package sweep

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/verdict"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// newPlan starts a Tracker that runs until the test ends, and returns a plan for the fixture's target. Execute really
// sleeps, so the plan uses the real clock and a short grace period.
func (f *fixture) newPlan() *Plan {
	f.Helper()
	f.target.GracePeriod = 20 * time.Millisecond
	client := f.newClient()
	f.tracker = liveness.NewTracker(client, nil, f.target)
	f.reconciler = must(NewReconciler(client, f.tracker, f.target, Options{})) // only awaitEvent uses it
	var wg sync.WaitGroup
	wg.Go(func() { f.tracker.Run(f.Context()) })
	f.stop = wg.Wait // the Tracker stops by itself, because f.Context is canceled before cleanup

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

// TestExecuteSkipsUnapprovedItems verifies that Execute removes only items that are in the plan, unchanged and still stale.
func TestExecuteSkipsUnapprovedItems(t *testing.T) {
	forEntriesAndObjects(t, liveNodes(2), itemsFor("gone", "live-0", "live-1", "modified", "returned"), func(f *fixture) {
		plan := f.newPlan()
		expectEqual(f, "planned", plan.Size(), 3) // gone, modified and returned

		// After the approval, two more items become stale, and two of the planned ones stop qualifying.
		f.deleteNodes("live-1")
		f.createNodes("returned")
		f.writeItem("modified", initialValue+1)
		f.writeItem("new", initialValue)

		reports := must(plan.Execute(f.Context(), ExecuteOptions{}))
		f.expectFindings(Result{Report: reports[0]},
			wantRemove("gone", verdict.NodeNotFound),
			wantKeep("live-0", verdict.NodeExists),
			wantKeep("live-1", verdict.NotApproved),
			wantKeep("modified", verdict.NotApproved),
			wantKeep("new", verdict.NotApproved),
			wantKeep("returned", verdict.NodeExists),
		)
		f.expectRemaining("live-0", "live-1", "modified", "new", "returned")
	})
}

// TestApprovalCoversOneRemoval verifies that Execute does not remove an entry again if it is recreated with the same value.
func TestApprovalCoversOneRemoval(t *testing.T) {
	f := newFixture(t, liveNodes(1), statusWithKeys([]string{"gone-a", "gone-b", "live-0"}))
	plan := f.newPlan()

	// gone-a is recreated after the first batch, while gone-b is still pending.
	opts := ExecuteOptions{
		BatchSize: 1,
		OnRemoved: func(*status.TargetReport) { f.writeItem("gone-a", initialValue) },
	}
	reports := must(plan.Execute(f.Context(), opts))
	expectEqual(t, "removed", reports[0].Removed(), 2)
	f.expectRemaining("gone-a", "live-0")
}

// TestLargePlanIsConfirmedByList verifies that a large plan confirms the absence of its nodes with a list. If the list
// fails or is empty, the plan must fall back to a GET for each name. In every case, the Node "returned" registers
// during the grace period, unnoticed by the watch, and its entry must be kept.
func TestLargePlanIsConfirmedByList(t *testing.T) {
	const staleNodes = 150 // a list is used for more than 100 names
	for name, listFault := range map[string]*apiserver.Fault{
		"list succeeds": nil,
		"list fails":    serverError,
		"list is empty": metadataList("", ""),
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, liveNodes(1), statusWithKeys(numbered("gone-%d", staleNodes), []string{"live-0", "returned"}))
			plan := f.newPlan()
			duringGracePeriod := func(ctx context.Context, _ time.Time) {
				f.expectRequests("GET nodes", 0) // a list started the grace periods
				f.stallWatches()
				f.server.CreateNodes(f, "returned")
				if listFault != nil {
					f.proxy.SetFault(apiserver.On("LIST nodes", listFault))
				}
				// Let the results of that list become too old to be reused for the final check.
				_ = kube.Sleep(ctx, maxFinalConfirmationAge)
			}

			must(plan.Execute(f.Context(), ExecuteOptions{Wait: duringGracePeriod}))
			f.expectRemaining("live-0", "returned")
			gets := len(f.proxy.Matching("GET nodes"))
			if listFault != nil && gets < staleNodes {
				t.Errorf("got %d single reads, want one for each name", gets)
			}
		})
	}
}

// TestApprovedBatchesAreNotPaced verifies that the batches of an approved plan do not wait for BatchInterval.
func TestApprovedBatchesAreNotPaced(t *testing.T) {
	items := append(numbered("gone-%d", 5), "live-0")
	forEntriesAndObjects(t, liveNodes(1), items, func(f *fixture) {
		f.target.MaxRemovals = 1
		f.start()
		// Approve the stale items as Plan does, but on the fixture's Reconciler, which has a fake clock.
		planned := plannedTarget{Target: f.target, items: approvedItems{}}
		f.reconciler.inspect(f.Context(), planned.addStaleItems)
		f.reconciler.onlyApproved = true
		f.reconciler.approved = planned.items

		removed, elapsed := f.sweepUntilIdle()
		expectEqual(f, "removed", removed, 5)
		if limit := gracePeriod + BatchInterval; elapsed >= limit {
			f.Errorf("the removals took %s, want less than %s", elapsed, limit)
		}
	})
}

// planModel makes random changes to Nodes and items while a plan is executed, and tracks which items the plan may remove.
// Each item has the name of its node.
type planModel struct {
	*fixture
	rng   *rand.Rand
	names []string // all node names

	nodes     sets.Set[string] // Nodes that exist
	items     sets.Set[string] // items that existed at the last check, or were written since
	approved  sets.Set[string] // planned items that have been neither modified nor removed
	lastValue int              // increases with each write, so that every write changes its item
	removed   int              // number of removals so far
}

// newPlanModel creates Nodes for about half of the names. The fixture must have an item for every name.
func newPlanModel(f *fixture, seed uint64, names []string) *planModel {
	m := &planModel{
		fixture:   f,
		rng:       rand.New(rand.NewPCG(seed, 0)),
		names:     names,
		nodes:     sets.New[string](),
		items:     sets.New(names...),
		lastValue: initialValue,
	}
	for _, name := range names {
		if m.rng.IntN(2) != 0 {
			m.nodes.Insert(name)
		}
	}
	f.createNodes(sets.List(m.nodes)...)
	m.approved = m.items.Difference(m.nodes)
	return m
}

// verifyRemovals verifies that every item that has disappeared since the last call was approved and has no Node.
func (m *planModel) verifyRemovals() {
	remaining := sets.New(m.remaining()...)
	removed := m.items.Difference(remaining)
	removable := m.approved.Difference(m.nodes)
	if unexpected := removed.Difference(removable); unexpected.Len() > 0 {
		m.Errorf("removed %v, which were live or not approved", sets.List(unexpected))
	}
	m.removed += removed.Len()
	m.items = remaining
	m.approved = m.approved.Difference(removed)
}

// verifyAndMutate verifies the removals so far, and then makes up to three random changes. One change in three writes
// an item, which revokes the item's approval. The other changes create or delete a Node.
func (m *planModel) verifyAndMutate() {
	m.verifyRemovals()
	for range m.rng.IntN(4) {
		name := m.names[m.rng.IntN(len(m.names))]
		switch {
		case m.rng.IntN(3) == 0:
			m.lastValue++
			m.writeItem(name, m.lastValue)
			m.items.Insert(name)
			m.approved.Delete(name)
		case m.nodes.Has(name):
			m.deleteNodes(name)
			m.nodes.Delete(name)
		default:
			m.createNodes(name)
			m.nodes.Insert(name)
		}
	}
}

// TestRandomizedExecuteRemovesSubsetOfPlan verifies that Execute removes only planned items that are unchanged and have no
// Node, while Nodes and items change at random before the execution and before each of its passes.
func TestRandomizedExecuteRemovesSubsetOfPlan(t *testing.T) {
	names := numbered("node-%d", 12)
	totalRemoved, totalSkipped := 0, 0
	for seed := range uint64(8) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			forEntriesAndObjects(t, liveNodes(1), names, func(f *fixture) {
				model := newPlanModel(f, seed, names)
				plan := f.newPlan()
				expectEqual(f, "planned", plan.Size(), model.approved.Len())

				model.verifyAndMutate()
				opts := ExecuteOptions{BatchSize: 3, BeforePass: func(context.Context) { model.verifyAndMutate() }}
				reports := must(plan.Execute(f.Context(), opts))
				model.verifyRemovals()

				totalRemoved += model.removed
				for finding := range reports[0].Findings() {
					if finding.Reason == verdict.NotApproved {
						totalSkipped++
					}
				}
			})
		})
	}
	// The test is meaningful only if both outcomes occurred. In short mode, the subtests are skipped.
	if !testing.Short() && (totalRemoved == 0 || totalSkipped == 0) {
		t.Errorf("the scenarios removed %d items and skipped %d, want some of each", totalRemoved, totalSkipped)
	}
}
