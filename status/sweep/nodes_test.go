package sweep

import (
	"net/http"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/verdict"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestFlappingNode verifies that the item of a Node that is absent at every reconcile, but exists in between, is kept
// until the Node has been absent for a full grace period.
func TestFlappingNode(t *testing.T) {
	inVirtualTime(t, liveNodes(1), itemsFor("live-0", "flapping"), func(f *virtualCluster) {
		// Six cycles of 20 seconds span two grace periods. In each, the Node is absent for 6s and exists for 14s.
		for range 6 {
			f.expectFindings(f.sweepAfter(6*time.Second), wantWait("flapping", verdict.GracePeriodActive))
			f.createNodes("flapping")
			f.clock.Step(14 * time.Second)
			f.deleteNodes("flapping")
		}
		f.expectNoWrites()

		_, elapsed := f.sweepUntilIdle()
		expectEqual(f, "grace period", elapsed, gracePeriod)
		f.expectRemaining("live-0")
	})
}

// TestNodeReturnsDuringGracePeriod verifies that an item is kept if its Node registers just before the removal, either
// under the same name or under a fully qualified form of it.
func TestNodeReturnsDuringGracePeriod(t *testing.T) {
	inVirtualTime(t, liveNodes(1), itemsFor("live-0", "back", "short", "gone"), func(f *virtualCluster) {
		f.expireGracePeriod()
		f.createNodes("back", "short.example.net")
		f.expectFindings(f.sweep(), wantRemove("gone", verdict.NodeNotFound))

		// A new Reconciler, which finds the Nodes in its initial list, keeps the items too.
		f.start()
		f.sweepAcrossGracePeriod()
		f.expectRemaining("back", "live-0", "short")
	})
}

// TestAliases verifies that entries under another name of an existing Node are kept, and that entries whose names are
// only similar are removed.
func TestAliases(t *testing.T) {
	longName := "pool-" + strings.Repeat("a", 50) + "-" + strings.Repeat("b", 20)
	aliases := []string{
		"live-0.example.net", "n1.example.net.more", // more qualified than the Node's name
		"n1", "n1.example", // less qualified
		"host-1",                     // hostname label
		longName[:40], longName[:63], // truncated to at least 40 characters
		"10.0.0.1", "fd00::1", // could be the address of any Node
	}
	similarNames := []string{
		"live", "live-00", "n11", "host-11", // differ in the first DNS label
		"n1.other", "n1.example.org", // in another domain
		longName[:39],                       // too short to count as truncated
		longName[:45] + "x", longName + "b", // not a prefix of the Node's name
		"10-0-0-1", // not an IP address
	}
	f := newFixture(t, liveNodes(1), statusWithKeys(aliases, similarNames))
	f.createNodes("n1.example.net", longName)
	f.server.CreateNode(t, "labeled", map[string]string{corev1.LabelHostname: "host-1"})
	f.sweepUntilIdle()
	f.expectRemaining(aliases...)

	// The aliases become stale together with their Nodes.
	f.deleteNodes("n1.example.net", longName, "labeled")
	f.sweepUntilIdle()
	f.expectRemaining("live-0.example.net", "10.0.0.1", "fd00::1")
}

// TestNodesNamedByIP verifies that entries whose names are IP addresses are removed only if all Nodes are named by IP.
func TestNodesNamedByIP(t *testing.T) {
	// 10.0.0.1 remains a Node, 10.0.0.2 is deleted, and 10.0.0.11 never exists.
	f := newFixture(t, liveNodes(1), statusWithKeys([]string{"10.0.0.1", "10.0.0.2", "10.0.0.11"}))
	f.createNodes("10.0.0.1", "10.0.0.2")
	f.start()

	// Any IP could be the address of live-0. That Node could even be 10.0.0.2, registered under a new name.
	f.deleteNodes("10.0.0.2")
	f.expectFindings(f.sweepAcrossGracePeriod(),
		wantKeep("10.0.0.11", verdict.UnknownName),
		wantKeep("10.0.0.2", verdict.UnknownName),
	)

	// Without live-0, the address of every Node is known from its name.
	f.deleteNodes("live-0")
	f.sweepUntilIdle()
	f.expectRemaining("10.0.0.1")
}

// TestUntrustedTarget verifies that an untrusted target keeps names that were never observed as Nodes. Such names cause
// no requests, and do not count toward the size of a batch.
func TestUntrustedTarget(t *testing.T) {
	// Only live-1 becomes stale. It must fit in a batch of one, although more unknown names sort before it than a
	// report lists. "default" is a valid node name that no Node has had, and "Team_C" is an invalid one.
	kept := append(numbered("a-%d", maxKeptPerKey+1), "default", "Team_C", "live-0")
	f := newFixture(t, liveNodes(2), statusWithKeys(kept, []string{"live-1"}))
	f.target.Trusted = false
	f.target.MaxRemovals = 1
	f.start()

	f.deleteNodes("live-1")
	f.expectState(f.sweepAcrossGracePeriod(), status.OK)
	f.expectRemaining(kept...)
	f.expectRequests("GET nodes", 2) // live-1, at the start of the grace period and before the write
}

// TestMemberProtectsItems verifies that the item of a deleted Node is kept until the node's agent has been absent from
// gossip for a full grace period.
func TestMemberProtectsItems(t *testing.T) {
	inVirtualTime(t, liveNodes(2), itemsFor("live-0", "live-1"), func(f *virtualCluster) {
		// The item is kept for as long as the agent runs. Only the reason changes.
		f.start()
		f.agentJoins("live-1")
		f.deleteNodes("live-1")
		f.expectFindings(f.sweep(), wantKeep("live-1", verdict.AgentRunning))
		f.expectFindings(f.sweepAfter(48*time.Hour), wantKeep("live-1", verdict.AgentWithoutNode))

		// The agent leaves, but returns briefly between two sweeps, which restarts the grace period.
		f.agentLeaves("live-1")
		f.expireGracePeriod()
		f.agentJoins("live-1")
		f.agentLeaves("live-1")
		f.expectFindings(f.sweep(), wantWait("live-1", verdict.GracePeriodActive))

		f.sweepAfter(gracePeriod)
		f.expectRemaining("live-0")
	})
}

func (f *driver) agentJoins(node string)  { f.tracker.SetMember(node, true) }
func (f *driver) agentLeaves(node string) { f.tracker.SetMember(node, false) }

// TestMemberDoesNotMakeNameKnown verifies that an untrusted target keeps the item of a name that only a gossip member
// has had. The test never creates a Node named "default".
func TestMemberDoesNotMakeNameKnown(t *testing.T) {
	inVirtualTime(t, liveNodes(1), itemsFor("live-0", "default"), func(f *virtualCluster) {
		f.target.Trusted = false
		f.start()
		f.agentJoins("default")
		f.sweep()
		f.agentLeaves("default")

		f.expectFindings(f.sweepAcrossGracePeriod(), wantKeep("default", verdict.UnknownName))
		f.expectNoWrites()
	})
}

// TestLiveReadRequiresStrictNotFound verifies that only the API server's NotFound for the requested Node confirms its
// absence. After any other response, the entry is kept and the failure is reported, but other entries are still removed.
func TestLiveReadRequiresStrictNotFound(t *testing.T) {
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
					wantRemove("gone-b", verdict.NodeNotFound),
				)
				expectEqual(f, "failed", result.Report.State.Failed(), true)
				f.expectRemaining("gone-a", "live-0")
			})
		})
	}
}

