package sweep

import (
	"fmt"
	"net/http"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestSomeRequestsAreSlow verifies that a backlog is removed although every 50th request takes longer than a GET may.
func TestSomeRequestsAreSlow(t *testing.T) {
	inVirtualTime(t, liveNodes(1), numbered("gone-%d", 600), func(f *virtualCluster) {
		plan := f.newPlan()
		requests := 0
		f.fault = func(*http.Request) *apiserver.Fault {
			if requests++; requests%50 == 0 {
				return delayBy(3 * time.Second)
			}
			return nil
		}
		f.expectState(Result{Report: must(plan.Execute(f.Context(), ExecuteOptions{}))[0]}, status.OK)
		f.expectRemaining()
	})
}

// TestAllRequestsAreSlow verifies that a backlog is removed although the GETs of a full batch outlast the write window.
func TestAllRequestsAreSlow(t *testing.T) {
	for _, latency := range []time.Duration{1100 * time.Millisecond, 1900 * time.Millisecond} {
		t.Run(fmt.Sprint(latency), func(t *testing.T) {
			inVirtualTime(t, liveNodes(1), numbered("gone-%d", 120), func(f *virtualCluster) {
				f.target.MaxRemovals = DefaultBatchSize
				f.expireGracePeriod()
				f.fault = func(*http.Request) *apiserver.Fault { return delayBy(latency) }
				// Objects are deleted one at a time, so a batch removes few of them, and the last deletion can time out.
				for i := 0; i < 130 && len(f.items) > 0; i++ {
					f.sweepAfter(BatchInterval)
				}
				f.expectRemaining()
			})
		})
	}
}

// TestGetsLeaveHalfOfTheWindow verifies that GETs that hang delay the write by three seconds at most, counted from the oldest
// GET, even if another batch has sent it.
func TestGetsLeaveHalfOfTheWindow(t *testing.T) {
	hanging := numbered("hanging-%d", 50)
	inVirtualTime(t, liveNodes(1), append(itemsFor("gone"), hanging...), func(f *virtualCluster) {
		f.target.MaxRemovals = DefaultBatchSize
		f.expireGracePeriod()
		start := time.Now()
		must(f.tracker.Confirm(f.Context(), time.Time{}, "gone"))
		f.fault = onURL("GET nodes", "/hanging", &apiserver.Fault{Hang: true})
		f.sweepAfter(1500 * time.Millisecond)
		expectEqual(f, "time until the write", time.Since(start), writeWindow/2)
		f.expectRemaining(hanging...)
	})
}

// TestAliasRequiresBothGets verifies that the item of an alias stays if either its name or its Node is unconfirmed.
func TestAliasRequiresBothGets(t *testing.T) {
	for _, failing := range []string{"n1", "n1.example"} {
		t.Run(failing, func(t *testing.T) {
			inVirtualTime(t, []string{"live-0", "n1.example"}, itemsFor("gone", "n1"), func(f *virtualCluster) {
				f.start()
				f.deleteNodes("n1.example")
				f.fault = func(r *http.Request) *apiserver.Fault {
					return &apiserver.Fault{Hang: path.Base(r.URL.Path) == failing}
				}
				f.sweepAcrossGracePeriod()
				f.expectRemaining("n1")
			})
		})
	}
}

// TestFoundNodeStopsPartialBatch verifies that a Node that a GET finds stops the batch, even if another GET has failed first.
func TestFoundNodeStopsPartialBatch(t *testing.T) {
	inVirtualTime(t, []string{"live-0", "hidden"}, itemsFor("failing", "gone", "hidden"), func(f *virtualCluster) {
		f.hidden.Insert("hidden")
		f.fault = func(r *http.Request) *apiserver.Fault {
			return map[string]*apiserver.Fault{"failing": serverError, "hidden": delayBy(time.Second)}[path.Base(r.URL.Path)]
		}
		f.expectState(f.sweepAcrossGracePeriod(), status.Unavailable, "proxy")
		f.expectNoWrites()
	})
}

// TestUnconfirmedItemsDoNotStarveOthers lets the GETs of every other name fail, until those names could fill a batch.
func TestUnconfirmedItemsDoNotStarveOthers(t *testing.T) {
	failing := numbered("%d-failing", 5)
	inVirtualTime(t, liveNodes(1), slices.Concat(failing, numbered("%d-gone", 5)), func(f *virtualCluster) {
		f.target.MaxRemovals = 2
		f.fault = func(r *http.Request) *apiserver.Fault {
			return &apiserver.Fault{Drop: strings.HasSuffix(r.URL.Path, "-failing")}
		}
		f.expireGracePeriod()
		for range 5 {
			f.sweepAfter(BatchInterval)
		}
		f.expectRemaining(failing...)
	})
}
