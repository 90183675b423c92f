package agent

import (
	"testing"
	"time"

	"github.com/unstale/unstale/agent/selfcleanup"
	"github.com/unstale/unstale/test/framework"
)

// TestShutdownTimeouts pins the timeouts that comments and the documentation quote. If StopTimeout grows, the DaemonSet's
// terminationGracePeriodSeconds must stay above it.
func TestShutdownTimeouts(t *testing.T) {
	framework.Equal(t, selfcleanup.ClearTimeout, 44*time.Second)
	framework.Equal(t, StopTimeout, 58*time.Second)
}
