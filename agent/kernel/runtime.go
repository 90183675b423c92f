package kernel

import (
	"context"
	"sync"

	"go.uber.org/zap"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/dataplane/cri"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/scrub"
)

// A containerRuntime asks the one of the configuration, and logs when it begins and ends to answer.
type containerRuntime struct {
	*cri.Client
	endpoint string
	log      *zap.Logger

	mu   sync.Mutex
	said string // guarded by mu
}

// newContainerRuntime prepares questions. Without an endpoint it is nil.
func newContainerRuntime(endpoint string, log *zap.Logger) (*containerRuntime, error) {
	if endpoint == "" {
		return nil, nil
	}
	cri, err := cri.New(endpoint)
	if err != nil {
		return nil, err
	}
	return &containerRuntime{Client: cri, endpoint: endpoint, log: log}, nil
}

// close ends the connection, if there is one.
func (r *containerRuntime) close() {
	if r != nil {
		_ = r.Close() // nothing is lost with it
	}
}

// greet asks who it is, so that a wrong endpoint is known before it is needed.
func (r *containerRuntime) greet(ctx context.Context) {
	version, err := r.Version(ctx)
	if err == nil {
		r.log.Info("the container runtime is asked before an entry goes", zap.String("endpoint", r.endpoint),
			zap.String("runtime", version))
	}
	r.heard(ctx, err)
}

// Sandboxes are those that live.
func (r *containerRuntime) Sandboxes(ctx context.Context) ([]podip.Sandbox, error) {
	sandboxes, err := r.Client.Sandboxes(ctx)
	r.heard(ctx, err)
	return sandboxes, err
}

// heard logs an error once, until there is another or none.
func (r *containerRuntime) heard(ctx context.Context, err error) {
	if ctx.Err() != nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case err == nil && r.said != "":
		r.log.Info("the container runtime answers again", zap.String("endpoint", r.endpoint))
		r.said = ""
	case err != nil && r.said != err.Error():
		r.log.Warn("the container runtime does not answer; meanwhile no entry goes", zap.Error(err))
		r.said = err.Error()
	}
}

// A runtimeAnswer is what a container runtime said once.
type runtimeAnswer struct {
	sandboxes []podip.Sandbox
	err       error
}

// Sandboxes makes it a dataplane.Runtime.
func (a runtimeAnswer) Sandboxes(context.Context) ([]podip.Sandbox, error) {
	return a.sandboxes, a.err
}

// askRuntime asks the container runtime of a configuration once; nil: it has none.
func askRuntime(ctx context.Context, c *config.Kernel) (scrub.Runtime, error) {
	if c.RuntimeEndpoint == "" {
		return nil, nil
	}
	cri, err := cri.New(c.RuntimeEndpoint)
	if err != nil {
		return nil, err
	}
	defer cri.Close()
	sandboxes, err := cri.Sandboxes(ctx)
	return runtimeAnswer{sandboxes, err}, nil
}