// TestGracePeriodStartsWithLiveRead verifies that time does not count toward the grace period until a GET has confirmed
// that the Node is absent.
func TestGracePeriodStartsWithLiveRead(t *testing.T) {
	f := newFixture(t, liveNodes(1), oneStaleEntry)
	f.proxy.SetFault(apiserver.On("GET nodes", serverError).Times(1))
	f.expectFindings(f.sweep(), wantKeep("gone", verdict.Unconfirmed))

	// An hour later, the GET succeeds, and the whole grace period still lies ahead.
	expectEqual(t, "RequeueAfter", f.sweepAfter(time.Hour).RequeueAfter, gracePeriod)
	f.expectNoWrites()
}

// TestLiveReadCatchesLaggingWatch verifies that the GET before the write protects the entry of a Node whose return the
// watch has not reported, whether the entry uses the Node's name or its hostname label.
func TestLiveReadCatchesLaggingWatch(t *testing.T) {
	for _, key := range []string{"back", "back-hostname"} {
		t.Run(key, func(t *testing.T) {
			f := newFixture(t, liveNodes(1), statusWithKeys([]string{key}))
			f.server.CreateNode(t, "back", map[string]string{corev1.LabelHostname: "back-hostname"})
			f.start()
			f.deleteNodes("back")
			f.expireGracePeriod()

			// The GET finds the Node although the cache lacks it, so the reason is Unconfirmed and not NodeExists.
			f.stallWatches()
			f.server.CreateNodes(t, "back")
			f.expectFindings(f.sweep(), wantKeep(key, verdict.Unconfirmed))

			// Because the GET found the Node, the grace period starts over when the Node is deleted again.
			f.server.DeleteNode(t, "back")
			expectEqual(t, "RequeueAfter", f.sweep().RequeueAfter, gracePeriod)
			f.expectNoWrites()
		})
	}
}

