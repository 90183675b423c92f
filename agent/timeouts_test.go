package agent

import (
	"testing"
	"time"

	"github.com/unstale/unstale/agent/selfcleanup"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/test/framework"
)

// TestShutdownTimeouts pins the timeouts that comments and the documentation quote. If StopTimeout grows, the DaemonSet's
// terminationGracePeriodSeconds must stay above it.
func TestShutdownTimeouts(t *testing.T) {
	framework.Equal(t, selfcleanup.ClearTimeout, 44*time.Second)
	framework.Equal(t, StopTimeout, 58*time.Second)
}

// TestStepsFitIntoStopTimeout adds up the timeouts in Agent.shutdown, some of which other packages decide. The last step must
// still get its time if all the others time out.
func TestStepsFitIntoStopTimeout(t *testing.T) {
	var total time.Duration
	for _, timeout := range []time.Duration{
		2 * stepTimeout,                          // stop sweeping
		selfcleanup.ClearTimeout + 3*stepTimeout, // publish deleted Nodes, clear own entries, and serve other agents
		stepTimeout,                              // stop reporting
		gossip.LeaveTimeout + stepTimeout,        // leave gossip
		stepTimeout,                              // finish kernel changes
		2 * stepTimeout,                          // close HTTP
		2 * stepTimeout,                          // save the history
	} {
		total += timeout
	}
	if total >= StopTimeout {
		t.Errorf("the steps can take %s, but the process exits after %s", total, StopTimeout)
	}
}
