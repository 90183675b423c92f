//go:build !race

package agent

import (
	"testing"

	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/test/framework/apiserver"
)

func TestScaleIdleRequests(t *testing.T) {
	// This test is not parallel, because it would starve the others of CPU.
	f := newFixtureOn(t, apiserver.Shared(t), "gracePeriod: 1h\nsweepInterval: 1s")
	f.createReport()
	nodes := f.createNodes(50)
	f.createWidget("shared", nodes...)
	agents := f.startAgents(nodes[0])
	for _, name := range nodes[1:] {
		a := f.newAgent(name)
		f.peers = f.peers[:1]
		a.start(func(o *Options) { o.settleTime, o.reloadInterval = 0, 0 })
		agents = append(agents, a)
	}
	f.waitForMembers(len(nodes))
	f.waitForReportedAgents(nodes...)
	owner := f.waitForOwner("shared")
	f.waitForTarget("shared", func(s *v1alpha1.TargetStatus) bool { return len(s.Owners) == 1 && s.Owners[0].Name == owner.name })
	f.assertIdleRequests()
	f.stopAgents(agents...)
	f.assertReportedAgents()
}
