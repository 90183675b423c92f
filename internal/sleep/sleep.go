// Package sleep provides a pause that a context can interrupt.
package sleep

import (
	"context"
	"time"
)

// For waits for d. It returns the context's error if ctx is done first.
func For(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(d):
		return nil
	}
}
