package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"k8s.io/client-go/util/workqueue"
)

const (
	// readyTimeout is long enough for the cold start of 1,000 agents.
	readyTimeout = 10 * time.Minute
	// statusPollInterval is how often the state of agents is checked while no latency is being measured.
	statusPollInterval = 500 * time.Millisecond
)

var errTimeout = errors.New("timed out")

// pollUntil calls check immediately and then at every interval, until it returns true or an error. After timeout, it
// returns an error that wraps errTimeout and names the condition.
func pollUntil(ctx context.Context, condition string, timeout, interval time.Duration, check func() (done bool, err error)) error {
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	for {
		done, err := check()
		if done || err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-timer.C:
			return fmt.Errorf("wait until %s: %w after %s", condition, errTimeout, timeout)
		case <-ticker.C:
		}
	}
}

// sleep waits for d, or until ctx is done.
func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(d):
		return nil
	}
}

// parallelize calls fn for each index below n, with the given number of workers. The first error cancels the context of
// the other calls and is returned.
func parallelize(ctx context.Context, workers, n int, fn func(ctx context.Context, i int) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	workqueue.ParallelizeUntil(ctx, workers, n, func(i int) {
		if err := fn(ctx, i); err != nil {
			cancel(err)
		}
	})
	return context.Cause(ctx)
}
