package sweep

import (
	"fmt"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// resync lists the Nodes, as an agent does periodically.
func (f *driver) resync() {
	f.Helper()
	if _, err := f.tracker.Confirm(f.Context(), f.clock.Now()); err != nil {
		f.Fatal(err) // a panic would end the run without naming the test
	}
}

// TestListStartsAfterGracePeriodsStart verifies that a recent list does not confirm a batch if it started before the last of
// the batch's grace periods did.
func TestListStartsAfterGracePeriodsStart(t *testing.T) {
	inVirtualTime(t, liveNodes(1), itemsFor("a-gone", "z-gone"), func(f *virtualCluster) {
		f.target.GracePeriod = 10 * time.Second
		f.sweep()
		f.clock.Step(time.Second)
		f.resync()

		// A Node that the watch misses writes under its hostname, which no GET finds.
		f.nodes.Insert("new")
		f.hostnames["new"], f.items["host"] = "host", initialValue
		f.sweepAfter(time.Second)
		f.sweepAfter(f.target.GracePeriod)
		f.expectRemaining("host")
	})
}

// TestListIsSharedForAMinute verifies that one list serves all batches for a minute, and no longer.
func TestListIsSharedForAMinute(t *testing.T) {
	inVirtualTime(t, liveNodes(1), itemsFor("a", "b", "c"), func(f *virtualCluster) {
		f.target.MaxRemovals = 1
		f.sweepAcrossGracePeriod()
		f.sweepAfter(time.Minute - time.Nanosecond - BatchInterval)
		f.expectRemaining("c")
		expectEqual(f, "lists, including the first", f.requests["LIST nodes"], 2)

		f.nodes.Insert("c.example.net")
		f.sweepAfter(BatchInterval + time.Nanosecond)
		f.expectRemaining("c")
	})
}

// TestChangeBetweenListAndWrite verifies that a write is skipped, and its item deferred, if the final check of the
// Node becomes invalid at the last moment.
func TestChangeBetweenListAndWrite(t *testing.T) {
	for name, change := range map[string]func(*virtualCluster){
		"Node returns":         func(f *virtualCluster) { f.createNodes("gone") },
		"alias appears":        func(f *virtualCluster) { f.createNodes("gone.example.net") },
		"member joins":         func(f *virtualCluster) { f.agentJoins("gone") },
		"last Node is deleted": func(f *virtualCluster) { f.deleteNodes("live-0") },
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, liveNodes(1), itemsFor("gone"), func(f *virtualCluster) {
				// The undo record is saved between the list and the write.
				f.opts.Undo.Save = func(...status.UndoRecord) error {
					change(f)
					return nil
				}
				f.expectFindings(f.sweepAcrossGracePeriod(), wantWait("gone", verdict.Deferred))
				f.expectNoWrites()
			})
		})
	}
}

// TestWriteDeadline verifies that a write must complete within six seconds of the start of the preceding GET of its Node.
func TestWriteDeadline(t *testing.T) {
	inVirtualTime(t, liveNodes(1), itemsFor("gone"), func(f *virtualCluster) {
		// The GET takes a second. The undo record is saved between that GET and the write.
		var saveTime time.Duration
		f.opts.Undo.Save = func(...status.UndoRecord) error {
			time.Sleep(saveTime)
			return nil
		}
		f.expireGracePeriod()
		var writeTimeouts []string
		f.fault = func(r *http.Request) *apiserver.Fault {
			switch apiserver.Class(r) {
			case "GET nodes":
				return runBefore(func() { time.Sleep(time.Second) })
			case patchWidget, deleteWidget:
				writeTimeouts = append(writeTimeouts, r.URL.Query().Get("timeout"))
				return &apiserver.Fault{Hang: true}
			}
			return nil
		}

		// After six seconds, the write is not sent.
		saveTime = 5 * time.Second
		f.expectFindings(f.sweep(), wantWait("gone", verdict.Deferred))
		f.expectNoWrites()

		// After five seconds, both the client and the API server give the write one more.
		saveTime = 4 * time.Second
		start := time.Now()
		f.expectState(f.sweep(), status.Unavailable)
		expectEqual(f, "time until the write was abandoned", time.Since(start), 6*time.Second)
		expectSliceEqual(f, "server-side timeouts", writeTimeouts, []string{"1s"})

		// The retry repeats the GET, and so finds a Node that the watch has not reported.
		f.fault = apiserver.OnEach(nil)
		saveTime = 0
		f.nodes.Insert("gone")
		f.expectFindings(f.sweepAfter(retryDelay), wantKeep("gone", verdict.Unconfirmed))
		f.expectRemaining("gone")
	})
}

