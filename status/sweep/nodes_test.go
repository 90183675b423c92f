package sweep

import (
	"net/http"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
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

// longPrefix is long enough for any name that starts with it to be a possible truncated form of a longer one.
var longPrefix = strings.Repeat("p", 40)

// TestDeletedNodeIsNoPrefixAlias verifies that the item of a deleted Node is removed although the name of another Node
// starts with its name, whoever has observed the deletion. A prefix that was never a Node is kept, and so is a name that
// fills a length limit.
func TestDeletedNodeIsNoPrefixAlias(t *testing.T) {
	deleted, atLimit, live, neverNode := longPrefix+"-1", longPrefix+"-10", longPrefix+"-100", longPrefix
	for name, afterDeletion := range map[string]func(*driver){"watched": func(*driver) {}, "reported": (*driver).changeOwner} {
		t.Run(name, func(t *testing.T) {
			withVirtualNodes(t, []string{deleted, atLimit, live}, func(f *virtualCluster) {
				store := f.useFakeStore(1, atLimit, deleted, live, neverNode)
				store[types.NamespacedName{Name: "w0"}][0].Truncated = true
				f.deleteNodes(deleted, atLimit)
				afterDeletion(&f.driver)
				f.reconciler.store = store

				result := f.sweepAcrossGracePeriod()
				f.expectFindings(result,
					wantKeep(neverNode, verdict.UnknownName),
					wantRemove(deleted, verdict.NodeNotFound),
					wantKeep(atLimit, verdict.UnknownName),
				)
				expectEqual(f, "counts", result.Report.Counts, v1alpha1.Counts{Live: 1, Unverified: 2})
			})
		})
	}
}

// TestMemberProtectsAliases verifies that a running agent keeps the items of its deleted Node under all of its aliases.
func TestMemberProtectsAliases(t *testing.T) {
	// The Node that is deleted last has the same prefix, but no agent.
	node, sibling := longPrefix+"-1.example.net", longPrefix+"-2"
	aliases := itemsFor(longPrefix+"-1", node+".more", "hostname", longPrefix)
	inVirtualTime(t, []string{"live-0", node, sibling}, aliases, func(f *virtualCluster) {
		f.hostnames[node] = "hostname"
		f.start()
		f.agentJoins(node)
		f.deleteNodes(node, sibling)
		f.sweepAcrossGracePeriod()
		f.expectNoWrites()

		f.agentLeaves(node)
		f.sweepUntilIdle()
		f.expectRemaining()
	})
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
	f.expectRequests("GET nodes", 1)
}

// TestAliasesOnlyProtect verifies that an untrusted target loses only the exact name of a deleted Node, because an alias can
// also mean something else. It makes no difference who has observed the deletion.
func TestAliasesOnlyProtect(t *testing.T) {
	node := longPrefix + "-1.example"
	aliases := itemsFor(longPrefix, longPrefix+"-1", node+".net", "default")
	for name, afterDeletion := range map[string]func(*driver){"watched": func(*driver) {}, "reported": (*driver).changeOwner} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, []string{"live-0", node}, append(aliases, node), func(f *virtualCluster) {
				f.target.Trusted = false
				f.hostnames[node] = "default"
				f.start()
				f.deleteNodes(node)
				afterDeletion(&f.driver)
				f.sweepUntilIdle()
				f.expectRemaining(aliases...)
			})
		})
	}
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

// TestNoNodes verifies that nothing is removed while the API server has no Nodes, because it may have been restored from
// an empty backup (kubescape/node-agent#963).
func TestNoNodes(t *testing.T) {
	f := newFixture(t, liveNodes(1), oneStaleEntry)
	f.expireGracePeriod()

	// Without the last Node, even an entry whose grace period has expired is kept.
	f.deleteNodes("live-0")
	result := f.sweepAcrossGracePeriod()
	f.expectFindings(result, wantKeep("gone", verdict.Unconfirmed), wantKeep("live-0", verdict.Unconfirmed))
	expectEqual(t, "counts", result.Report.Counts, v1alpha1.Counts{Unverified: 2})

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
		return !f.tracker.Lookup("flapping").DeletionTime.IsZero()
	})
	f.expectFindings(f.sweep(),
		wantWait("flapping", verdict.GracePeriodActive),
		wantRemove("live-1", verdict.NodeNotFound),
	)
	f.expectRequests("LIST nodes", 2) // at the start, and before the write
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
