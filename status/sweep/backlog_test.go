package sweep

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// withBacklog calls test in virtual time, with one resource that has an entry for each of the stale names.
func withBacklog(t *testing.T, stale []string, test func(*virtualCluster)) {
	withVirtualNodes(t, liveNodes(1), func(f *virtualCluster) {
		for _, name := range stale {
			f.items[name] = initialValue
		}
		test(f)
	})
}

// executeAndCount sweeps with the CLI's defaults, and returns the number of entries that each write removed.
func (c *virtualCluster) executeAndCount() (batches []int) {
	opts := ExecuteOptions{OnRemoved: func(report *status.TargetReport) { batches = append(batches, report.Removed()) }}
	c.expectState(Result{Report: must(c.newPlan().Execute(c.Context(), opts))[0]}, status.OK)
	c.expectRemaining()
	return batches
}

// TestBatchFollowsLatency verifies that a batch has the names of the first second, with 25 GETs at once, but at least 100.
func TestBatchFollowsLatency(t *testing.T) {
	for latency, want := range map[time.Duration][]int{
		0:                      {1000, 100},
		50 * time.Millisecond:  {500, 500, 100},
		600 * time.Millisecond: {100, 100, 100, 100, 100, 100, 100, 100, 100, 100, 100},
	} {
		t.Run(fmt.Sprint(latency), func(t *testing.T) {
			withBacklog(t, numbered("gone-%d", 1100), func(f *virtualCluster) {
				f.fault = onURL("GET nodes", "/gone-", delayBy(latency))
				expectSliceEqual(f, "batches", f.executeAndCount(), want)
				expectEqual(f, "GETs", f.requests["GET nodes"], 1100)
			})
		})
	}
}

// TestObjectsStayInSmallBatches verifies the limit for objects, whose deletions must all fit in the write window.
func TestObjectsStayInSmallBatches(t *testing.T) {
	withBacklog(t, numbered("gone-%d", 150), func(f *virtualCluster) {
		f.target.Paths, f.target.Objects = nil, &status.Objects{NodeName: status.NodeNameSource{Name: true}}
		expectSliceEqual(f, "batches", f.executeAndCount(), []int{100, 50})
	})
}

// TestHiddenNodeInLargeBatch has a Node that only its own GET can find, behind the first hundred names.
func TestHiddenNodeInLargeBatch(t *testing.T) {
	withBacklog(t, append(numbered("gone-%d", 500), "hidden"), func(f *virtualCluster) {
		f.nodes.Insert("hidden")
		f.hidden.Insert("hidden")
		f.expectState(Result{Report: must(f.newPlan().Execute(f.Context(), ExecuteOptions{}))[0]}, status.Unavailable, "proxy")
		f.expectNoWrites()
	})
}

// TestFailedLargeBatchFallsBack verifies that a backlog is removed wherever writes of 100 entries work.
func TestFailedLargeBatchFallsBack(t *testing.T) {
	for name, fault := range map[string]*apiserver.Fault{
		"a gateway's limit": apiserver.StatusFault(http.StatusRequestEntityTooLarge, metav1.StatusReasonRequestEntityTooLarge, "too large"),
		"a slow webhook":    {Hang: true},
	} {
		t.Run(name, func(t *testing.T) {
			withBacklog(t, numbered("gone-%d", 350), func(f *virtualCluster) {
				f.fault = func(r *http.Request) *apiserver.Fault {
					if r.ContentLength > 16<<10 {
						return fault
					}
					return nil
				}
				expectSliceEqual(f, "batches", f.executeAndCount(), []int{100, 100, 100, 50})
				expectEqual(f, "patches", f.requests[patchWidget], 5)
			})
		})
	}
}

// TestLargeBatchEndsAt128KiB has entries of 256 bytes, including their path.
func TestLargeBatchEndsAt128KiB(t *testing.T) {
	withBacklog(t, numbered(strings.Repeat("x", 240)+"%03d", 600), func(f *virtualCluster) {
		expectSliceEqual(f, "batches", f.executeAndCount(), []int{512, 88})
	})
}

// removeBacklog reconciles until nothing is pending, and returns the undo records of each write.
func (f *fixture) removeBacklog() (batches [][]status.UndoRecord) {
	f.target.MaxRemovals = DefaultBatchSize
	f.opts.Undo.Save = func(records ...status.UndoRecord) error {
		batches = append(batches, records)
		return nil
	}
	f.expireGracePeriod()
	for result := f.sweep(); result.RequeueAfter > 0; result = f.sweepAfter(result.RequeueAfter) {
		f.expectState(result, status.OK)
	}
	return batches
}

func TestLargeEntriesGoInBatchesOf100(t *testing.T) {
	entries := numbered("gone-%d: "+strings.Repeat("x", 2000), 150)
	batches := newFixture(t, liveNodes(1), "{nodes: {"+strings.Join(entries, ", ")+"}}").removeBacklog()
	expectSliceEqual(t, "batches", []int{len(batches[0]), len(batches[1])}, []int{100, 50})
}

// TestBacklogKeepsManagers has so many appliers of each entry that one batch could not record them all.
func TestBacklogKeepsManagers(t *testing.T) {
	const stale = 250
	f := newFixture(t, liveNodes(1), "{}")
	applied := must(yaml.YAMLToJSON([]byte("{apiVersion: example.com/v1, kind: Widget, status: " + statusWithKeys(numbered("gone-%d", stale)) + "}")))
	client := f.server.Dynamic().Resource(widgets.GVR()).Namespace(f.target.Namespace)
	for _, manager := range numbered(strings.Repeat("m", 120)+"-%d", document.MaxClaims) {
		must(client.Patch(t.Context(), "default", types.ApplyPatchType, applied, metav1.PatchOptions{FieldManager: manager}, "status"))
	}

	records := slices.Concat(f.removeBacklog()...)
	expectEqual(t, "records", len(records), stale)
	for _, record := range records {
		expectEqual(t, "managers of "+record.Node, len(record.Entries[0].Managers), document.MaxClaims)
	}
}