// TestWriteDeadlineOfSharedGet verifies that the six seconds count from the oldest GET, even if another batch has sent it.
func TestWriteDeadlineOfSharedGet(t *testing.T) {
	inVirtualTime(t, liveNodes(1), itemsFor("gone", "other"), func(f *virtualCluster) {
		f.expireGracePeriod()
		start := time.Now()
		must(f.tracker.Confirm(f.Context(), time.Time{}, "gone"))
		f.clock.Step(1900 * time.Millisecond)

		f.fault = func(r *http.Request) *apiserver.Fault { return &apiserver.Fault{Hang: r.Method != http.MethodGet} }
		f.expectState(f.sweep(), status.Unavailable)
		expectEqual(f, "time until the write was abandoned", time.Since(start), 6*time.Second)
		expectEqual(f, "GETs", f.requests["GET nodes"], 2)
	})
}

// TestNotFoundIsSharedForTwoSeconds lets a Node register without a watch event, after another batch has found it absent.
func TestNotFoundIsSharedForTwoSeconds(t *testing.T) {
	inVirtualTime(t, liveNodes(1), itemsFor("back"), func(f *virtualCluster) {
		f.expireGracePeriod()
		must(f.tracker.Confirm(f.Context(), time.Time{}, "back"))
		f.nodes.Insert("back")
		f.sweepAfter(2 * time.Second)
		f.expectNoWrites()
	})
}

// TestSlowListsDelayOnlyOnce verifies that lists that take longer than the write window do not stop the removals.
func TestSlowListsDelayOnlyOnce(t *testing.T) {
	inVirtualTime(t, liveNodes(1), numbered("gone-%d", 120), func(f *virtualCluster) {
		f.sweep()
		f.fault = apiserver.On("LIST nodes", runBefore(func() { time.Sleep(2 * writeWindow) }))
		f.sweepUntilIdle()
		f.expectRemaining()
		expectEqual(f, "lists, including the first", f.requests["LIST nodes"], 2)
	})
}

// TestLateWritesAreReported verifies that batches that repeatedly miss the write window remove nothing, and are reported.
func TestLateWritesAreReported(t *testing.T) {
	inVirtualTime(t, liveNodes(1), itemsFor("gone"), func(f *virtualCluster) {
		f.opts.Undo.Save = func(...status.UndoRecord) error {
			time.Sleep(writeWindow)
			return nil
		}
		result := f.sweep()
		for range maxRetries {
			result = f.sweepAfter(result.RequeueAfter)
		}
		f.expectState(result, status.Unavailable)
		f.expectNoWrites()
	})
}

