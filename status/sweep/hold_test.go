package sweep

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
)

// bystanders are Nodes without items. With them, only the share of stale items exceeds maxStale, and not the drop in Nodes.
var bystanders = numbered("other-%d", 20)

// changeOwner simulates another agent taking over the target. It starts a new Tracker and Reconciler, which receive only
// what the previous Tracker has reported.
func (f *driver) changeOwner() {
	report := f.writeReport()
	f.start()
	f.tracker.AddDeletions(report)
}

// writeReport returns what an agent would read from the SweepReport after writing it now.
func (f *driver) writeReport() (report *v1alpha1.SweepReportStatus) {
	f.Helper()
	written := v1alpha1.SweepReportStatus{DeletedNodes: f.tracker.DeletedNodes(), NodeHistory: f.tracker.NodeHistory()}
	if err := json.Unmarshal(must(json.Marshal(written)), &report); err != nil {
		f.Fatal(err)
	}
	return report
}

func (f *driver) reportDeletion(node v1alpha1.DeletedNode) {
	f.tracker.AddDeletions(&v1alpha1.SweepReportStatus{DeletedNodes: []v1alpha1.DeletedNode{node}})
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
	inVirtualTime(t, liveNodes(6), liveNodes(6), func(f *virtualCluster) {
		f.target.MaxStale = 50 // exceeded by five stale items out of six
		f.start()
		f.deleteNodes(liveNodes(6)[1:]...)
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
				f.start()
				f.deleteNodes(firstGroup...)
				f.expectState(f.sweep(), status.TooManyStale)
				outdatedRecords := f.writeReport()

				// The second mass deletion follows shortly before the first hold ends. The new owner also receives the
				// records of the first hold. Those records must not shorten the second hold.
				f.clock.Step(50 * time.Minute)
				deleteAgain(f)
				f.changeOwner()
				f.tracker.AddDeletions(outdatedRecords)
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

// TestHoldContinuesBelowMaxStale verifies that a hold lasts for the rest of its hour even if maxStale is no longer
// exceeded, because replacement nodes have joined. That is also true for a new owner, whenever it reads the SweepReport.
func TestHoldContinuesBelowMaxStale(t *testing.T) {
	for name, takeOver := range map[string]func(*driver){
		"same owner": func(*driver) {},
		"new owner":  (*driver).changeOwner,
		"blocked for a while": func(f *driver) {
			f.tracker.SetMember("gone-0", true)
			f.sweep()
			f.tracker.SetMember("gone-0", false)
		},
		"new owner sweeps first": func(f *driver) {
			deleted := f.writeReport()
			f.start()
			f.sweep()
			f.tracker.AddDeletions(deleted)
		},
	} {
		t.Run(name, func(t *testing.T) {
			deleted := append(numbered("gone-%d", 4), longPrefix+"-gone")
			items := append(numbered("gone-%d", 4), longPrefix)
			inVirtualTime(t, append(deleted, bystanders...), items, func(f *virtualCluster) {
				f.target.MaxStale = 50
				f.start()
				f.sweep()
				f.clock.Step(time.Second)
				f.deleteNodes(deleted...)
				f.expectState(f.sweep(), status.TooManyStale)

				f.clock.Step(20 * time.Minute)
				replacements := numbered("new-%d", 10)
				f.createNodes(replacements...)
				for _, node := range replacements {
					f.items[node] = initialValue
				}
				takeOver(&f.driver)
				f.sweep()
				f.expectState(f.sweepAfter(40*time.Minute-time.Second), status.TooManyStale)
				f.expectNoWrites()
				f.sweepAfter(time.Second)
				f.expectRemaining(replacements...)
			})
		})
	}
}

// TestHoldFromClockThatIsAhead verifies that a new owner continues a hold whose deletions are dated in the future, and
// that this hold still ends.
func TestHoldFromClockThatIsAhead(t *testing.T) {
	for _, skew := range []time.Duration{5 * time.Minute, 24 * time.Hour} {
		nodes := liveNodes(6)
		inVirtualTime(t, slices.Concat(nodes, bystanders), nodes, func(f *virtualCluster) {
			f.target.MaxStale = 50
			f.start()
			f.deleteNodes(nodes[1:]...)
			f.expectState(f.sweep(), status.TooManyStale)
			deleted := f.writeReport()
			for i, node := range deleted.DeletedNodes {
				deleted.DeletedNodes[i].DeletionTime.Time = node.DeletionTime.Add(skew)
			}

			replacements := numbered("new-%d", 10)
			f.createNodes(replacements...)
			for _, node := range replacements {
				f.items[node] = initialValue
			}
			// The report arrives after the first read, so the deletions seem to be later than the change of owner.
			f.start()
			f.sweep()
			f.clock.Step(time.Second)
			f.tracker.AddDeletions(deleted)
			f.sweep()
			f.expectState(f.sweepAfter(time.Hour-time.Second), status.TooManyStale)
			f.expectNoWrites()

			f.tracker.AddDeletions(deleted)
			f.sweepAfter(10 * time.Minute)
			f.expectRemaining(append(nodes[:1:1], replacements...)...)
		})
	}
}

// TestSecondDeletionDuringHold verifies that a held item whose Node returns and is deleted again between two sweeps is
// held for an hour from that deletion, even if maxStale is no longer exceeded.
func TestSecondDeletionDuringHold(t *testing.T) {
	nodes := liveNodes(6)
	inVirtualTime(t, slices.Concat(nodes, bystanders), nodes, func(f *virtualCluster) {
		f.target.MaxStale = 50
		f.start()
		f.deleteNodes(nodes[1:]...)
		f.expectState(f.sweep(), status.TooManyStale)

		f.clock.Step(50 * time.Minute)
		f.createNodes(nodes[1:]...)
		f.deleteNodes("live-1")
		_, elapsed := f.sweepUntilIdle()
		expectEqual(f, "second hold", elapsed, time.Hour)
	})
}

// TestMaxStaleAfterShrinking verifies that items that were removed earlier do not dilute the share of stale ones.
func TestMaxStaleAfterShrinking(t *testing.T) {
	// Most Nodes have no item, so that the share of deleted Nodes stays low.
	nodes := liveNodes(100)
	inVirtualTime(t, nodes, nodes[:30], func(f *virtualCluster) {
		f.target.MaxStale = 50
		f.sweep()
		for group := range slices.Chunk(nodes[10:30], 4) {
			f.deleteNodes(group...)
			_, elapsed := f.sweepUntilIdle()
			expectEqual(f, "delay of a small deletion", elapsed, gracePeriod)
		}

		f.deleteNodes(nodes[2:10]...)
		f.expectState(f.sweepAcrossGracePeriod(), status.TooManyStale, "8 of 10")
		f.expectRemaining(nodes[:10]...)
	})
}

// TestMassDeletionHoldsSmallResources verifies that even a single stale item is held if at least five Nodes, and more
// than maxStale of all Nodes, were deleted within an hour.
func TestMassDeletionHoldsSmallResources(t *testing.T) {
	for name, tc := range map[string]struct {
		deleted, total int
		age            time.Duration // of all deletions but that of the item's Node
		wantDelay      time.Duration
	}{
		"nearly all Nodes": {deleted: 40, total: 41, wantDelay: time.Hour},
		"four Nodes":       {deleted: 4, total: 5, wantDelay: gracePeriod},
		"five Nodes":       {deleted: 5, total: 6, wantDelay: time.Hour},
		"at the limit":     {deleted: 6, total: 12, wantDelay: gracePeriod},
		"above the limit":  {deleted: 6, total: 11, wantDelay: time.Hour},
		"within the hour":  {deleted: 40, total: 41, age: time.Hour - time.Second, wantDelay: time.Hour},
		"over an hour ago": {deleted: 40, total: 41, age: time.Hour + time.Second, wantDelay: gracePeriod},
	} {
		t.Run(name, func(t *testing.T) {
			nodes := liveNodes(tc.total)
			inVirtualTime(t, nodes, itemsFor("live-0"), func(f *virtualCluster) {
				f.target.MaxStale = 50
				f.start()
				f.deleteNodes(nodes[1:tc.deleted]...)
				f.clock.Step(tc.age)
				f.deleteNodes("live-0")

				expectEqual(f, "TooManyStale", f.sweep().Report.State == status.TooManyStale, tc.wantDelay == time.Hour)
				f.sweepAfter(tc.wantDelay - time.Nanosecond)
				f.expectNoWrites()
				f.sweepAfter(time.Nanosecond)
				f.expectRemaining()
			})
		})
	}
}

// TestMassDeletionHoldsUnknownNames verifies that a drop in Nodes also holds an item whose Node nobody has seen.
func TestMassDeletionHoldsUnknownNames(t *testing.T) {
	inVirtualTime(t, liveNodes(6), itemsFor("unknown"), func(f *virtualCluster) {
		f.target.MaxStale = 50
		f.start()
		f.deleteNodes(liveNodes(6)[1:]...)
		f.expectState(f.sweepAfter(40*time.Minute), status.TooManyStale)
		_, elapsed := f.sweepUntilIdle()
		expectEqual(f, "rest of the hour", elapsed, 20*time.Minute)
	})
}

// TestChurnIsNoMassDeletion verifies that short-lived Nodes cause no hold, and that they do not dilute a real drop either,
// for the agent that has observed them, its successor, or itself after a reload.
func TestChurnIsNoMassDeletion(t *testing.T) {
	for name, takeOver := range map[string]func(*driver){
		"same owner": func(*driver) {},
		"new owner":  (*driver).changeOwner,
		"reload": func(f *driver) {
			f.previous = f.tracker
			f.start()
		},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, liveNodes(6), itemsFor("live-1"), func(f *virtualCluster) {
				f.target.MaxStale = 50
				f.start()
				for _, node := range numbered("job-%d", 10) {
					f.createNodes(node)
					f.items[node] = initialValue
					f.deleteNodes(node)
					takeOver(&f.driver)
					_, elapsed := f.sweepUntilIdle()
					expectEqual(f, "delay of "+node, elapsed, gracePeriod)
				}

				f.deleteNodes(liveNodes(6)[1:5]...)
				takeOver(&f.driver)
				f.expectState(f.sweepAcrossGracePeriod(), status.TooManyStale, "5 of 7")
				f.expectRemaining("live-1")
			})
		})
	}
}

