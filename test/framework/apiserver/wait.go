package apiserver

import (
	"testing"
	"time"

	"github.com/unstale/unstale/test/framework"
)

// The poll interval is a tenth of the elapsed time, within these bounds. This limits the load of many parallel tests.
const minPollInterval, maxPollInterval = 10 * time.Millisecond, 250 * time.Millisecond

// Eventually polls check until it returns nil. After framework.Timeout, it fails the test with the last error.
// description completes the phrase "waiting for". Use Eventually instead of sleeping.
func Eventually(t testing.TB, description string, check func() error) {
	t.Helper()
	start := time.Now()
	for {
		err := check()
		elapsed := time.Since(start)
		switch {
		case err == nil:
			return
		case elapsed > framework.Timeout:
			t.Fatalf("timed out after %s waiting for %s: %v", framework.Timeout, description, err)
		}

		// Poll less often as the wait gets longer.
		interval := max(elapsed/10, minPollInterval)
		time.Sleep(min(interval, maxPollInterval))
	}
}