// TestUnusableListRemovesNothing verifies that a list that fails, is empty or lacks its second page confirms nothing,
// although the cache and a GET agree that the Node is gone.
func TestUnusableListRemovesNothing(t *testing.T) {
	firstPage := metadataList("next", `{"metadata": {"name": "live-0"}}`)
	faults := map[string]apiserver.FaultFunc{
		"empty":          apiserver.On("LIST nodes", metadataList("", "")),
		"repeated token": apiserver.On("LIST nodes", firstPage),
	}
	for name, fault := range map[string]*apiserver.Fault{
		"403":          deniedError,
		"404":          jsonResponse(404, notFoundStatus("nodes", "")),
		"410":          expiredError,
		"500":          serverError,
		"timeout":      {Hang: true},
		"truncated":    {Truncate: true, TruncateAfter: 50},
		"empty object": jsonResponse(200, "{}"),
		"HTML":         {Status: 200, Body: "<html>login</html>"},
	} {
		faults[name] = apiserver.On("LIST nodes", fault)
		faults[name+" on the second page"] = func(r *http.Request) *apiserver.Fault {
			if r.URL.Query().Has("continue") {
				return fault
			}
			return apiserver.On("LIST nodes", firstPage)(r)
		}
	}
	for name, fault := range faults {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, liveNodes(1), itemsFor("gone"), func(f *virtualCluster) {
				f.expireGracePeriod()
				f.fault = fault
				for range 2 { // the second sweep must not take the recent list for a success
					result := f.sweep()
					f.expectFindings(result, wantKeep("gone", verdict.Unconfirmed))
					expectEqual(f, "failed", result.Report.State.Failed(), true)
				}
				f.expectNoWrites()

				f.fault = apiserver.OnEach(nil)
				f.sweepAfter(kube.CheckTimeout)
				f.expectRemaining()
			})
		})
	}
}

// TestFailedListIsShared verifies that the resources that are due do not each repeat a list that has just failed.
func TestFailedListIsShared(t *testing.T) {
	withVirtualNodes(t, liveNodes(1), func(f *virtualCluster) {
		f.useFakeStore(20, "gone")
		f.expireGracePeriod()
		f.fault = apiserver.On("LIST nodes", serverError)
		f.expectState(f.sweep(), status.Unavailable)
		expectEqual(f, "lists, including the first", f.requests["LIST nodes"], 2)
	})
}

// TestListsAreConsistent verifies that no list of Nodes has a resourceVersion, with which it could be arbitrarily old.
func TestListsAreConsistent(t *testing.T) {
	inVirtualTime(t, liveNodes(1), itemsFor("gone"), func(f *virtualCluster) {
		f.fault = apiserver.On("LIST nodes", &apiserver.Fault{Before: func(r *http.Request) {
			expectEqual(f, "resourceVersion", r.URL.Query().Get("resourceVersion"), "")
		}})
		f.sweepUntilIdle()
		expectEqual(f, "lists", f.requests["LIST nodes"], 2)
	})
}

// TestConcurrentCallersShareList verifies that callers who wait for a slow list all get its result, even a failure.
func TestConcurrentCallersShareList(t *testing.T) {
	for name, fault := range map[string]apiserver.Fault{"success": {}, "failure": *serverError} {
		t.Run(name, func(t *testing.T) {
			withVirtualNodes(t, liveNodes(1), func(f *virtualCluster) {
				f.start()
				fault.Before = func(*http.Request) { time.Sleep(4 * time.Second) }
				f.fault = apiserver.On("LIST nodes", &fault)
				since := time.Now().Add(-time.Second)
				var wg sync.WaitGroup
				for range 10 {
					wg.Go(func() {
						_, err := f.tracker.Confirm(f.Context(), since)
						expectEqual(f, "failed", err != nil, fault.Status != 0)
					})
				}
				wg.Wait()
				expectEqual(f, "lists, including the first", f.requests["LIST nodes"], 2)
			})
		})
	}
}

// TestNodeRequestsAreShared verifies that one list and one GET of each name confirm any number of resources.
func TestNodeRequestsAreShared(t *testing.T) {
	withVirtualNodes(t, liveNodes(2), func(f *virtualCluster) {
		f.useFakeStore(5, "gone-0", "gone-1", "live-1")
		f.deleteNodes("live-1")
		removed, elapsed := f.sweepUntilIdle()
		expectEqual(f, "removed", removed, 15)
		expectEqual(f, "elapsed", elapsed, gracePeriod)
		expectEqual(f, "lists, including the first", f.requests["LIST nodes"], 2)
		expectEqual(f, "GETs", f.requests["GET nodes"], 3)
	})
}