// TestChangeBetweenLiveReadAndWrite verifies that a write is skipped, and its item deferred, if the final check of the
// Node becomes invalid at the last moment.
func TestChangeBetweenLiveReadAndWrite(t *testing.T) {
	for name, change := range map[string]func(*virtualCluster){
		"Node returns":         func(f *virtualCluster) { f.createNodes("gone") },
		"alias appears":        func(f *virtualCluster) { f.createNodes("gone.example.net") },
		"member joins":         func(f *virtualCluster) { f.agentJoins("gone") },
		"last Node is deleted": func(f *virtualCluster) { f.deleteNodes("live-0") },
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, liveNodes(1), itemsFor("gone"), func(f *virtualCluster) {
				// The undo record is saved between the live read and the write.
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

// TestWriteDeadline verifies that a write must complete within six seconds of the start of the preceding GET of the Node.
func TestWriteDeadline(t *testing.T) {
	// The constants must leave time for the write in the worst case: a reused result is as old as allowed, and the GET of
	// another Node starts at the end of the budget and times out.
	slowestConfirmation := maxFinalConfirmationAge + confirmBudget + kube.CheckTimeout
	if slowestConfirmation+minWriteTime > writeWindow {
		t.Error("one slow live read leaves no time for the write")
	}

	inVirtualTime(t, liveNodes(1), itemsFor("gone"), func(f *virtualCluster) {
		// The GET of the Node takes a second. The undo record is saved between that GET and the write.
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
		f.expectFindings(f.sweep(), wantWait("gone", verdict.BatchFull))
		f.expectNoWrites()

		// After five seconds, both the client and the API server give the write one more.
		saveTime = 4 * time.Second
		start := time.Now()
		f.expectState(f.sweep(), status.Unavailable)
		expectEqual(f, "time until the write was abandoned", time.Since(start), 6*time.Second)
		expectSliceEqual(f, "server-side timeouts", writeTimeouts, []string{"1s"})

		// The retry repeats the GET, and so finds a Node that the watch has not reported.
		f.fault = apiserver.OnEach(nil)
		f.nodes.Insert("gone")
		f.expectFindings(f.sweepAfter(retryDelay), wantKeep("gone", verdict.Unconfirmed))
		f.expectRemaining("gone")
	})
}

// TestNoNodes verifies that nothing is removed while the API server has no Nodes, because it may have been restored from
// an empty backup (kubescape/node-agent#963).
func TestNoNodes(t *testing.T) {
	f := newFixture(t, liveNodes(1), oneStaleEntry)
	f.expireGracePeriod()

	// Without the last Node, even an entry whose grace period has expired is kept.
	f.deleteNodes("live-0")
	f.expectFindings(f.sweepAcrossGracePeriod(),
		wantKeep("gone", verdict.Unconfirmed),
		wantKeep("live-0", verdict.Unconfirmed),
	)

	// When a Node appears, the grace period starts over.
	f.createNodes("live-0")
	f.expectFindings(f.sweep(), wantWait("gone", verdict.GracePeriodActive))

	// A Reconciler that starts without any Nodes removes nothing either.
	f.deleteNodes("live-0")
	f.start()
	f.expectState(f.sweepAcrossGracePeriod(), status.Unavailable, "lists no Node at all")
	f.expectNoWrites()
}

// TestIncompleteNodeList verifies that a Node on the second page of a list is not taken for deleted if that page cannot
// be read. The sweep must fail instead.
func TestIncompleteNodeList(t *testing.T) {
	for name, secondPage := range map[string]*apiserver.Fault{
		"complete":     nil,
		"expired":      expiredError,
		"500":          serverError,
		"truncated":    {Truncate: true, TruncateAfter: 50},
		"empty object": jsonResponse(200, "{}"),
		"HTML":         apiserver.HTMLNotFound,
		// Every later page has the same continue token, so the list would never end.
		"repeated token": metadataList("again", ""),
	} {
		t.Run(name, func(t *testing.T) {
			// The entry is an alias of live-1, which is on the second page.
			f := newFixture(t, liveNodes(2), `{nodes: {live-1.example.net: 1}}`)
			f.proxy.SetFault(paginate("LIST nodes", secondPage))

			result := f.sweepAcrossGracePeriod()
			wantFailure := secondPage != nil
			expectEqual(t, "failed", result.Report.State.Failed(), wantFailure)
			f.expectNoWrites()
		})
	}
}

// paginate forces lists of the given request class onto several pages, by limiting the first page to one item. It
// injects the fault into the later pages. A nil fault serves those pages normally.
func paginate(class string, fault *apiserver.Fault) apiserver.FaultFunc {
	return func(r *http.Request) *apiserver.Fault {
		if apiserver.Class(r) != class {
			return nil
		}
		query := r.URL.Query()
		if query.Has("continue") {
			return fault
		}
		if query.Has("limit") {
			query.Set("limit", "1")
			r.URL.RawQuery = query.Encode()
		}
		return nil
	}
}

// breakWatch ends the Node watch and fails new ones with fault, until repairWatch is called.
func (f *fixture) breakWatch(fault *apiserver.Fault) {
	f.proxy.SetFault(apiserver.On("WATCH nodes", fault))
	f.proxy.CutConnections()
	f.waitFor("the watch to fail", func() bool { return f.tracker.WatchErr() != nil })
}

func (f *fixture) repairWatch() {
	f.proxy.SetFault(nil)
	f.waitFor("the watch to recover", func() bool { return f.tracker.WatchErr() == nil })
}

// TestResumedWatchKeepsGracePeriod verifies that a watch that resumes without a relist preserves grace periods, except
// for Nodes that existed while it was down.
func TestResumedWatchKeepsGracePeriod(t *testing.T) {
	f := newFixture(t, liveNodes(2), `{nodes: {live-0: 1, live-1: 1, flapping: 1}}`)
	f.start()
	// This also sends the watch an event. Without one, the Reflector would relist after such a short watch.
	f.deleteNodes("live-1")
	f.expireGracePeriod()

	// Nothing is removed while the watch is down.
	f.breakWatch(apiserver.StatusFault(429, metav1.StatusReasonTooManyRequests, "busy"))
	result := f.sweep()
	f.expectState(result, status.Unavailable, "watch nodes")
	f.expectFindings(result, wantKeep("flapping", verdict.Unconfirmed), wantKeep("live-1", verdict.Unconfirmed))
	f.expectNoWrites()

	// The resumed watch delivers the events that it missed, which restart the grace period of only that Node.
	f.server.CreateNodes(t, "flapping")
	f.server.DeleteNode(t, "flapping")
	f.repairWatch()
	f.waitFor("the missed events", func() bool {
		observation := f.reconciler.tracker.Lookup("flapping")
		return !observation.LastSeen.IsZero()
	})
	f.expectFindings(f.sweep(),
		wantWait("flapping", verdict.GracePeriodActive),
		wantRemove("live-1", verdict.NodeNotFound),
	)
	f.expectRequests("LIST nodes", 1)
}

// TestRelistRestartsGracePeriodButNotHold verifies that a relist of the Nodes, after which events may have been missed,
// restarts grace periods but not the one-hour delay for exceeding maxStale.
func TestRelistRestartsGracePeriodButNotHold(t *testing.T) {
	// The default Widget has one stale entry. A second Widget has five, and exceeds maxStale.
	f := newFixture(t, liveNodes(1), oneStaleEntry)
	f.applyWidget("held", statusWithKeys(numbered("held-%d", 5)))
	f.target.MaxStale = 50
	f.sweep()
	f.createNodes("live-1") // without an event, the Reflector would back off twice

	// The watch fails for half an hour with 410 Gone, which forces a relist.
	f.breakWatch(expiredError)
	f.expectState(f.sweepAfter(30*time.Minute), status.Unavailable)
	f.repairWatch()

	// The entry of the default Widget waits for a new grace period, and the other five only for the rest of their hour.
	expectEqual(t, "RequeueAfter", f.sweep().RequeueAfter, gracePeriod)
	f.expectNoWrites()
	removed, elapsed := f.sweepUntilIdle()
	expectEqual(t, "removed", removed, 6)
	expectEqual(t, "rest of the hold", elapsed, 30*time.Minute)
}

// TestLiveReadChecksShortNamesOfUnknownNode verifies that an item with a fully qualified name is kept if a Node registers
// under the short form of that name, even before the watch reports it.
func TestLiveReadChecksShortNamesOfUnknownNode(t *testing.T) {
	inVirtualTime(t, liveNodes(1), itemsFor("late.example.net", "live-0"), func(f *virtualCluster) {
		f.expireGracePeriod()
		f.nodes.Insert("late")
		f.sweep()
		f.expectNoWrites()
	})
}
