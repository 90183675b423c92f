//go:build linux && e2e

package e2e

import (
	"testing"
	"time"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// What lives stays, whoever cannot reach whom; and when all is well again, what is stale goes.

// The API server is down for a minute.
func TestServerDown(t *testing.T) {
	c := scene(t)
	c.kubectl(t, "label", "nodes", "--all", config.RemovableLabel+"=true") // and yet no Node is touched
	say("The API server stops for a minute")
	c.Stop(t)
	pause(t, time.Minute)
	c.Restart(t)
	say("It is back")
	c.heals(t)
	c.kubectl(t, "label", "nodes", "--all", config.RemovableLabel+"-")
}

// pause lets time go by. Nothing can be waited for here: the test is that nothing happens.
func pause(t testing.TB, d time.Duration) {
	t.Helper()
	select {
	case <-time.After(d):
	case <-t.Context().Done():
		t.Fatal(t.Context().Err())
	}
}

// heals waits until agents and nodes are well, and what is stale goes.
func (c *cluster) heals(t testing.TB) {
	t.Helper()
	for _, m := range c.machines {
		m.awaitReady(t)
		if taints := c.taints(t, m.name()); len(taints) > 0 {
			t.Errorf("%s has the taints %v", m.name(), taints)
		}
	}
	c.awaitAgents(t)
	stray := apiserver.Unique("stray")
	c.stray(t, stray)
	c.awaitStrayGone(t, stray)
	c.waitForReadyReport(t)
}

// One node is cut off from the others, and another from the API server; then the first from both.
func TestSplits(t *testing.T) {
	c := scene(t)
	one, other := c.machines[1], c.machines[2]
	one.cutFromOthers(t)
	other.cutFromServer(t)
	pause(t, time.Minute)
	c.awaitSaid(t, "the others miss the agent of "+one.name(), "2 agents")
	other.awaitUnknown(t)
	other.connect(t)
	one.cutFromOthers(t) // from the other again, too
	one.cutFromServer(t)
	pause(t, time.Minute)
	one.awaitUnknown(t)
	one.connect(t)
	c.heals(t)
}
