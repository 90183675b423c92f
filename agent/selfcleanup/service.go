package selfcleanup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/util/workqueue"

	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/internal/sleep"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/sweep"
)

const (
	// batchInterval separates the writes to one target. 1,000 agents that stop at 20 per second need about 25 writes.
	batchInterval = 2 * time.Second
	// quietPeriod is how long an agent that is shutting down waits for further requests.
	quietPeriod = batchInterval / 2
)

var (
	errNotRecent    = errors.New("the time of the request is too far from the recipient's, by both clocks")
	errUnavailable  = errors.New("the API server is down or busy")
	errNotMember    = errors.New("the requester is not a member, or has restarted")
	errNameConflict = errors.New("another agent claims this node's name, and the entries may be its own")
)

// Service sends and serves cleanup requests. It is safe for concurrent use.
type Service struct {
	opts      Options
	stopping  atomic.Bool
	logOutage sync.Once
	// queue holds the names of the targets with pending requests, including reportTarget.
	queue workqueue.TypedInterface[string]

	mu          sync.Mutex
	pending     map[string][]*pendingRequest // by target
	inFlight    int                          // requests that have no response yet
	lastRequest time.Time                    // when the last request from another agent arrived
}

// pendingRequest is a clearRequest that has been received and is waiting for its batch.
type pendingRequest struct {
	clearRequest
	node        string // the sender, whose entries are to be cleared
	incarnation uint64 // identifies the sender's process, and changes when the agent restarts
	respond     func(error)
	expired     atomic.Bool // set by isCurrent
}

// New returns a Service and registers its handlers. It must be called before the cluster runs.
func New(opts Options) *Service {
	s := &Service{
		opts:    opts,
		queue:   workqueue.NewTyped[string](),
		pending: map[string][]*pendingRequest{},
	}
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

// handleClear queues a request, unless it may be a replay, or the entries may belong to a different agent process on the
// sender's node.
func (s *Service) handleClear(call gossip.Request, respond func(error)) {
	req := &pendingRequest{node: call.From, incarnation: call.Incarnation, respond: respond}
	err := json.Unmarshal([]byte(call.Payload), &req.clearRequest)
	switch {
	case err != nil:
		respond(fmt.Errorf("decode request: %w", err))
	case !req.isRecent(s.opts.Client.Now()):
		respond(errNotRecent)
	case !s.isCurrent(req):
		respond(errNotMember)
	case req.node == s.opts.Node && s.opts.Cluster.HasNameConflict():
		respond(errNameConflict)
	default:
		s.mu.Lock()
		defer s.mu.Unlock()
		if req.node != s.opts.Node { // its own requests do not suggest that others are shutting down
			s.lastRequest = time.Now()
		}
		s.inFlight++
		s.pending[req.Target] = append(s.pending[req.Target], req)
		s.queue.Add(req.Target)
	}
}

// isCurrent reports whether the process that sent req is still a member. If that process has left, the entries may
// belong to a new agent on the same node.
//
// Once isCurrent returns false for a request, it always does (see req.expired). clearTarget may have skipped the
// request's entries, so the request must fail even if the sender rejoins.
func (s *Service) isCurrent(req *pendingRequest) bool {
	member, ok := s.opts.Cluster.Member(req.node)
	if !ok || member.Incarnation != req.incarnation {
		req.expired.Store(true)
	}
	return !req.expired.Load()
}

// Run serves requests until ctx is done. It serves different targets concurrently, but only one batch per target at a
// time.
func (s *Service) Run(ctx context.Context) {
	context.AfterFunc(ctx, s.queue.ShutDown)
	var wg sync.WaitGroup
	defer wg.Wait()
	for {
		target, shutdown := s.queue.Get()
		if shutdown {
			return
		}
		wg.Go(func() { s.processTarget(ctx, target) })
	}
}

// processTarget serves all of the target's requests as one batch. It delays queue.Done, and with that the next batch,
// until batchInterval has passed.
func (s *Service) processTarget(ctx context.Context, target string) {
	defer s.queue.Done(target)
	nextBatchTime := time.Now().Add(batchInterval)
	if sleep.For(ctx, batchInterval/8) != nil { // wait for more requests
		return
	}

	s.mu.Lock()
	batch := s.pending[target]
	delete(s.pending, target)
	s.mu.Unlock()
	if len(batch) == 0 {
		return // the previous batch included the requests that queued the target again
	}

	writeCtx, cancel := context.WithTimeout(ctx, deadline.Of(2*timeoutFor(target))) // requesters have given up by then
	defer cancel()
	var err error
	if target == reportTarget {
		incarnations := map[string]uint64{}
		for _, req := range batch {
			incarnations[req.node] = req.incarnation
		}
		err = s.opts.ClearReport(writeCtx, incarnations)
	} else {
		err = s.clearTarget(writeCtx, target, batch)
	}
	if apierrors.IsConflict(err) || (kube.IsTransient(err) && status.StateOf(err) == status.Unavailable) {
		err = fmt.Errorf("%w: %w", errUnavailable, err)
	}

	for _, req := range batch {
		// clearTarget skips senders that have left or restarted, so their requests must not succeed.
		if target != reportTarget && !s.isCurrent(req) {
			req.respond(errNotMember)
		} else {
			req.respond(err)
		}
	}

	s.mu.Lock()
	s.inFlight -= len(batch)
	s.mu.Unlock()
	_ = sleep.For(ctx, time.Until(nextBatchTime))
}

// clearTarget removes an entry only if a request covers its resource, and the sender is still a member at that time.
func (s *Service) clearTarget(ctx context.Context, name string, batch []*pendingRequest) error {
	targets := s.opts.Targets()
	i := slices.IndexFunc(targets, func(t status.Target) bool { return t.Name == name })
	if i < 0 {
		return status.Errorf(status.Invalid, "the recipient does not enforce clearOnStop for this target")
	}
	target := targets[i]

	requestsByNode := map[string][]*pendingRequest{}
	for _, req := range batch {
		requestsByNode[req.node] = append(requestsByNode[req.node], req)
	}
	isRequested := func(resource types.NamespacedName, node string) bool {
		return slices.ContainsFunc(requestsByNode[node], func(req *pendingRequest) bool {
			return req.covers(&target, resource) && s.isCurrent(req)
		})
	}

	nodes := slices.Collect(maps.Keys(requestsByNode))
	opts := sweep.ClearOptions{Undo: s.opts.Undo, Filter: isRequested}
	report, err := sweep.ClearNodes(ctx, s.opts.Client, target, opts, nodes...)
	s.opts.OnRemoved(&report) // some entries may have been removed despite an error
	return err
}

// WaitUntilQuiet blocks until all requests have been served and no other agent has sent a request for quietPeriod. It
// returns an error if ctx is done first.
func (s *Service) WaitUntilQuiet(ctx context.Context) error {
	return wait.PollUntilContextCancel(ctx, quietPeriod/20, true, func(context.Context) (bool, error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.inFlight == 0 && time.Since(s.lastRequest) >= quietPeriod, nil
	})
}