// TestDropHoldsEveryItem verifies that a mass deletion is held although its agents stop only after replacements have joined. A
// later deletion is held for the rest of that hour, and no longer.
func TestDropHoldsEveryItem(t *testing.T) {
	nodes := liveNodes(10)
	for name, takeOver := range map[string]func(*driver){"same owner": func(*driver) {}, "new owner": (*driver).changeOwner} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, nodes, nodes[1:4], func(f *virtualCluster) {
				f.target.MaxStale = 50
				f.start()
				f.deleteNodes(nodes[2:]...)
				f.clock.Step(20 * time.Minute)
				f.createNodes(numbered("new-%d", 8)...)
				f.deleteNodes("live-1")
				f.expectState(f.sweep(), status.TooManyStale, "8 of 10 Nodes")
				expectEqual(f, "an earlier deletion is marked", f.tracker.Lookup("live-2").Held, true)
				expectEqual(f, "a later deletion is marked", f.tracker.Lookup("live-1").Held, false)
				takeOver(&f.driver)

				f.sweep()
				f.expectState(f.sweepAfter(40*time.Minute-time.Second), status.TooManyStale)
				f.expectNoWrites()
				f.sweepAfter(time.Second)
				f.expectRemaining()
			})
		})
	}
}

// TestDropHoldsNoItemBeyondItsHour verifies that a mass deletion does not prolong the wait of a Node that was deleted before.
func TestDropHoldsNoItemBeyondItsHour(t *testing.T) {
	nodes := liveNodes(10)
	inVirtualTime(t, nodes, nodes[1:2], func(f *virtualCluster) {
		f.target.MaxStale = 50
		f.start()
		f.deleteNodes("live-1")
		f.clock.Step(40 * time.Minute)
		f.deleteNodes(nodes[2:]...)
		_, elapsed := f.sweepUntilIdle()
		expectEqual(f, "rest of the hour", elapsed, 20*time.Minute)
	})
}

