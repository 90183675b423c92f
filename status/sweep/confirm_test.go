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

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/verdict"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// resync lists the Nodes, as an agent does periodically, and returns the start of that list.
func (f *driver) resync() time.Time { return must(f.tracker.Confirm(f.Context(), time.Time{})) }

// TestListStartsAfterGracePeriods verifies that a recent list does not confirm a batch if it started before the last of
// the batch's grace periods ended.
func TestListStartsAfterGracePeriods(t *testing.T) {
	const tick = 100 * time.Millisecond
	inVirtualTime(t, liveNodes(2), itemsFor("a-gone", "live-1", "z-gone"), func(f *virtualCluster) {
		f.sweep()
		f.clock.Step(2 * tick)
		f.deleteNodes("live-1")
		f.sweep()

		f.clock.Step(gracePeriod - tick)
		f.resync()
		f.nodes.Insert("live-1")
		f.sweepAfter(tick)
		f.expectRemaining("live-1")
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
				// BatchFull is the reason for any item that is deferred to a later batch, whether or not the batch was full.
				f.expectFindings(f.sweepAcrossGracePeriod(), wantWait("gone", verdict.BatchFull))
				f.expectNoWrites()
			})
		})
	}
}

// TestWriteDeadline verifies that a write must complete within six seconds of the start of the preceding list of Nodes.
func TestWriteDeadline(t *testing.T) {
	inVirtualTime(t, liveNodes(1), itemsFor("gone"), func(f *virtualCluster) {
		// The list takes a second. The undo record is saved between that list and the write.
		var saveTime time.Duration
		f.opts.Undo.Save = func(...status.UndoRecord) error {
			time.Sleep(saveTime)
			return nil
		}
		f.expireGracePeriod()
		var writeTimeouts []string
		f.fault = func(r *http.Request) *apiserver.Fault {
			switch apiserver.Class(r) {
			case "LIST nodes":
				return runBefore(func() { time.Sleep(time.Second) })
			case patchWidget, deleteWidget:
				writeTimeouts = append(writeTimeouts, r.URL.Query().Get("timeout"))
				return &apiserver.Fault{Hang: true}
			}
			return nil
		}

		// After six seconds, the write is not sent.
		saveTime = 5 * time.Second
		f.expectFindings(f.sweep(), wantWait("gone", verdict.BatchFull))
		f.expectNoWrites()

		// After five seconds, both the client and the API server give the write one more.
		saveTime = 4 * time.Second
		start := time.Now()
		f.expectState(f.sweep(), status.Unavailable)
		expectEqual(f, "time until the write was abandoned", time.Since(start), 6*time.Second)
		expectSliceEqual(f, "server-side timeouts", writeTimeouts, []string{"1s"})

		// The retry repeats the list, and so finds a Node that the watch has not reported.
		f.fault = apiserver.OnEach(nil)
		saveTime = 0
		f.nodes.Insert("gone.example.net")
		f.expectFindings(f.sweepAfter(retryDelay), wantWait("gone", verdict.BatchFull))
		f.expectRemaining("gone")
	})
}

// TestWriteDeadlineOfSharedList verifies that the age of a list that another caller has started counts toward the six
// seconds, whether that list is complete or still in progress.
func TestWriteDeadlineOfSharedList(t *testing.T) {
	for _, listDuration := range []time.Duration{0, 4 * time.Second} {
		t.Run(listDuration.String(), func(t *testing.T) {
			inVirtualTime(t, liveNodes(1), itemsFor("gone"), func(f *virtualCluster) {
				f.expireGracePeriod()
				f.fault = apiserver.On("LIST nodes", runBefore(func() { time.Sleep(listDuration) }))
				start := time.Now()
				go f.resync()
				f.clock.Step(900 * time.Millisecond)

				f.mu.Lock()
				f.fault = func(r *http.Request) *apiserver.Fault { return &apiserver.Fault{Hang: r.Method != http.MethodGet} }
				f.mu.Unlock()
				f.expectState(f.sweep(), status.Unavailable)
				expectEqual(f, "time until the write was abandoned", time.Since(start), 6*time.Second)
				expectEqual(f, "lists, including the first", f.requests["LIST nodes"], 2)
			})
		})
	}
}

// TestSlowListsAreReported verifies that lists that leave no time for a write remove nothing, and that this is reported.
func TestSlowListsAreReported(t *testing.T) {
	inVirtualTime(t, liveNodes(1), itemsFor("gone"), func(f *virtualCluster) {
		result := f.sweep()
		f.fault = apiserver.On("LIST nodes", runBefore(func() { time.Sleep(writeWindow) }))
		for range maxRetries {
			result = f.sweepAfter(result.RequeueAfter)
		}
		f.expectState(result, status.Unavailable)
		f.expectNoWrites()
	})
}