// TestBacklogFitsRateLimit removes a large backlog from several resources at once, under the client's real rate limit. Each
// key is an alias, and so takes two GETs.
func TestBacklogFitsRateLimit(t *testing.T) {
	const resources, keys = 4, 300
	withVirtualNodes(t, liveNodes(1), func(f *virtualCluster) {
		f.client = must(kube.NewClient(&rest.Config{Host: "http://api", Transport: f}, "unstale-test"))
		f.target.MaxRemovals = status.MaxRemovalsLimit
		f.start()
		var wg sync.WaitGroup
		for i := range resources {
			names := numbered(fmt.Sprint("gone-", i, "-%d"), keys)
			store, key := fakeStore{}, types.NamespacedName{Name: "w"}
			for _, name := range names {
				f.reportDeletion(v1alpha1.DeletedNode{Name: name + ".example", DeletionTime: metav1.Now()})
				store[key] = append(store[key], &status.Item{ID: name, Node: name, Object: &corev1.ObjectReference{Name: key.Name}, Paths: []string{""}})
			}
			reconciler := must(NewReconciler(f.client, f.tracker, f.target, f.opts))
			reconciler.store = store
			wg.Go(func() {
				for delay := time.Nanosecond; delay > 0; {
					time.Sleep(delay)
					var report status.TargetReport
					report, delay = reconciler.Reconcile(f.Context(), key)
					f.expectState(Result{Report: report}, status.OK)
				}
				expectEqual(f, "remaining", len(store[key]), 0)
			})
		}
		wg.Wait()
		// A batch can end between the two GETs of a name.
		if repeated := f.requests["GET nodes"] - 2*resources*keys; repeated < 0 || repeated > resources {
			f.Errorf("got %d GETs more than two for each key", repeated)
		}
	})
}

// TestGetFindsHiddenNode verifies that a Node that only a GET can find keeps its items, although a filtered watch has
// reported it as deleted.
func TestGetFindsHiddenNode(t *testing.T) {
	for name, tc := range map[string]struct{ item, deleted, hidden string }{
		"name":                {item: "n1", deleted: "n1", hidden: "n1"},
		"Node of an alias":    {item: "n1", deleted: "n1.example", hidden: "n1.example"},
		"Node of a prefix":    {item: longPrefix, deleted: longPrefix + "-1", hidden: longPrefix + "-1"},
		"Node named as alias": {item: "n1", deleted: "n1.example", hidden: "n1"},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, []string{"live-0", tc.deleted}, itemsFor(tc.item), func(f *virtualCluster) {
				f.start()
				f.deleteNodes(tc.deleted)
				f.nodes.Insert(tc.hidden)
				f.hidden.Insert(tc.hidden)
				f.expectState(f.sweepAcrossGracePeriod(), status.Unavailable, tc.hidden)
				f.expectNoWrites()
			})
		})
	}
}

// TestStalledWatchRemovesNoLiveItem verifies that the list before the write protects the item of a Node that the watch
// has not reported, under each of its aliases, and that other items are still removed.
func TestStalledWatchRemovesNoLiveItem(t *testing.T) {
	for name, tc := range map[string]struct{ item, node, hostname string }{
		"name":             {item: "n1", node: "n1"},
		"returned Node":    {item: "live-1", node: "live-1"},
		"short name":       {item: "n1", node: "n1.example.net"},
		"qualified name":   {item: "n1.example.net", node: "n1"},
		"hostname":         {item: "host", node: "n1", hostname: "host"},
		"changed hostname": {item: "host", node: "live-0", hostname: "host"},
		"prefix":           {item: longPrefix, node: longPrefix + "-1"},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, liveNodes(2), itemsFor(tc.item, "gone"), func(f *virtualCluster) {
				f.start()
				f.deleteNodes("live-1")
				f.expireGracePeriod()
				f.nodes.Insert(tc.node)
				f.hostnames[tc.node] = tc.hostname

				f.sweepUntilIdle()
				f.expectRemaining(tc.item)
			})
		})
	}
}