// TestHoldOutlastsReturningNodes restores all but one Node of a mass deletion before any sweep has seen their items.
func TestHoldOutlastsReturningNodes(t *testing.T) {
	nodes := liveNodes(10)
	inVirtualTime(t, nodes, nodes, func(f *virtualCluster) {
		f.target.MaxStale = 50
		f.start()
		f.deleteNodes(nodes[1:]...)
		f.createNodes(nodes[2:]...)
		f.changeOwner()
		_, elapsed := f.sweepUntilIdle()
		expectEqual(f, "hold", elapsed, time.Hour)
	})
}

// TestEndOfHold verifies that a hold ends an hour after the deletion of the Node, even for an owner that has read the
// time in whole seconds. Without a known deletion, it ends an hour after the item was first found.
func TestEndOfHold(t *testing.T) {
	unlisted := numbered("unlisted-%d", 5)
	inVirtualTime(t, liveNodes(2), append(unlisted, "live-1"), func(f *virtualCluster) {
		f.target.MaxStale = 50
		f.start()
		f.clock.Step(time.Second / 2)
		f.deleteNodes("live-1")
		f.clock.Step(20 * time.Minute)
		f.changeOwner()
		f.sweep()

		f.sweepAfter(40*time.Minute - time.Nanosecond)
		f.expectNoWrites()
		f.sweepAfter(time.Second)
		f.expectRemaining(unlisted...)
		f.sweepAfter(20*time.Minute - time.Second)
		f.expectRemaining(unlisted...)
		f.sweepAfter(time.Nanosecond)
		f.expectRemaining()
	})
}