// TestUnusableListRemovesNothing verifies that a list that fails, is empty or lacks its second page confirms nothing,
// although the cache and the spot check agree that the Node is gone.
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
				f.sweep()
				f.expectRemaining()
			})
		})
	}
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
				now := time.Now()
				var wg sync.WaitGroup
				for range 10 {
					wg.Go(func() {
						start, err := f.tracker.Confirm(f.Context(), now)
						expectEqual(f, "delay of the list", start.Sub(now), 0)
						expectEqual(f, "failed", err != nil, fault.Status != 0)
					})
				}
				wg.Wait()
				expectEqual(f, "lists, including the first", f.requests["LIST nodes"], 2)
			})
		})
	}
}

// TestListsAreSpacedOut verifies that a list is shared for an interval that grows with the cluster, that the next one
// starts no earlier, and that an older one is never reused.
func TestListsAreSpacedOut(t *testing.T) {
	for nodes, interval := range map[int]time.Duration{1: time.Second, 3100: 3 * time.Second} {
		t.Run(fmt.Sprint(nodes), func(t *testing.T) {
			withVirtualNodes(t, liveNodes(nodes), func(f *virtualCluster) {
				f.start()
				first := f.resync()
				f.clock.Step(interval / 2)
				expectEqual(f, "start of a shared list", f.resync().Sub(first), 0)
				second := must(f.tracker.Confirm(f.Context(), time.Now()))
				expectEqual(f, "start of a required list", second.Sub(first), interval)
				f.clock.Step(interval)
				expectEqual(f, "start of a later list", f.resync().Sub(second), interval)
			})
		})
	}
}

// TestNodeRequestsAreBounded verifies that one list, 20 GETs and one more for each further batch confirm any number of
// names, whether or not the watch has reported their deletion.
func TestNodeRequestsAreBounded(t *testing.T) {
	const resources = 5
	for name, tc := range map[string]struct{ watched, unobserved, wantGets int }{
		"few names":  {unobserved: 3, wantGets: 3},
		"many names": {unobserved: 1000, wantGets: 20 + resources - 1},
		"watched":    {watched: 3, wantGets: 3},
	} {
		t.Run(name, func(t *testing.T) {
			watched := numbered("watched-%d", tc.watched)
			withVirtualNodes(t, append(watched, "live-0"), func(f *virtualCluster) {
				f.target.MaxRemovals = status.MaxRemovalsLimit
				f.useFakeStore(resources, append(numbered("gone-%d", tc.unobserved), watched...)...)
				f.deleteNodes(watched...)

				removed, elapsed := f.sweepUntilIdle()
				expectEqual(f, "removed", removed, resources*(tc.watched+tc.unobserved))
				expectEqual(f, "elapsed", elapsed, gracePeriod)
				expectEqual(f, "lists, including the first", f.requests["LIST nodes"], 2)
				expectEqual(f, "GETs", f.requests["GET nodes"], tc.wantGets)
			})
		})
	}
}

// TestSpotCheckCoversEachBatch lets one batch use up the sample of a list. A later batch of hidden Nodes must still fail,
// even though a filtered watch has reported them as deleted.
func TestSpotCheckCoversEachBatch(t *testing.T) {
	inVirtualTime(t, []string{"live-0", "hidden"}, itemsFor("hidden"), func(f *virtualCluster) {
		f.start()
		f.deleteNodes("hidden")
		f.nodes.Insert("hidden")
		f.hidden.Insert("hidden")
		f.expireGracePeriod()
		must(f.tracker.Confirm(f.Context(), time.Now(), numbered("gone-%d", 20)...))

		f.expectState(f.sweep(), status.Unavailable)
		f.expectNoWrites()
	})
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

// TestSpotCheckRequiresStrictNotFound verifies that only the API server's NotFound for the requested Node confirms its
// absence. After any other response, the whole batch is kept and the failure is reported.
func TestSpotCheckRequiresStrictNotFound(t *testing.T) {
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
				f.expectFindings(result,
					wantKeep("gone-a", verdict.Unconfirmed),
					wantKeep("gone-b", verdict.Unconfirmed),
				)
				expectEqual(f, "failed", result.Report.State.Failed(), true)
				f.expectNoWrites()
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

// TestHiddenNodeStaysInSample verifies that once a GET has exposed a filtered list, no batch is removed, whichever names it
// has, until that Node has been gone for a grace period.
func TestHiddenNodeStaysInSample(t *testing.T) {
	inVirtualTime(t, []string{"live-0", "hidden"}, itemsFor("gone", "hidden"), func(f *virtualCluster) {
		f.hidden.Insert("hidden")
		f.expectState(f.sweepAcrossGracePeriod(), status.Unavailable, "proxy")

		delete(f.items, "hidden")
		f.expectState(f.sweepAfter(time.Minute), status.Unavailable, "proxy")
		f.fault = onURL("GET nodes", "/hidden", serverError).Times(1)
		f.expectState(f.sweepAfter(time.Minute), status.Unavailable)
		f.expectState(f.sweepAfter(time.Minute), status.Unavailable, "proxy")

		f.nodes.Delete("hidden")
		f.sweepAfter(time.Minute)
		f.sweep()
		f.sweepAfter(gracePeriod - time.Nanosecond)
		f.expectNoWrites()
		f.sweepAfter(time.Nanosecond)
		f.expectRemaining()
	})
}
