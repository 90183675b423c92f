package agent

import (
	"net/http"
	"testing"

	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestCanceledStartForgetsNoNodes deletes a Node while a reload waits for the SweepReport, and then cancels that wait with a second
// reload. The target is not trusted, so the agent removes the Node's key only if it still knows the Node.
func TestCanceledStartForgetsNoNodes(t *testing.T) {
	f := newFixture(t, fastConfig)
	f.target = "names: [shared]"
	f.createReport()
	deleted := f.createNode()
	nodes, agents := f.startCluster(1)
	a := agents[0]
	f.addKeys(deleted)
	f.waitFor("the watch", func() bool {
		tracker := a.agent.tracker()
		return tracker != nil && tracker.Lookup(deleted).Err == nil
	})

	answer := make(chan struct{})
	a.proxy.SetFault(apiserver.On("GET sweepreports.unstale.dev", &apiserver.Fault{Before: func(r *http.Request) {
		select {
		case <-answer:
		case <-r.Context().Done():
		}
	}}))
	reload := func(line string) {
		previous := a.agent.config.Load()
		a.writeConfig(line)
		f.waitFor("the reload", func() bool { return a.agent.config.Load() != previous })
	}
	reload("maxRemovals: 7")
	f.server.DeleteNode(t, deleted)
	reload("maxRemovals: 8")
	close(answer)

	f.waitForKeys(nodes...)
}
