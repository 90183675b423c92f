package sweep

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// newPlan starts a Tracker that runs until the test ends, and returns a plan for the fixture's target. Execute really
// sleeps, so the plan uses the real clock and the shortest grace period.
func (f *fixture) newPlan(options ...func(*Plan)) *Plan {
	f.Helper()
	f.target.GracePeriod = time.Second
	client := f.newClient()
	f.tracker = liveness.NewTracker(client, nil)
	var wg sync.WaitGroup
	wg.Go(func() { f.tracker.Run(f.Context()) })
	f.stop = wg.Wait // the Tracker stops by itself, because f.Context is canceled before cleanup

	plan := NewPlan(client, f.tracker)
	for _, apply := range options {
		apply(plan)
	}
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
		expectEqual(f, "planned", plan.Tally.Total(), 3) // gone, modified and returned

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

// TestPlanKeepsOnlyWhatItShows sweeps several resources at once, in several batches each. The reports must count the live entries
// without listing them, unless a node has returned.
func TestPlanKeepsOnlyWhatItShows(t *testing.T) {
	const resources, stale = 3 * concurrentKeys, 20
	entries := "{nodes: [live-0, live-1, returned, " + strings.Join(numbered("gone-%d", stale), ", ") + "]}"
	f := newFixture(t, liveNodes(2), entries)
	for _, name := range numbered("widget-%d", resources-1) {
		f.applyWidget(name, entries)
	}
	plan := f.newPlan(func(p *Plan) { p.OmitLive = true })
	expectEqual(f, "counts of the plan", plan.Reports[0].Counts, v1alpha1.Counts{Live: 2 * resources, Stale: (stale + 1) * resources})
	expectEqual(f, "live findings of the plan", plan.Reports[0].Count(verdict.Keep), 0)

	f.createNodes("returned")
	report := must(plan.Execute(f.Context(), ExecuteOptions{BatchSize: stale / 2}))[0]
	expectEqual(f, "removed", report.Removed(), stale*resources)
	expectEqual(f, "counts", report.Counts, v1alpha1.Counts{Live: 3 * resources})
	expectEqual(f, "findings of the node that has returned", report.Count(verdict.Keep), resources)
	if !slices.IsSortedFunc(report.Resources, func(a, b status.ResourceReport) int { return strings.Compare(a.Name, b.Name) }) {
		t.Error("the resources are not in order")
	}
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

// TestExecuteConfirmsByList lets the Node "returned" register during the grace period, unnoticed by the watch. Its item
// must be kept, and without a usable list of Nodes, all others too.
func TestExecuteConfirmsByList(t *testing.T) {
	for name, listFault := range map[string]*apiserver.Fault{
		"list succeeds": nil,
		"list fails":    serverError,
		"list is empty": metadataList("", ""),
	} {
		t.Run(name, func(t *testing.T) {
			items := append(numbered("gone-%d", 30), "live-0", "returned")
			inVirtualTime(t, liveNodes(1), items, func(f *virtualCluster) {
				duringGracePeriod := func(_ context.Context, end time.Time) {
					f.nodes.Insert("returned.example.net")
					f.fault = apiserver.On("LIST nodes", listFault)
					time.Sleep(time.Until(end))
				}

				reports := must(f.newPlan().Execute(f.Context(), ExecuteOptions{Wait: duringGracePeriod}))
				expectEqual(f, "failed", reports[0].State.Failed(), listFault != nil)
				if listFault == nil {
					f.expectRemaining("live-0", "returned")
				} else {
					f.expectNoWrites()
				}
			})
		})
	}
}

// TestSkipOverLimit verifies that a plan can leave out the resources that exceed maxStale, and still cleans the others.
func TestSkipOverLimit(t *testing.T) {
	f := newFixture(t, liveNodes(1), noWidget)
	f.target.MaxStale = 50
	overLimit := numbered("gone-%d", 5)
	f.applyWidget("default", statusWithKeys(overLimit))
	f.applyWidget("small", statusWithKeys(overLimit[:1]))
	reviewed := f.newPlan()
	expectEqual(t, "size of a plan for review", reviewed.Tally.Total(), 6)

	// Agents that stopped long ago cannot vouch for the time of a deletion.
	for _, name := range overLimit {
		f.reportDeletion(v1alpha1.DeletedNode{Name: name, DeletionTime: metav1.NewTime(time.Now().Add(-24 * time.Hour))})
	}
	plan := NewPlan(reviewed.client, f.tracker)
	plan.SkipOverLimit = true
	if err := plan.Add(t.Context(), f.target); err != nil {
		t.Fatal(err)
	}
	expectEqual(t, "size", plan.Tally.Total(), 1)
	expectEqual(t, "resources over the limit", len(plan.OverLimit), 1)

	reports := must(plan.Execute(t.Context(), ExecuteOptions{}))
	expectEqual(t, "removed", reports[0].Removed(), 1)
	expectEqual(t, "still stale", reports[0].Stale, 5)
	f.expectRemaining(overLimit...)
}

// TestPlanExceedsMemoryBounds verifies that more stale items than maxStalePerKey are counted correctly, and that one
// approved plan removes all of them. The number is from falcosecurity/falco-operator#377.
func TestPlanExceedsMemoryBounds(t *testing.T) {
	stale := numbered("gone-%d", 5498)
	inVirtualTime(t, liveNodes(1), append(stale, "live-0"), func(f *virtualCluster) {
		f.target.MaxStale = status.DefaultMaxStale

		// An agent in Report mode counts all items, although it keeps only some of them in memory.
		f.target.Mode = status.Report
		f.expectState(f.sweep(), status.OK, "5498 of 5499")

		// A plan warns that maxStale is exceeded, but is not delayed by it.
		f.target.Mode = status.Enforce
		plan := f.newPlan()
		expectEqual(f, "planned", plan.Tally.Total(), len(stale))
		expectEqual(f, "over the limit", len(plan.OverLimit), 1)
		must(plan.Execute(f.Context(), ExecuteOptions{}))
		f.expectRemaining("live-0")
	})
}

// TestApprovedBatchesAreNotPaced verifies that the batches of an approved plan do not wait for BatchInterval.
func TestApprovedBatchesAreNotPaced(t *testing.T) {
	items := append(numbered("gone-%d", 5), "live-0")
	inVirtualTime(t, liveNodes(1), items, func(f *virtualCluster) {
		start := time.Now()
		must(f.newPlan().Execute(f.Context(), ExecuteOptions{BatchSize: 1}))
		f.expectRemaining("live-0")
		if elapsed := time.Since(start); elapsed < gracePeriod || elapsed >= gracePeriod+BatchInterval {
			f.Errorf("the removals took %s, want little more than the grace period", elapsed)
		}
	})
}

// TestRandomizedExecuteRemovesSubsetOfPlan verifies that Execute removes only planned items that are unchanged and have no
// Node, while Nodes and items change at random before the execution and before each of its passes.
func TestRandomizedExecuteRemovesSubsetOfPlan(t *testing.T) {
	names := numbered("node-%d", 12)
	totalRemoved, totalSkipped := 0, 0
	for seed := range uint64(20) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inVirtualTime(t, liveNodes(1), names, func(f *virtualCluster) {
				rng := rand.New(rand.NewPCG(seed, 0))
				for _, name := range names {
					if rng.IntN(2) == 0 {
						f.createNodes(name)
					}
				}
				approved := sets.New(names...).Difference(f.nodes) // planned, and neither modified nor removed since
				plan := f.newPlan()
				expectEqual(f, "planned", plan.Tally.Total(), approved.Len())

				lastItems := sets.New(names...)
				verifyRemovals := func() {
					for name := range lastItems.Difference(sets.KeySet(f.items)) {
						if !approved.Has(name) || f.nodes.Has(name) {
							f.Errorf("removed %s, which was live or not approved", name)
						}
						approved.Delete(name)
						totalRemoved++
					}
				}
				lastValue := initialValue
				verifyAndMutate := func(context.Context) {
					verifyRemovals()
					for range rng.IntN(4) {
						name := names[rng.IntN(len(names))]
						switch {
						case rng.IntN(3) == 0:
							lastValue++
							f.items[name] = lastValue
							approved.Delete(name)
						case f.nodes.Has(name):
							f.deleteNodes(name)
						default:
							f.createNodes(name)
						}
					}
					lastItems = sets.KeySet(f.items)
				}

				verifyAndMutate(f.Context())
				reports := must(plan.Execute(f.Context(), ExecuteOptions{BatchSize: 3, BeforePass: verifyAndMutate}))
				verifyRemovals()
				for finding := range reports[0].Findings() {
					if finding.Reason == verdict.NotApproved {
						totalSkipped++
					}
				}
			})
		})
	}
	if totalRemoved == 0 || totalSkipped == 0 {
		t.Errorf("the scenarios removed %d items and skipped %d, want some of each", totalRemoved, totalSkipped)
	}
}
