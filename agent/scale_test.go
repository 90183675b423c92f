//go:build !race

package agent

import (
	"testing"

	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestScaleIdleRequests runs 50 agents, and verifies that only the few active ones send API requests while nothing
// changes. It also verifies that all of them can stop at once and leave no key in the SweepReport.
func TestScaleIdleRequests(t *testing.T) {
	// This test is not parallel, because it would starve the others of CPU.
	f := newFixtureOn(t, apiserver.Shared(t), "gracePeriod: 1h\nsweepInterval: 1s")
	f.createReport()
	nodes := f.createNodes(50)
	f.createWidget("shared", nodes...)

	// All other agents join through the first one, and use the production settle time and reload interval.
	agents := f.startAgents(nodes[0])
	for _, name := range nodes[1:] {
		a := f.newAgent(name)
		f.peers = f.peers[:1] // newAgent has added the agent to the peers
		a.start(func(o *Options) {
			o.settleTime = 0 // zero selects the default
			o.reloadInterval = 0
		})
		agents = append(agents, a)
	}
	f.waitForMembers(len(nodes))
	f.waitForReportedAgents(nodes...)
	f.waitForReportedOwner("shared", f.waitForOwner("shared"))

	f.assertIdleRequests()

	f.stopAgents(agents...)
	f.assertReportedAgents()
}

// TestScaleManyResources verifies that every resource is cleaned although the target has over 30,000 entries, which
// exceeds the number of items that an agent keeps in memory.
func TestScaleManyResources(t *testing.T) {
	const nodeCount, agentCount, widgetsPerAgent = 200, 3, 50
	f := newFixtureOn(t, apiserver.Shared(t), "gracePeriod: 1s\nsweepInterval: 1h")
	f.target = "trusted: true" // without names, the target covers all Widgets
	nodes := f.createNodes(nodeCount)
	f.createWidgetsPerOwner(nodes[:agentCount], widgetsPerAgent, append(nodes, "deleted-node")...)

	agents := f.startAgents(nodes[:agentCount]...)
	f.waitForKeys(nodes...)
	for _, a := range agents {
		if a.patchCount() == 0 {
			t.Errorf("%s cleaned no Widget", a.name)
		}
	}
}