// TestReportModeHoldsNothing verifies that exceeding maxStale in Report mode is no failure and starts no hold, but that
// the report says what Enforce mode would do.
func TestReportModeHoldsNothing(t *testing.T) {
	inVirtualTime(t, liveNodes(6), liveNodes(6), func(f *virtualCluster) {
		f.target.Mode = status.Report
		f.target.MaxStale = 50
		f.start()
		f.deleteNodes(liveNodes(6)[1:]...)

		result := f.sweep()
		f.expectState(result, status.OK, "5 of 6", "Enforce mode would wait")
		expectEqual(f, "counts", result.Report.Counts, v1alpha1.Counts{Live: 1, Stale: 5})
		expectEqual(f, "waiting", result.Report.Count(verdict.Wait), 0)
		expectEqual(f, "held", slices.ContainsFunc(f.tracker.DeletedNodes(), func(n v1alpha1.DeletedNode) bool { return n.Held }), false)

		expectEqual(f, "announces a hold after an hour", strings.Contains(f.sweepAfter(time.Hour).Report.Message, "would wait"), false)
		f.expectNoWrites()
	})
}

// TestReturningNodeIsNoLongerDeleted verifies that a Node that registers again leaves the deleted Nodes, and that an
// outdated SweepReport does not bring it back.
func TestReturningNodeIsNoLongerDeleted(t *testing.T) {
	withVirtualNodes(t, liveNodes(2), func(f *virtualCluster) {
		f.start()
		f.deleteNodes("live-1")
		outdated := f.writeReport()
		expectEqual(f, "deleted Nodes", len(outdated.DeletedNodes), 1)

		f.createNodes("live-1")
		f.tracker.AddDeletions(outdated)
		expectEqual(f, "deleted Nodes after the return", len(f.tracker.DeletedNodes()), 0)
		expectEqual(f, "the Node", f.tracker.Lookup("live-1").Node, "live-1")
	})
}

// TestMissedDeletionsCountBeforeAdditions replaces some of twelve Nodes unnoticed by the watch. However the Tracker finds out,
// it must count the same drop: seven deletions exceed maxStale, and six do not.
func TestMissedDeletionsCountBeforeAdditions(t *testing.T) {
	confirm := func(f *virtualCluster) { must(f.tracker.Confirm(f.Context(), time.Time{})) }
	for name, findOut := range map[string]func(f *virtualCluster, deleted, added []string){
		"relist": func(f *virtualCluster, _, _ []string) { f.expireWatch() },
		"Confirm and a relist": func(f *virtualCluster, _, _ []string) {
			confirm(f)
			f.expireWatch()
		},
		"Confirm and late events": func(f *virtualCluster, deleted, added []string) {
			confirm(f)
			f.sendEvents("DELETED", deleted)
			f.sendEvents("ADDED", added)
		},
		"Confirm and a reload": func(f *virtualCluster, _, _ []string) {
			confirm(f)
			f.previous = f.tracker
			f.start()
		},
	} {
		t.Run(name, func(t *testing.T) {
			for replaced, want := range map[int]status.State{6: status.OK, 7: status.TooManyStale} {
				inVirtualTime(t, liveNodes(12), itemsFor("live-0"), func(f *virtualCluster) {
					f.target.MaxStale = 50
					f.start()
					deleted, added := liveNodes(replaced), numbered("new-%d", replaced)
					f.nodes.Delete(deleted...).Insert(added...)
					findOut(f, deleted, added)
					f.expectState(f.sweep(), want)
				})
			}
		})
	}
}

// TestLateEventsKeepTheirOrder has a list that is ahead of the watch. The watch then shows that the replacements came first.
func TestLateEventsKeepTheirOrder(t *testing.T) {
	inVirtualTime(t, liveNodes(12), itemsFor("live-0"), func(f *virtualCluster) {
		f.target.MaxStale = 50
		f.start()
		added := numbered("new-%d", 7)
		f.nodes.Insert(added...)
		must(f.tracker.Confirm(f.Context(), time.Time{}))
		f.sendEvents("ADDED", added)
		f.deleteNodes(liveNodes(7)...)
		f.expectState(f.sweep(), status.OK)
	})
}
