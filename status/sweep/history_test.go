package sweep

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
)

// changeOwner starts a Reconciler that shares only the persisted history with the previous one.
func (f *fixture) changeOwner() {
	f.Helper()
	records, _ := f.reconciler.opts.History.Merge(nil, f.clock.Now())
	var persisted []v1alpha1.PendingNode
	if err := json.Unmarshal(must(json.Marshal(records)), &persisted); err != nil {
		f.Fatal(err)
	}
	f.opts.History = &History{}
	f.opts.History.Merge(persisted, f.clock.Now())
	f.start()
}

// Removals are held for an hour if too many items are stale, as after an accidental mass deletion (deckhouse#20743).
func TestMaxStale(t *testing.T) {
	f := newFixture(t, 6, "")
	for _, tc := range []struct {
		stale, live, maxStale int
		want                  time.Duration
	}{
		{6, 6, 50, time.Minute}, {7, 6, 50, time.Hour}, {4, 1, 50, time.Minute}, {5, 1, 50, time.Hour},
		{5, 0, 100, time.Minute}, {7, 6, 0, time.Hour},
	} {
		f.applyWidget("default", statusWithKeys(numbered("live-%d", tc.live), numbered("gone-%d", tc.stale)))
		f.target.MaxStale = tc.maxStale
		f.start()
		expectEqual(t, fmt.Sprintf("%+v: held", tc), f.sweep().Report.State == status.TooManyStale, tc.want == time.Hour)
		f.sweepAfter(tc.want - 1)
		expectEqual(t, fmt.Sprintf("%+v: entries", tc), len(f.remaining()), tc.live+tc.stale)
		f.sweepAfter(1)
		f.expectRemaining(numbered("live-%d", tc.live)...)
	}
}

func TestHoldSurvivesOwnerChanges(t *testing.T) {
	forEachKind(t, 1, append(numbered("gone-%d", 5), "live-0"), func(f *fixture) {
		f.target.MaxStale = 50
		for remaining := time.Hour; remaining > 0; remaining -= 20 * time.Minute {
			expectEqual(f, "RequeueAfter", f.sweep().RequeueAfter, remaining)
			f.expectState(f.sweepAfter(10*time.Minute), status.TooManyStale)
			f.clock.Step(10 * time.Minute)
			f.changeOwner()
		}
		f.expectNoWrites()
		_, elapsed := f.drain()
		expectEqual(f, "grace period of the last owner", elapsed, time.Minute)
		f.expectRemaining("live-0")
	})
}

func TestSecondMassDeletionGetsFullHold(t *testing.T) {
	nodes := numbered("live-%d", 11)
	first, second := nodes[1:6], nodes[6:]
	for name, deleteAgain := range map[string]func(*fixture){
		"other Nodes":                         func(f *fixture) { f.deleteNodes(second...) },
		"same Nodes, observed by a reconcile": func(f *fixture) { f.createNodes(first...); f.sweep(); f.deleteNodes(first...) },
		"same Nodes, observed by the watch":   func(f *fixture) { f.createNodes(first...); f.deleteNodes(first...); f.sweep() },
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, len(nodes), statusWithKeys(nodes))
			f.target.MaxStale = 30
			f.deleteNodes(first...)
			f.expectState(f.sweep(), status.TooManyStale)
			outdated, _ := f.reconciler.opts.History.Merge(nil, f.clock.Now())
			f.clock.Step(50 * time.Minute)
			deleteAgain(f)
			f.changeOwner()
			f.opts.History.Merge(outdated, f.clock.Now())
			f.sweep()
			f.sweepAfter(time.Hour - BatchInterval)
			result := f.sweepAfter(BatchInterval)
			expectEqual(t, "removed at the end of the second hold", result.Report.Removed(), 5)
		})
	}
}

func TestKnownNamesSurviveOwnerChange(t *testing.T) {
	forEachKind(t, 2, []string{"live-0", "live-1", "default"}, func(f *fixture) {
		f.target.Trusted = false
		f.start()
		f.deleteNodes("live-1")
		f.sweep()
		f.clock.Step(30 * time.Second)
		f.changeOwner()
		_, elapsed := f.drain()
		expectEqual(f, "grace period of the new owner", elapsed, time.Minute)
		f.expectRemaining("default", "live-0")
	})
}

func TestHistoryMergeIsCommutativeAndIdempotent(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	randomTime := func() metav1.Time {
		if rng.IntN(4) == 0 {
			return metav1.Time{}
		}
		return metav1.NewTime(startTime.Add(-time.Duration(rng.IntN(8)) * 30 * time.Minute))
	}
	randomRecords := func() (records []v1alpha1.PendingNode) {
		for _, name := range numbered("n%d", rng.IntN(4)) {
			records = append(records, v1alpha1.PendingNode{
				Name: name, Target: []string{"", "", "pods"}[rng.IntN(3)], Known: rng.IntN(2) == 0,
				HoldStartTime: randomTime(), LastSeenTime: randomTime(), LastUpdateTime: randomTime(),
			})
		}
		return records
	}
	merge := func(a, b []v1alpha1.PendingNode) ([]v1alpha1.PendingNode, bool) {
		var h History
		h.Merge(a, startTime)
		return h.Merge(b, startTime)
	}
	for range 5000 {
		a, b := randomRecords(), randomRecords()
		ab, _ := merge(a, b)
		ba, _ := merge(b, a)
		aba, learned := merge(ab, a)
		if !slices.Equal(ab, ba) || !slices.Equal(ab, aba) || learned {
			t.Fatalf("a: %v\nb: %v\na+b: %v\nb+a: %v\na+b+a: %v (learned: %t)", a, b, ab, ba, aba, learned)
		}
	}
}

// A new owner waits for the rest of a hold even if the share of stale items no longer exceeds the limit. This happens
// when replacement nodes join after a mass deletion.
func TestNewOwnerContinuesHoldBelowMaxStale(t *testing.T) {
	forEachKind(t, 1, append(numbered("gone-%d", 5), "live-0"), func(f *fixture) {
		f.target.MaxStale = 50
		f.expectState(f.sweep(), status.TooManyStale)
		f.clock.Step(20 * time.Minute)
		f.target.MaxStale = 90
		f.changeOwner()
		_, elapsed := f.drain()
		expectEqual(f, "remaining hold", elapsed, 40*time.Minute)
		f.expectRemaining("live-0")
	})
}

func TestMergeIgnoresFutureTimes(t *testing.T) {
	now := time.Now()
	forged := v1alpha1.PendingNode{Name: "n1", LastUpdateTime: timestamp(now), LastSeenTime: timestamp(now.AddDate(1, 0, 0))}
	records, _ := new(History).Merge([]v1alpha1.PendingNode{forged}, now)
	expectEqual(t, "records", len(records), 0)
}