// TestNodeSeenOnlyByList verifies, against a real API server, that a list finds the hostname label of a Node that the
// watch has not reported, and that the earlier grace period does not count once that Node is deleted again.
func TestNodeSeenOnlyByList(t *testing.T) {
	f := newFixture(t, liveNodes(1), statusWithKeys([]string{"host"}))
	f.expireGracePeriod()
	f.stallWatches()
	f.server.CreateNode(t, "late", map[string]string{corev1.LabelHostname: "host"})
	f.expectState(f.sweep(), status.OK)

	f.server.DeleteNode(t, "late")
	f.sweepAfter(gracePeriod - time.Second)
	f.expectNoWrites()
}

// TestLateDeletionEvent lets the watch report a deletion during a list. The Node may have registered again by then.
func TestLateDeletionEvent(t *testing.T) {
	for name, returned := range map[string]bool{"still deleted": false, "registered again": true} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, liveNodes(1), itemsFor("flapping"), func(f *virtualCluster) {
				f.expireGracePeriod()
				f.fault = apiserver.On("LIST nodes", runBefore(func() {
					f.createNodes("flapping")
					f.deleteNodes("flapping")
					if returned {
						f.nodes.Insert("flapping")
					}
				})).Times(1)
				f.sweep()
				f.sweepAfter(gracePeriod - time.Second)
				if returned {
					f.sweepAfter(gracePeriod)
					f.sweepAfter(gracePeriod)
				}
				f.expectNoWrites()
			})
		})
	}
}

// TestContradictionRebuildsCache verifies that the cache is rebuilt, which restarts all grace periods, if the watch does
// not report within seconds what a list has shown. A list that agrees, or is merely ahead of the watch, restarts nothing.
func TestContradictionRebuildsCache(t *testing.T) {
	register := func(f *virtualCluster) { f.nodes.Insert("new") }
	unregister := func(f *virtualCluster) { f.nodes.Delete("live-1") }
	nothing := func(*virtualCluster) {}
	for name, tc := range map[string]struct {
		change, report func(*virtualCluster)
		wantRebuild    bool
	}{
		"agreement":          {change: nothing, report: nothing},
		"missing from cache": {change: register, report: nothing, wantRebuild: true},
		"missing from list":  {change: unregister, report: nothing, wantRebuild: true},
		"changed hostname":   {change: func(f *virtualCluster) { f.hostnames["live-1"] = "host" }, report: nothing, wantRebuild: true},
		"late registration":  {change: register, report: func(f *virtualCluster) { f.createNodes("new") }},
		"late deletion":      {change: unregister, report: func(f *virtualCluster) { f.deleteNodes("live-1") }},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, liveNodes(2), itemsFor("gone"), func(f *virtualCluster) {
				f.sweep()
				f.clock.Step(10 * time.Second)
				tc.change(f)
				f.resync()
				f.clock.Step(4 * time.Second)
				tc.report(f)
				f.clock.Step(16 * time.Second)

				wantWatches, wantDelay := 1, gracePeriod-30*time.Second
				if tc.wantRebuild {
					wantWatches, wantDelay = 2, gracePeriod
				}
				_, elapsed := f.sweepUntilIdle()
				expectEqual(f, "rest of the grace period", elapsed, wantDelay)
				expectEqual(f, "watches", f.requests["WATCH nodes"], wantWatches)
				for _, node := range []string{"live-1", "new"} {
					expectEqual(f, node+" is cached", f.tracker.Lookup(node).Node == node, f.nodes.Has(node))
				}
			})
		})
	}
}

