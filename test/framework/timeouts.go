package framework

import (
	"testing"
	"time"

	"github.com/unstale/unstale/internal/deadline"
)

// The limits on real time in tests. A passing test never reaches them.
const (
	// minDeadline is the least time that ExtendDeadlines gives unstale for a request or a shutdown step.
	minDeadline = time.Minute
	// Timeout is how long a test waits for something that must happen.
	Timeout = 3 * minDeadline
)

// ExtendDeadlines raises unstale's built-in timeouts to at least a minute, in this process. Call it from the TestMain of
// a package that talks to real servers. apiserver.Run does so.
func ExtendDeadlines() { deadline.SetMinimum(minDeadline) }

// UseProductionDeadlines reverts ExtendDeadlines until the test ends. It is for tests of a timeout, which must run in
// virtual time, and not in parallel with other tests.
func UseProductionDeadlines(t testing.TB) {
	previous := deadline.SetMinimum(0)
	t.Cleanup(func() { deadline.SetMinimum(previous) })
}
