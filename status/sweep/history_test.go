package sweep

import (
	"encoding/json"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
)

// changeOwner simulates another agent taking over the target. It starts a new Reconciler, which receives only the
// History records of the previous Reconciler. The records pass through JSON, as they would in a SweepReport.
func (f *driver) changeOwner() {
	f.Helper()
	encoded := must(json.Marshal(f.historyRecords()))
	var persisted []v1alpha1.PendingNode
	if err := json.Unmarshal(encoded, &persisted); err != nil {
		f.Fatal(err)
	}
	f.opts.History = &History{}
	f.opts.History.Merge(persisted, f.clock.Now())
	f.start()
}

// historyRecords returns the records that an agent would write to the SweepReport now.
func (f *driver) historyRecords() []v1alpha1.PendingNode {
	records, _ := f.reconciler.opts.History.Merge(nil, f.clock.Now())
	return records
}

// TestMaxStale verifies that removals wait for an hour instead of the grace period if too many items are stale, as after
// an accidental mass deletion (deckhouse#20743). maxStale is a percentage of all items, and applies only if at least five
// are stale.
func TestMaxStale(t *testing.T) {
	f := newFixture(t, liveNodes(6), noWidget)
	for _, tc := range []struct {
		name                  string
		stale, live, maxStale int
		wantHold              bool
	}{
		{name: "at the limit", stale: 6, live: 6, maxStale: 50, wantHold: false},
		{name: "above the limit", stale: 7, live: 6, maxStale: 50, wantHold: true},
		{name: "fewer than five stale items", stale: 4, live: 1, maxStale: 50, wantHold: false},
		{name: "five stale items", stale: 5, live: 1, maxStale: 50, wantHold: true},
		{name: "no limit", stale: 5, live: 0, maxStale: 100, wantHold: false},
		{name: "unset limit defaults to 50", stale: 7, live: 6, maxStale: 0, wantHold: true},
	} {
		f.applyWidget("default", statusWithKeys(liveNodes(tc.live), numbered("gone-%d", tc.stale)))
		f.target.MaxStale = tc.maxStale
		f.start()
		wantDelay := gracePeriod
		if tc.wantHold {
			wantDelay = time.Hour
		}

		state := f.sweep().Report.State
		expectEqual(t, tc.name+": TooManyStale", state == status.TooManyStale, tc.wantHold)

		f.sweepAfter(wantDelay - time.Nanosecond)
		expectEqual(t, tc.name+": entries just before the end of the delay", len(f.remaining()), tc.live+tc.stale)

		f.sweepAfter(time.Nanosecond)
		f.expectRemaining(liveNodes(tc.live)...)
	}
}

// TestHoldSurvivesOwnerChanges verifies that the one-hour delay for exceeding maxStale neither restarts nor ends early
// when another agent takes over the target.
func TestHoldSurvivesOwnerChanges(t *testing.T) {
	const timePerOwner = 20 * time.Minute
	items := append(numbered("gone-%d", 5), "live-0")
	inVirtualTime(t, liveNodes(1), items, func(f *virtualCluster) {
		f.target.MaxStale = 50 // exceeded by five stale items out of six
		for remaining := time.Hour; remaining > 0; remaining -= timePerOwner {
			expectEqual(f, "RequeueAfter", f.sweep().RequeueAfter, remaining)
			f.expectState(f.sweepAfter(timePerOwner/2), status.TooManyStale)
			f.clock.Step(timePerOwner / 2)
			f.changeOwner()
		}
		f.expectNoWrites()

		// The hour has passed, but the last owner must still observe a grace period of its own.
		_, elapsed := f.sweepUntilIdle()
		expectEqual(f, "grace period of the last owner", elapsed, gracePeriod)
		f.expectRemaining("live-0")
	})
}

// TestSecondMassDeletionGetsFullHold deletes more Nodes late in the maxStale hold of an earlier mass deletion. The
// entries of those Nodes must be held for a full hour of their own, even after another agent takes over the target.
func TestSecondMassDeletionGetsFullHold(t *testing.T) {
	nodes := liveNodes(11)
	firstGroup, secondGroup := nodes[1:6], nodes[6:] // live-0 is never deleted
	for name, deleteAgain := range map[string]func(*virtualCluster){
		"other Nodes": func(f *virtualCluster) {
			f.deleteNodes(secondGroup...)
		},
		"same Nodes, observed by a reconcile": func(f *virtualCluster) {
			f.createNodes(firstGroup...)
			f.sweep()
			f.deleteNodes(firstGroup...)
		},
		"same Nodes, observed by the watch": func(f *virtualCluster) {
			f.createNodes(firstGroup...)
			f.deleteNodes(firstGroup...)
			f.sweep()
		},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, nodes, nodes, func(f *virtualCluster) {
				// The first mass deletion starts a hold.
				f.target.MaxStale = 30 // each group is 5 of 11 Nodes, or 45%
				f.deleteNodes(firstGroup...)
				f.expectState(f.sweep(), status.TooManyStale)
				outdatedRecords := f.historyRecords()

				// The second mass deletion follows shortly before the first hold ends. The new owner also receives the
				// records of the first hold. Those records must not shorten the second hold.
				f.clock.Step(50 * time.Minute)
				deleteAgain(f)
				f.changeOwner()
				f.opts.History.Merge(outdatedRecords, f.clock.Now())
				f.sweep()

				// A sweep shortly before the end of the second hour must leave the five entries of the second deletion
				// for the final sweep.
				f.sweepAfter(time.Hour - BatchInterval)
				result := f.sweepAfter(BatchInterval)
				expectEqual(f, "removed at the end of the second hold", result.Report.Removed(), 5)
			})
		})
	}
}

