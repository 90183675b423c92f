// Package sleep provides a pause that a context can interrupt, and a way to wake a goroutine.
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

// UntilWoken waits for a signal on c. It returns the context's error if ctx is done first.
func UntilWoken(ctx context.Context, c <-chan struct{}) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-c:
		return nil
	}
}

// Wake signals c, which must have capacity 1, without blocking. If a signal is already pending, the two are coalesced.
func Wake(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
