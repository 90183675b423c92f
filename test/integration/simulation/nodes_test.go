package simulation

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
)

// hasTargetState holds if the SweepReport shows the given state for the widgets.
func (f *fixture) hasTargetState(want status.State) condition {
	return func() error { return compare("state", f.report.Status.Target("widgets").State, want) }
}

// listsDeletedNodes holds if status.deletedNodes has exactly the given names, newest first.
func (f *fixture) listsDeletedNodes(want ...string) condition {
	return func() error {
		var got []string
		for _, node := range f.report.Status.DeletedNodes {
			got = append(got, node.Name)
		}
		return compare("deletedNodes", got, want)
	}
}

// TestDeletedNodesOutliveAgents deletes a Node while the agents only report. Their successors never see that Node, and
// the target is not trusted, so they can recognize its name only from the SweepReport.
func TestDeletedNodesOutliveAgents(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.extraConfig = "enforce: []"
		nodes := f.startCluster(3)
		f.addEntries("not-a-node")
		f.addStaleEntries("deleted")
		f.addStaleEntries("returning")
		f.eventually(15*time.Second, f.listsDeletedNodes("returning", "deleted"))
		f.createNode("returning")
		f.eventually(15*time.Second, f.listsDeletedNodes("deleted"))
		f.kill(nodes...)

		f.extraConfig = ""
		f.start(0, nodes...)
		f.consistently(gracePeriod, f.hasEntries("deleted"))
		f.eventually(time.Minute, f.hasNoEntries("deleted"), f.hasEntries("returning", "not-a-node"))
	})
}

// TestDeletedNodesOutliveReportOwner deletes the Node of the report's owner just as that agent fails. The agent that
// joins the active set never sees the Node, and must not depend on the report's next owner to learn its name.
func TestDeletedNodesOutliveReportOwner(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := f.startCluster(6)
		owner := f.report.Status.Reporter
		successor := gossip.Owner(slices.DeleteFunc(nodes, func(node string) bool { return node == owner }), election.ReportKey)
		f.injectOn("patch sweepreports", fault{err: errForbidden}, owner, successor)
		f.kill(owner)
		f.deleteNode(owner)
		delete(f.endpoints, owner)
		f.eventually(3*gracePeriod, f.listsDeletedNodes(owner), f.hasNoEntries(owner))
	})
}

// TestDeletedNodesOutliveReload switches to Enforce mode without a SweepReport.
func TestDeletedNodesOutliveReload(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.extraConfig = "enforce: []\nreport: {name: \"\"}"
		f.start(time.Hour, "node-0")
		f.advance(time.Minute)
		f.addStaleEntries("deleted")
		f.reconfigure("node-0", "enforce: [widgets]\nreport: {name: \"\"}")
		f.eventually(2*gracePeriod, f.hasNoEntries("deleted"), f.hasEntries("node-0"))
	})
}

// TestMassDeletionHoldsSmallResources deletes most Nodes, while no resource has enough stale entries to exceed maxStale.
// The hold must continue after new Nodes have replaced them and other agents have taken over.
func TestMassDeletionHoldsSmallResources(t *testing.T) {
	skipUnderRace(t)
	runScenario(t, func(f *fixture) {
		agents := f.startCluster(3)
		deleted := numbered("deleted", len(f.widgets))
		for i, name := range sortedKeys(f.widgets) {
			f.createNode(deleted[i])
			f.widgets[name].Status.Nodes[deleted[i]] = 1
		}
		f.advance(time.Second)
		for _, node := range deleted {
			f.deleteNode(node)
		}
		end := time.Now().Add(time.Hour)
		f.eventually(15*time.Second, f.hasTargetState(status.TooManyStale))

		f.addNodes(numbered("replacement", 10)...)
		f.consistently(10*time.Minute, f.hasRequests("patch widgets", 0), f.hasTargetState(status.TooManyStale))
		f.kill(agents...)
		f.start(0, agents...)
		f.consistently(time.Until(end), f.hasRequests("patch widgets", 0))
		f.expect(f.hasTargetState(status.TooManyStale))
		f.eventually(15*time.Second, f.hasNoEntries(deleted...), f.isReady)
	})
}

