package agent

import (
	"context"
	"fmt"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/agent/selfcleanup"
	"github.com/unstale/unstale/gossip"
)

const (
	// StopTimeout exceeds the sum of all shutdown steps, and is below the DaemonSet's terminationGracePeriodSeconds.
	StopTimeout = 56 * time.Second
	// defaultClearTimeout limits the wait for this node's entries to be cleared. It allows 32 seconds for the
	// owner of a clearOnStop target, and 12 seconds for its successor.
	defaultClearTimeout = 11 * selfcleanup.DefaultOwnerTimeout
	// serveMargin is how long after the clear timeout the agent may keep serving others that are shutting down.
	serveMargin = 3 * time.Second
)

// EntriesLeftError indicates that the agent shut down without clearing all of its node's entries.
type EntriesLeftError struct{ cause error }

func (e *EntriesLeftError) Error() string {
	return "this node's entries were not all cleared, and will be removed after its Node is deleted: " + e.cause.Error()
}

func (e *EntriesLeftError) Unwrap() error { return e.cause }

// stage is a group of goroutines that are stopped together.
type stage struct {
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

func newStage(parent context.Context) *stage {
	ctx, cancel := context.WithCancel(parent)
	return &stage{ctx: ctx, cancel: cancel}
}

func (s *stage) start(run func(context.Context)) { s.wg.Go(func() { run(s.ctx) }) }

// stop cancels the goroutines, and waits until they have returned or ctx is done.
func (s *stage) stop(ctx context.Context) error {
	s.cancel()
	return runUntilDone(ctx, func() error {
		s.wg.Wait()
		return nil
	})
}

// runUntilDone returns the result of fn, or abandons it when ctx is done.
func runUntilDone(ctx context.Context, fn func() error) error {
	result := make(chan error, 1)
	go func() { result <- fn() }()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// stages groups the agent's components in shutdown order.
type stages struct {
	work      *stage // the election, the controller, node recovery and kernel scrubbing
	reporting *stage // shutdown cleanup and the SweepReport
	base      *stage // gossip, Events and HTTP
	failed    chan error
}

func newStages() *stages {
	ctx := context.Background()
	return &stages{work: newStage(ctx), reporting: newStage(ctx), base: newStage(ctx), failed: make(chan error, 1)}
}

// fatal wraps a component whose failure shuts the agent down.
func (s *stages) fatal(name string, run func(context.Context) error) func(context.Context) {
	return func(ctx context.Context) {
		if err := run(ctx); err != nil && ctx.Err() == nil {
			select {
			case s.failed <- fmt.Errorf("%s: %w", name, err):
			default: // another failure is already pending
			}
		}
	}
}

// shutdown runs every step, even if an earlier one fails. It returns an *EntriesLeftError or nil.
func (a *Agent) shutdown(stages *stages) error {
	a.setPhase(phaseStopping)
	a.log.Info("shutting down; a second signal exits immediately", zap.Duration("timeout", StopTimeout))
	a.runStep("stop sweeping", 2*time.Second, stages.work.stop)

	// An agent that never started must clear nothing. The entries may belong to another agent on the same node.
	var result error
	if cfg := a.config.Load(); cfg.generation > 0 {
		serveDeadline := time.Now().Add(a.opts.clearTimeout + serveMargin)
		a.runStep("clear own entries", a.opts.clearTimeout, func(ctx context.Context) error {
			err := a.cleanup.ClearSelf(ctx, cfg.Report.Name != "")
			if err != nil {
				result = &EntriesLeftError{err}
			}
			return err
		})
		a.runStep("save pending nodes", serveMargin, a.reporter.FlushHistory)
		a.runStep("serve other agents", time.Until(serveDeadline), a.cleanup.WaitUntilQuiet)
	}
	a.runStep("stop reporting", time.Second, stages.reporting.stop)
	if a.cluster != nil {
		a.runStep("leave gossip", gossip.LeaveTimeout+time.Second, func(ctx context.Context) error {
			return runUntilDone(ctx, func() error { return a.cluster.Leave(gossip.LeaveTimeout) })
		})
	}
	a.runStep("finish kernel removals", time.Second, stages.work.stop)
	a.runStep("close HTTP", 2*time.Second, stages.base.stop)
	return result
}

func (a *Agent) runStep(name string, timeout time.Duration, step func(context.Context) error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	start := time.Now()
	err := step(ctx)
	log := a.log.With(zap.String("step", name), zap.Duration("duration", time.Since(start).Round(time.Millisecond)))
	if err != nil {
		log.Warn("shutdown step failed", zap.Error(err))
		return
	}
	log.Info("shutdown step completed")
}
