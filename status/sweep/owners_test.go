package sweep

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unstale/unstale/test/framework"
)

// withOwnedObjects runs a test in virtual time, with a Node, and an object that a pod owns, for each name.
func withOwnedObjects(t *testing.T, names []string, grace time.Duration, test func(*virtualCluster)) {
	framework.UseProductionDeadlines(t)
	synctest.Test(t, func(t *testing.T) {
		f := newVirtualCluster(t, "objects", append(liveNodes(1), names...), names)
		f.target.GracePeriod = grace
		for _, name := range names {
			f.owned[name] = true
		}
		f.start()
		test(f)
	})
}

// followRequeues sweeps now and whenever the Reconciler asks for it, for the given time. Before each sweep, it calls before
// with the time that has passed.
func (c *virtualCluster) followRequeues(d time.Duration, before func(elapsed time.Duration)) {
	for start := time.Now(); time.Since(start) <= d; {
		before(time.Since(start))
		delay := c.sweep().RequeueAfter
		if delay == 0 {
			return
		}
		c.clock.Step(delay)
	}
}

// TestObjectFollowsOwnerPod verifies that an object is deleted between one and two grace periods after the garbage collector
// has dropped the reference to its pod, without a periodic sweep. The virtualCluster fails on any request for a pod.
func TestObjectFollowsOwnerPod(t *testing.T) {
	for _, grace := range []time.Duration{3 * time.Second, 30 * time.Second, time.Minute} {
		for _, ownedFor := range []time.Duration{time.Second, 46 * time.Second, 66 * time.Second, 2 * time.Minute} {
			for _, sawDeletion := range []bool{true, false} {
				t.Run(fmt.Sprint(grace, "/", ownedFor, "/", sawDeletion), func(t *testing.T) {
					withOwnedObjects(t, itemsFor("gone"), grace, func(f *virtualCluster) {
						f.sweep()
						f.clock.Step(time.Hour)
						f.deleteNodes("gone")
						if !sawDeletion {
							f.start()
						}
						f.followRequeues(ownedFor+2*grace, func(elapsed time.Duration) {
							f.owned["gone"] = elapsed < ownedFor
							if elapsed < ownedFor+grace {
								f.expectRemaining("gone")
							}
						})
						f.expectRemaining()
					})
				})
			}
		}
	}
}

// TestPollingOfOwnersBacksOff verifies that owners that stay cause few requests, and those of existing Nodes none.
func TestPollingOfOwnersBacksOff(t *testing.T) {
	names := numbered("node-%d", 10)
	withOwnedObjects(t, names, time.Minute, func(f *virtualCluster) {
		expectEqual(f, "delay while the Nodes exist", f.sweep().RequeueAfter, 0)
		for _, name := range names {
			f.deleteNodes(name)
			f.sweepAfter(time.Second)
		}

		clear(f.requests)
		f.followRequeues(time.Hour, func(time.Duration) {})
		if lists := f.requests[listWidgets]; lists > 30 {
			f.Errorf("got %d lists in an hour, want at most 30", lists)
		}
		f.expectNoWrites()
	})
}