// TestMassDeletionDuringOutage lets most Nodes vanish while the API server is down, as in an etcd restore.
func TestMassDeletionDuringOutage(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.targetConfig = "trusted: true"
		deleted := numbered("deleted", len(f.widgets))
		for i, name := range sortedKeys(f.widgets) {
			f.createNode(deleted[i])
			f.widgets[name].Status.Nodes[deleted[i]] = 1
		}
		f.startCluster(1)

		f.setDown(true)
		f.advance(3 * time.Minute)
		for _, node := range deleted {
			f.deleteNode(node)
		}
		f.compact()
		f.setDown(false)
		f.consistently(5*time.Minute, f.hasRequests("patch widgets", 0))
		f.expect(f.hasTargetState(status.TooManyStale))
	})
}

// TestReportModeHoldsNothing installs the agents in a cluster in which most entries are stale.
func TestReportModeHoldsNothing(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.extraConfig, f.targetConfig = "enforce: []", "trusted: true"
		stale := numbered("deleted", 9)
		f.addEntries(stale...)
		node := f.startCluster(1)[0]
		f.consistently(2*gracePeriod, f.isReady)
		target := f.report.Status.Target("widgets")
		if target.Stale != int64(len(stale)*len(f.widgets)) || !strings.Contains(target.Message, "maxStale") {
			f.Errorf("got %d stale entries and the message %q, want all of them and a mention of maxStale", target.Stale, target.Message)
		}

		// The time in Report mode does not shorten the hold.
		f.advance(time.Hour)
		f.reconfigure(node, "enforce: [widgets]")
		f.consistently(5*gracePeriod, f.hasEntries(stale...), f.hasTargetState(status.TooManyStale))
	})
}

// TestStalledWatch withholds all Node events without an error. No live Node may lose an entry under any of its names,
// and the next resync must reveal a deletion that the watch has missed.
func TestStalledWatch(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.extraConfig, f.targetConfig = "sweepInterval: 2m", "trusted: true"
		f.addNodes("missed")
		f.startCluster(1)
		stall := func() {
			for _, w := range f.openWatches() {
				w.stalledUntil = time.Now().Add(time.Hour)
			}
		}

		stall()
		f.deleteNode("missed")
		f.eventually(3*time.Minute+gracePeriod, f.hasNoEntries("missed"))

		// The entries become stale first, so that only the list before the write can save them.
		aliases := []string{"i-0abc", "hostname", "short", "long.example.net"}
		stall()
		f.addEntries(aliases...)
		f.eventually(3*time.Minute, func() error { return compare("stale", f.report.Status.Stale > 0, true) })
		for _, name := range []string{"i-0abc", "short.example.net", "long"} {
			f.createNode(name)
		}
		f.nodes["i-0abc"].Labels = map[string]string{corev1.LabelHostname: "hostname"}
		f.consistently(5*time.Minute, f.hasEntries(aliases...))
		f.expect(f.isReady)
	})
}

// TestLargeBacklogDelaysNothingElse gives some resources thousands of stale entries. The entry of another resource must
// be removed on time, and the requests for Nodes must not grow with the number of names.
func TestLargeBacklogDelaysNothingElse(t *testing.T) {
	skipUnderRace(t)
	runScenario(t, func(f *fixture) {
		f.targetConfig = "trusted: true"
		for i := range 5 {
			for _, name := range numbered(fmt.Sprint("pool", i), 2000) {
				f.widgets[fmt.Sprint("widget-", i)].Status.Nodes[name] = 1
			}
		}
		f.widgets["widget-5"].Status.Nodes["deleted"] = 1
		f.start(time.Hour, rankedNodes(1)...)

		f.eventually(gracePeriod+15*time.Second, f.hasNoEntries("deleted"))
		if requests := f.requests["get nodes"] + f.requests["list nodes"]; requests > 30 {
			f.Errorf("got %d requests for Nodes, want at most 30", requests)
		}
	})
}
