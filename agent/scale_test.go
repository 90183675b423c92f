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
