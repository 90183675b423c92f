package agent

import (
	"context"
	"fmt"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/agent/selfcleanup"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/internal/deadline"
)

const (
	// stepTimeout is the unit of the shutdown steps that do not wait for an owner.
	stepTimeout = time.Second
	// StopTimeout limits a shutdown. It must stay below the DaemonSet's terminationGracePeriodSeconds, which is 60.
	StopTimeout = 58 * time.Second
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

func (s *stage) start(run func(context.Context)) {
	s.wg.Go(func() { run(s.ctx) })
}

// stop cancels the goroutines, and waits until they have returned or ctx is done.
func (s *stage) stop(ctx context.Context) error {
	s.cancel()
	return runUntilDone(ctx, func() error {
		s.wg.Wait()
		return nil
	})
}

// runUntilDone calls fn in a new goroutine and returns its result. If ctx is done first, it returns ctx.Err() and
// leaves fn running.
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

// shutdownStages groups the agent's components in shutdown order.
type shutdownStages struct {
	work      *stage // the election, the controller, node recovery and kernel scrubbing
	reporting *stage // shutdown cleanup and the SweepReport
	base      *stage // gossip, Events, the history and HTTP

	// failed receives the first error of a component that was wrapped with fatal.
	failed chan error
}

// newStages gives each stage a context that is independent of Agent.Run's, so that shutdown can stop them one at a time.
func newStages() *shutdownStages {
	ctx := context.Background()
	return &shutdownStages{
		work:      newStage(ctx),
		reporting: newStage(ctx),
		base:      newStage(ctx),
		failed:    make(chan error, 1),
	}
}

// fatal wraps a component's run function, so that a failure shuts the agent down.
func (s *shutdownStages) fatal(name string, run func(context.Context) error) func(context.Context) {
	return func(ctx context.Context) {
		err := run(ctx)
		if err == nil || ctx.Err() != nil {
			return
		}
		select {
		case s.failed <- fmt.Errorf("%s: %w", name, err):
		default: // another failure is already pending
		}
	}
}

// shutdown runs every step, even if an earlier one fails. It returns an *EntriesLeftError if this node's entries were not
// cleared, and only logs other errors. Together, the timeouts here must stay below StopTimeout.
func (a *Agent) shutdown(stages *shutdownStages) error {
	start := time.Now()
	a.setPhase(phaseStopping)
	a.log.Info("shutting down; a second signal exits immediately", zap.Duration("timeout", StopTimeout))
	tracker := a.tracker() // nil once the controller has stopped
	_ = a.runStep("stop sweeping", 2*stepTimeout, stages.work.stop)

	// An agent that never started must clear nothing. The entries may belong to another agent on the same node.
	var clearErr error
	if cfg := a.config.Load(); cfg.isApplied() {
		end := time.Now().Add(selfcleanup.ClearTimeout + 3*stepTimeout) // the last steps get what the others leave unused
		if tracker != nil {
			_ = a.runStep("publish the Node history", stepTimeout, func(ctx context.Context) error {
				return a.reporter.PublishNodes(ctx, tracker)
			})
		}
		clearErr = a.runStep("clear own entries", selfcleanup.ClearTimeout, func(ctx context.Context) error {
			return a.cleanup.ClearSelf(ctx, cfg.Report.Name != "")
		})
		_ = a.runStep("serve other agents", time.Until(end)-stepTimeout, a.cleanup.WaitUntilQuiet)
		_ = a.runStep("publish removals", time.Until(end), a.reporter.PublishRemovals)
	}

	_ = a.runStep("stop reporting", stepTimeout, stages.reporting.stop)
	if a.cluster != nil {
		_ = a.runStep("leave gossip", gossip.LeaveTimeout+stepTimeout, func(ctx context.Context) error {
			return runUntilDone(ctx, func() error { return a.cluster.Leave(gossip.LeaveTimeout) })
		})
	}
	// "stop sweeping" may have timed out during a kernel removal, while it waited for starting pods, or before the set members were
	// restored. A new pod's firewall depends on those, so this step gets all the time that the others left unused.
	_ = a.runStep("finish kernel changes", max(stepTimeout, StopTimeout-5*stepTimeout-time.Since(start)), stages.work.stop)
	_ = a.runStep("close HTTP", 2*stepTimeout, stages.base.stop)
	// The log has the same records, but goes away with the pod.
	_ = a.runStep("save the history", max(2*stepTimeout, StopTimeout-stepTimeout-time.Since(start)), a.history.Drain)

	if clearErr != nil {
		return &EntriesLeftError{cause: clearErr}
	}
	return nil
}

// runStep logs the error that it returns.
func (a *Agent) runStep(name string, timeout time.Duration, step func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), deadline.Of(timeout))
	defer cancel()

	start := time.Now()
	err := step(ctx)
	elapsed := time.Since(start).Round(time.Millisecond)

	log := a.log.With(zap.String("step", name), zap.Duration("duration", elapsed))
	if err != nil {
		log.Warn("shutdown step failed", zap.Error(err))
		return err
	}
	log.Info("shutdown step completed")
	return nil
}