// TestKnownNamesSurviveOwnerChange verifies that a new owner of an untrusted target removes the item of a Node that only
// the previous owner has seen, after a full grace period of its own. It keeps "default", which was never a Node.
func TestKnownNamesSurviveOwnerChange(t *testing.T) {
	inVirtualTime(t, liveNodes(2), itemsFor("live-0", "live-1", "default"), func(f *virtualCluster) {
		f.target.Trusted = false
		f.start()
		f.deleteNodes("live-1")
		f.sweep()

		f.clock.Step(gracePeriod / 2)
		f.changeOwner()
		_, elapsed := f.sweepUntilIdle()
		expectEqual(f, "grace period of the new owner", elapsed, gracePeriod)
		f.expectRemaining("default", "live-0")
	})
}

// randomRecords returns up to three records. They use few distinct names and times, so that two results often overlap.
// A quarter of the times are unset, and the others are up to 3.5 hours old, so that some records have expired.
func randomRecords(rng *rand.Rand) []v1alpha1.PendingNode {
	randomTime := func() metav1.Time {
		if rng.IntN(4) == 0 {
			return metav1.Time{}
		}
		age := time.Duration(rng.IntN(8)) * 30 * time.Minute
		return metav1.NewTime(startTime.Add(-age))
	}

	var records []v1alpha1.PendingNode
	for _, name := range numbered("n%d", rng.IntN(4)) {
		records = append(records, v1alpha1.PendingNode{
			Name:           name,
			Known:          rng.IntN(2) == 0,
			HoldStartTime:  randomTime(),
			LastSeenTime:   randomTime(),
			LastUpdateTime: randomTime(),
		})
	}
	return records
}

// TestHistoryMergeIsCommutativeAndIdempotent verifies that the order in which two sets of records are merged does not
// matter, and that merging one of them again changes nothing.
func TestHistoryMergeIsCommutativeAndIdempotent(t *testing.T) {
	merge := func(first, second []v1alpha1.PendingNode) (merged []v1alpha1.PendingNode, learnedFromSecond bool) {
		var history History
		history.Merge(first, startTime)
		return history.Merge(second, startTime)
	}
	rng := rand.New(rand.NewPCG(1, 2))
	for range 5000 {
		a, b := randomRecords(rng), randomRecords(rng)
		ab, _ := merge(a, b)
		ba, _ := merge(b, a)
		if !slices.Equal(ab, ba) {
			t.Fatalf("Merge is not commutative:\na: %v\nb: %v\na+b: %v\nb+a: %v", a, b, ab, ba)
		}
		aba, learned := merge(ab, a)
		if !slices.Equal(ab, aba) || learned {
			t.Fatalf("Merge is not idempotent:\na: %v\nb: %v\na+b: %v\na+b+a: %v (learned: %t)", a, b, ab, aba, learned)
		}
	}
}

// TestNewOwnerContinuesHoldBelowMaxStale verifies that a new owner waits for the rest of the one-hour delay even if the
// share of stale items no longer exceeds maxStale. This happens when replacement nodes join after a mass deletion.
func TestNewOwnerContinuesHoldBelowMaxStale(t *testing.T) {
	items := append(numbered("gone-%d", 5), "live-0")
	inVirtualTime(t, liveNodes(1), items, func(f *virtualCluster) {
		f.target.MaxStale = 50 // exceeded by five stale items out of six
		f.expectState(f.sweep(), status.TooManyStale)
		f.clock.Step(20 * time.Minute)

		// Five of six items are stale. Raising the limit above that share has the same effect as adding nodes.
		f.target.MaxStale = 90
		f.changeOwner()
		_, elapsed := f.sweepUntilIdle()
		expectEqual(f, "remaining hold", elapsed, 40*time.Minute)
		f.expectRemaining("live-0")
	})
}

// TestMergeIgnoresFutureTimes verifies that Merge drops a record with a time far in the future, which could otherwise
// delay removals indefinitely.
func TestMergeIgnoresFutureTimes(t *testing.T) {
	now := time.Now()
	nextYear := now.AddDate(1, 0, 0)
	forged := v1alpha1.PendingNode{Name: "n1", LastUpdateTime: timestamp(now), LastSeenTime: timestamp(nextYear)}
	var history History
	records, _ := history.Merge([]v1alpha1.PendingNode{forged}, now)
	expectEqual(t, "records", len(records), 0)
}
