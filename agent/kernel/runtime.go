package kernel

import (
	"context"
	"sync"

	"go.uber.org/zap"

	"github.com/unstale/unstale/dataplane/cri"
	"github.com/unstale/unstale/dataplane/podip"
)

// containerRuntime wraps a CRI client and logs changes in its availability. It is safe for concurrent use.
type containerRuntime struct {
	*cri.Client
	endpoint string
	log      *zap.Logger

	mu      sync.Mutex
	lastErr string // message of the last logged error; empty while the runtime is available; guarded by mu
}

// checkConnection requests the runtime's version, so that a misconfigured endpoint is logged at startup.
func (r *containerRuntime) checkConnection(ctx context.Context) {
	version, err := r.Version(ctx)
	if err == nil {
		r.log.Info("connected to container runtime", zap.String("endpoint", r.endpoint), zap.String("runtime", version))
	}
	r.logAvailability(ctx, err)
}

// Sandboxes implements scrub.Runtime.
func (r *containerRuntime) Sandboxes(ctx context.Context) ([]podip.Sandbox, error) {
	sandboxes, err := r.Client.Sandboxes(ctx)
	r.logAvailability(ctx, err)
	return sandboxes, err
}

func (r *containerRuntime) logAvailability(ctx context.Context, err error) {
	if ctx.Err() != nil {
		return // the caller gave up, which says nothing about the runtime
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case err == nil && r.lastErr != "":
		r.log.Info("container runtime is available again", zap.String("endpoint", r.endpoint))
		r.lastErr = ""
	case err != nil && r.lastErr != err.Error():
		r.log.Warn("container runtime is unavailable; removals are paused", zap.Error(err))
		r.lastErr = err.Error()
	}
}

// runtimeSnapshot holds the result of listing sandboxes once.
type runtimeSnapshot struct {
	sandboxes []podip.Sandbox
	err       error
}

// Sandboxes implements scrub.Runtime.
func (s runtimeSnapshot) Sandboxes(context.Context) ([]podip.Sandbox, error) {
	return s.sandboxes, s.err
}
