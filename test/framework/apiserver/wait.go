package apiserver

import (
	"testing"
	"time"
)

const (
	// waitLimit is generous because it costs nothing when all is well, and machines that run tests are slow at times.
	// An agent that missed a message among 50 others hears of it when it next exchanges all it knows with one of them:
	// each minute.
	waitLimit = 3 * time.Minute
	// Between two checks lies a tenth of the time so far, within these bounds: what takes long is not asked for all the
	// time, as many tests wait at once.
	minPause, maxPause = 10 * time.Millisecond, 250 * time.Millisecond
)

// Eventually calls check until it returns nil, and fails the test with check's last error if that takes more than
// three minutes. Tests wait with it and never sleep.
func Eventually(t testing.TB, what string, check func() error) {
	t.Helper()
	for begun := time.Now(); ; {
		err := check()
		waited := time.Since(begun)
		switch {
		case err == nil:
			return
		case waited > waitLimit:
			t.Fatalf("wait for %s: not after %s: %v", what, waitLimit, err)
		}
		time.Sleep(min(max(waited/10, minPause), maxPause))
	}
}
