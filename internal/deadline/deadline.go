// Package deadline lets tests against real servers lengthen unstale's timeouts, so that their results do not depend on
// the speed of the machine. It has no effect on the unstale binary.
package deadline

import (
	"sync/atomic"
	"time"
)

var minimum atomic.Int64

// Of returns timeout, unless a test has set a higher minimum. Pass every built-in timeout for I/O through it, but none
// that the user has chosen.
func Of(timeout time.Duration) time.Duration {
	return max(timeout, time.Duration(minimum.Load()))
}

// SetMinimum sets the lowest result of Of for the whole process, and returns the previous value. Only test/framework
// may call it.
func SetMinimum(timeout time.Duration) time.Duration {
	return time.Duration(minimum.Swap(int64(timeout)))
}
