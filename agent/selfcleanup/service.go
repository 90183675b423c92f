package selfcleanup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/util/workqueue"

	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/sweep"
)

const (
	// batchDelay precedes the first write, and batchInterval separates later ones. With these values, 1,000 agents that
	// stop at 20 per second need about 25 writes.
	batchDelay    = 250 * time.Millisecond
	batchInterval = 2 * time.Second
	// quietPeriod is how long an agent that is shutting down waits for further requests.
	quietPeriod       = time.Second
	quietPollInterval = 50 * time.Millisecond
)

var errNotMember = errors.New("the requester is not a member, or has restarted")

// Service sends and serves cleanup requests. It is safe for concurrent use.
type Service struct {
	opts     Options
	stopping atomic.Bool
	// queue holds the targets with pending requests. The empty name stands for the SweepReport.
	queue workqueue.TypedInterface[string]

	mu          sync.Mutex
	pending     map[string][]*pendingRequest // by target
	inFlight    int                          // requests that have no response yet
	lastRequest time.Time                    // when the last request from another agent arrived
}

type pendingRequest struct {
	clearRequest
	node        string
	incarnation uint64
	respond     func(error)
	expired     atomic.Bool // set by isCurrent
}

// New returns a Service and registers its handlers. It must be called before the cluster runs.
func New(opts Options) *Service {
	opts.OwnerTimeout = cmp.Or(opts.OwnerTimeout, DefaultOwnerTimeout)
	s := &Service{opts: opts, queue: workqueue.NewTyped[string](), pending: map[string][]*pendingRequest{}}
	opts.Cluster.Handle(methodClear, s.handleClear)
	opts.Cluster.Handle(methodRunning, s.handleRunning)
	return s
}

func (s *Service) handleRunning(_ gossip.Request, respond func(error)) {
	if s.stopping.Load() {
		respond(errors.New("the agent is shutting down"))
		return
	}
	respond(nil)
}

func (s *Service) handleClear(call gossip.Request, respond func(error)) {
	req := &pendingRequest{node: call.From, incarnation: call.Incarnation, respond: respond}
	err := json.Unmarshal([]byte(call.Payload), &req.clearRequest)
	switch {
	case err != nil:
		respond(fmt.Errorf("decode request: %w", err))
	case !s.isCurrent(req):
		respond(errNotMember)
	case req.node == s.opts.Node && s.opts.Cluster.HasNameConflict():
		respond(errors.New("another agent claims this node's name, and the entries may be its own"))
	default:
		s.mu.Lock()
		defer s.mu.Unlock()
		if req.node != s.opts.Node {
			s.lastRequest = time.Now()
		}
		s.inFlight++
		s.pending[req.Target] = append(s.pending[req.Target], req)
		s.queue.Add(req.Target)
	}
}

// isCurrent reports whether the process that sent req is still a member. Entries may belong to its successor otherwise.
// A false result is final, so that a request whose entries were skipped fails even if its sender rejoins.
func (s *Service) isCurrent(req *pendingRequest) bool {
	if member, ok := s.opts.Cluster.Member(req.node); !ok || member.Incarnation != req.incarnation {
		req.expired.Store(true)
	}
	return !req.expired.Load()
}

// Run serves requests until ctx is done. Targets are served concurrently, each one batch at a time.
func (s *Service) Run(ctx context.Context) {
	context.AfterFunc(ctx, s.queue.ShutDown)
	var wg sync.WaitGroup
	defer wg.Wait()
	for {
		target, shutdown := s.queue.Get()
		if shutdown {
			return
		}
		wg.Go(func() {
			defer s.queue.Done(target)
			next := time.Now().Add(batchInterval)
			if kube.Sleep(ctx, batchDelay) == nil && s.serveBatch(ctx, target) {
				_ = kube.Sleep(ctx, time.Until(next))
			}
		})
	}
}

// serveBatch serves the pending requests for a target, and reports whether there were any.
func (s *Service) serveBatch(ctx context.Context, target string) bool {
	s.mu.Lock()
	batch := s.pending[target]
	delete(s.pending, target)
	s.mu.Unlock()
	if len(batch) == 0 {
		return false
	}

	ctx, cancel := context.WithTimeout(ctx, 2*s.timeoutFor(target)) // requesters have given up by then
	defer cancel()
	var err error
	if target == "" {
		incarnations := map[string]uint64{}
		for _, req := range batch {
			incarnations[req.node] = req.incarnation
		}
		err = s.opts.ClearReport(ctx, incarnations)
	} else {
		err = s.clearTarget(ctx, target, batch)
	}
	for _, req := range batch {
		if target != "" && !s.isCurrent(req) {
			req.respond(errNotMember)
		} else {
			req.respond(err)
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.inFlight -= len(batch)
	return true
}

// clearTarget removes the entries of the requesting nodes from the named target.
func (s *Service) clearTarget(ctx context.Context, name string, batch []*pendingRequest) error {
	targets := s.opts.Targets()
	i := slices.IndexFunc(targets, func(t status.Target) bool { return t.Name == name })
	if i < 0 {
		return errors.New("the recipient does not enforce clearOnStop for this target")
	}
	byNode := map[string][]*pendingRequest{}
	for _, req := range batch {
		byNode[req.node] = append(byNode[req.node], req)
	}
	isRequested := func(resource types.NamespacedName, node string) bool {
		return slices.ContainsFunc(byNode[node], func(req *pendingRequest) bool {
			return req.covers(&targets[i], resource) && s.isCurrent(req)
		})
	}
	opts := sweep.ClearOptions{Undo: s.opts.Undo, Filter: isRequested}
	report, err := sweep.ClearNodes(ctx, s.opts.Client, targets[i], opts, slices.Collect(maps.Keys(byNode))...)
	s.opts.OnRemoved(&report)
	return err
}

// WaitUntilQuiet blocks until all requests have been served and none has arrived for a second, or until ctx is done.
func (s *Service) WaitUntilQuiet(ctx context.Context) error {
	return wait.PollUntilContextCancel(ctx, quietPollInterval, true, func(context.Context) (bool, error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.inFlight == 0 && time.Since(s.lastRequest) >= quietPeriod, nil
	})
}