// TestGetRequiresStrictNotFound verifies that only the API server's NotFound for the requested Node confirms its
// absence. After any other response, its item is kept, and the failure is reported once nothing else is left to remove.
func TestGetRequiresStrictNotFound(t *testing.T) {
	notFound := func(httpCode int, kind, name string) *apiserver.Fault {
		return jsonResponse(httpCode, notFoundStatus(kind, name))
	}
	for name, fault := range map[string]*apiserver.Fault{
		"401":                   apiserver.StatusFault(401, metav1.StatusReasonUnauthorized, "unauthorized"),
		"403":                   deniedError,
		"410":                   expiredError,
		"429":                   apiserver.RetryAfterFault(429, metav1.StatusReasonTooManyRequests, "busy", 0),
		"500":                   serverError,
		"503 without Status":    {Status: 503, Body: "upstream connect error"},
		"dropped":               {Drop: true},
		"truncated":             {Truncate: true, TruncateAfter: 20},
		"timeout":               {Hang: true},
		"plain 404":             apiserver.PlainNotFound,
		"HTML 404":              apiserver.HTMLNotFound,
		"empty 404":             {Status: 404},
		"404 for another name":  notFound(404, "nodes", "other"),
		"404 for another kind":  notFound(404, "pods", "gone-a"),
		"404 without details":   apiserver.StatusFault(404, metav1.StatusReasonNotFound, "not found"),
		"500 with NotFound":     notFound(500, "nodes", "gone-a"),
		"200 with NotFound":     notFound(200, "nodes", "gone-a"),
		"200 with another Node": jsonResponse(200, `{"kind":"PartialObjectMetadata","metadata":{"name":"other","uid":"1"}}`),
		"200 with HTML":         {Status: 200, Body: "<html>login</html>"},
		"204":                   {Status: 204},
		"302":                   {Status: 302},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, liveNodes(1), itemsFor("live-0", "gone-a", "gone-b"), func(f *virtualCluster) {
				f.expireGracePeriod()
				f.fault = onURL("GET nodes", "/gone-a", fault)

				result := f.sweep()
				f.expectFindings(result, wantWait("gone-a", verdict.Deferred), wantRemove("gone-b", verdict.NodeNotFound))

				result = f.sweepAfter(result.RequeueAfter)
				f.expectFindings(result, wantKeep("gone-a", verdict.Unconfirmed))
				expectEqual(f, "failed", result.Report.State.Failed(), true)
				f.expectRemaining("gone-a", "live-0")
			})
		})
	}
}

// TestFilteringProxy verifies that neither an agent nor an approved plan removes anything if lists and watches omit live
// Nodes, whether they have always done so or the Nodes seem to have been deleted.
func TestFilteringProxy(t *testing.T) {
	hidden := numbered("hidden-%d", 101)
	hostnames := numbered("host-%d", len(hidden))
	nodes := slices.Concat(hidden, liveNodes(1))
	t.Run("agent", func(t *testing.T) {
		inVirtualTime(t, nodes, hidden, func(f *virtualCluster) {
			f.hidden.Insert(hidden...)
			f.expectState(f.sweepAcrossGracePeriod(), status.Unavailable, "proxy")
			f.expectState(f.sweep(), status.Unavailable, "proxy")
			f.expectNoWrites()
		})
	})
	t.Run("plan", func(t *testing.T) {
		inVirtualTime(t, nodes, hidden, func(f *virtualCluster) {
			f.hidden.Insert(hidden...)
			reports := must(f.newPlan().Execute(f.Context(), ExecuteOptions{}))
			f.expectState(Result{Report: reports[0]}, status.Unavailable, "proxy")
			f.expectNoWrites()
		})
	})
	t.Run("hostnames of known Nodes", func(t *testing.T) {
		inVirtualTime(t, nodes, hostnames, func(f *virtualCluster) {
			for i, node := range hidden {
				f.hostnames[node] = hostnames[i]
			}
			f.start()
			f.hidden.Insert(hidden...)
			f.resync()
			f.clock.Step(time.Minute)
			f.expectState(f.sweepAcrossGracePeriod(), status.Unavailable, "proxy")
			f.expectNoWrites()
		})
	})
}

