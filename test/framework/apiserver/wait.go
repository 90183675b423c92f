package apiserver

import (
	"testing"
	"time"
)

const (
	// waitTimeout is generous because CI machines can be slow. Also, an agent that misses a gossip message among 50
	// members only recovers at its next full state exchange, which happens once a minute.
	waitTimeout = 3 * time.Minute
	// The poll interval is a tenth of the elapsed time, within these bounds. This limits the load of many parallel tests.
	minPollInterval, maxPollInterval = 10 * time.Millisecond, 250 * time.Millisecond
)

// Eventually polls check until it returns nil. After three minutes, it fails the test with the last error. description
// completes the phrase "waiting for". Use Eventually instead of sleeping.
func Eventually(t testing.TB, description string, check func() error) {
	t.Helper()
	start := time.Now()
	for {
		err := check()
		elapsed := time.Since(start)
		switch {
		case err == nil:
			return
		case elapsed > waitTimeout:
			t.Fatalf("timed out after %s waiting for %s: %v", waitTimeout, description, err)
		}

		// Poll less often as the wait gets longer.
		interval := max(elapsed/10, minPollInterval)
		time.Sleep(min(interval, maxPollInterval))
	}
}
