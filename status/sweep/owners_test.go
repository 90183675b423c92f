package sweep

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unstale/unstale/test/framework"
)

// withOwnedObjects runs a test in virtual time, with a Node, a pod, and an object that the pod owns, for each name.
func withOwnedObjects(t *testing.T, names []string, test func(*virtualCluster)) {
	framework.UseProductionDeadlines(t)
	synctest.Test(t, func(t *testing.T) {
		f := newVirtualCluster(t, "objects", append(liveNodes(1), names...), names)
		for _, name := range names {
			f.pods[name] = true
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

// TestObjectFollowsOwnerPod verifies that an object is deleted soon after the grace period that starts with the deletion of
// its pod, without a periodic sweep.
func TestObjectFollowsOwnerPod(t *testing.T) {
	for podLifetime, maxDelay := range map[time.Duration]time.Duration{
		20 * time.Second: 10 * time.Second,
		45 * time.Second: 10 * time.Second,
		65 * time.Second: 15 * time.Second,
		4 * time.Minute:  time.Minute,
	} {
		t.Run(fmt.Sprint(podLifetime), func(t *testing.T) {
			withOwnedObjects(t, itemsFor("gone"), func(f *virtualCluster) {
				f.deleteNodes("gone")
				// Other events cause sweeps too. The one that follows finds the pod in the cache.
				f.sweep()
				f.sweepAfter(time.Second)
				f.followRequeues(podLifetime+maxDelay+gracePeriod, func(elapsed time.Duration) {
					f.pods["gone"] = elapsed < podLifetime
					if elapsed < podLifetime+gracePeriod {
						f.expectRemaining("gone")
					}
				})
				f.expectRemaining()
			})
		})
	}
}

// TestPollingOfOwnersBacksOff verifies that pods that stay cause few requests, and those of existing Nodes none.
func TestPollingOfOwnersBacksOff(t *testing.T) {
	names := numbered("node-%d", 10)
	withOwnedObjects(t, names, func(f *virtualCluster) {
		expectEqual(f, "delay while the Nodes exist", f.sweep().RequeueAfter, 0)
		expectEqual(f, "GETs while the Nodes exist", f.requests["GET pods"], 0)
		for _, name := range names {
			f.deleteNodes(name)
			f.sweepAfter(time.Second)
		}

		clear(f.requests)
		f.followRequeues(time.Minute, func(time.Duration) {})
		expectEqual(f, "lists in the first minute", f.requests[listWidgets], 7)

		f.followRequeues(time.Hour, func(time.Duration) {})
		if gets := f.requests["GET pods"] / len(names); gets > 30 {
			f.Errorf("got %d GETs of each pod in an hour, want at most 30", gets)
		}
		f.expectNoWrites()
	})
}