// TestNodeSeenOnlyByGet verifies that the item of a Node that a GET has found waits for a new grace period, even if the Node
// is deleted at once, and the watch reports neither.
func TestNodeSeenOnlyByGet(t *testing.T) {
	inVirtualTime(t, []string{"live-0", "hidden"}, itemsFor("hidden"), func(f *virtualCluster) {
		f.hidden.Insert("hidden")
		f.expectState(f.sweepAcrossGracePeriod(), status.Unavailable, "proxy")

		f.nodes.Delete("hidden")
		for range gracePeriod / time.Second {
			f.sweepAfter(time.Second)
		}
		f.expectNoWrites()
		f.sweepUntilIdle()
		f.expectRemaining()
	})
}

// TestResetWatchResumes resets the stream of the watch more often than the grace period, as a gateway can.
func TestResetWatchResumes(t *testing.T) {
	const lifetime = 4 * time.Second
	run := func(f *virtualCluster, d time.Duration) {
		for range d / lifetime {
			f.resetWatch()
			f.clock.Step(lifetime)
			f.expectState(f.sweep(), status.OK)
		}
	}
	inVirtualTime(t, liveNodes(2), itemsFor("gone", "live-1"), func(f *virtualCluster) {
		f.sweep()
		f.clock.Step(lifetime)
		run(f, gracePeriod)
		f.expectRemaining("live-1")

		// Such a watch can still be contradicted.
		f.nodes.Delete("live-1")
		f.resync()
		run(f, 2*gracePeriod)
		f.expectRemaining()
	})
}

// TestStandstillIsReported verifies that a grace period that keeps restarting is reported with its cause, and as a failure
// only if that is the watch. A single restart is not reported.
func TestStandstillIsReported(t *testing.T) {
	expire := (*virtualCluster).expireWatch
	rewrite := func(f *virtualCluster) { f.items["gone"]++ }
	flap := func(f *virtualCluster) {
		f.createNodes("gone")
		f.deleteNodes("gone")
	}
	for name, tc := range map[string]struct {
		restarts  []func(*virtualCluster)
		wantState status.State
		wantCause string
	}{
		"watch":                  {[]func(*virtualCluster){expire, expire, expire}, status.Unavailable, "cannot be resumed (too old)"},
		"writer":                 {[]func(*virtualCluster){rewrite, rewrite, rewrite}, status.OK, "rewriting"},
		"Node":                   {[]func(*virtualCluster){flap, flap, flap}, status.OK, "coming back"},
		"writer between relists": {[]func(*virtualCluster){expire, rewrite, rewrite, expire, rewrite}, status.OK, "rewriting"},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, liveNodes(1), itemsFor("gone"), func(f *virtualCluster) {
				result := f.sweep()
				for i, restart := range tc.restarts {
					f.expectState(result, status.OK)
					if i == 1 {
						expectEqual(f, "message after one restart", result.Report.Message, "")
					}
					f.clock.Step(gracePeriod / 2)
					restart(f)
					result = f.sweep()
				}
				f.expectState(result, tc.wantState, "grace period of gone keeps restarting", tc.wantCause)
				f.expectNoWrites()

				f.sweepUntilIdle()
				f.expectRemaining()
			})
		})
	}
}

// TestUnrelatedRestartsAreNoStandstill verifies that two relists are no failure if they are far apart, or if the item is held.
func TestUnrelatedRestartsAreNoStandstill(t *testing.T) {
	for name, tc := range map[string]struct {
		maxStale int
		interval time.Duration
		want     status.State
	}{
		"backlog": {maxStale: unlimitedMaxStale, interval: 5 * gracePeriod, want: status.OK},
		"hold":    {maxStale: 50, interval: gracePeriod, want: status.TooManyStale},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, liveNodes(1), numbered("gone-%d", 10), func(f *virtualCluster) {
				f.target.MaxStale = tc.maxStale
				f.sweep()
				for range 3 {
					f.clock.Step(tc.interval)
					f.expireWatch()
					f.expectState(f.sweep(), tc.want)
				}
			})
		})
	}
}
