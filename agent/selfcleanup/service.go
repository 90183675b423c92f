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

	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/util/workqueue"

	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/internal/sleep"
	"github.com/unstale/unstale/status"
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

var (
	errNotMember    = errors.New("the requester is not a member, or has restarted")
	errNameConflict = errors.New("another agent claims this node's name, and the entries may be its own")
)

// Service sends and serves cleanup requests. It is safe for concurrent use.
type Service struct {
	opts     Options
	stopping atomic.Bool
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

// handleRunning serves the request that IsRunning sends. It responds with an error once ClearSelf has been called.
func (s *Service) handleRunning(_ gossip.Request, respond func(error)) {
	if s.stopping.Load() {
		respond(errors.New("the agent is shutting down"))
		return
	}
	respond(nil)
}

// handleClear serves a request to clear the sender's entries. It rejects the request if the entries may belong to a
// different agent process on the sender's node. Otherwise, it queues the request, and serveBatch responds later.
func (s *Service) handleClear(call gossip.Request, respond func(error)) {
	req := &pendingRequest{node: call.From, incarnation: call.Incarnation, respond: respond}
	err := json.Unmarshal([]byte(call.Payload), &req.clearRequest)
	switch {
	case err != nil:
		respond(fmt.Errorf("decode request: %w", err))
	case !s.isCurrent(req):
		respond(errNotMember)
	case req.node == s.opts.Node && s.opts.Cluster.HasNameConflict():
		respond(errNameConflict)
	default:
		s.enqueueRequest(req)
	}
}

// enqueueRequest adds req to the next batch for its target.
func (s *Service) enqueueRequest(req *pendingRequest) {
	s.mu.Lock()
	defer s.mu.Unlock()
	// This agent's own requests do not suggest that others are shutting down, so they do not extend the quiet period.
	if req.node != s.opts.Node {
		s.lastRequest = time.Now()
	}
	s.inFlight++
	s.pending[req.Target] = append(s.pending[req.Target], req)
	s.queue.Add(req.Target)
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

// processTarget waits briefly for more requests, and then serves all of the target's requests as one batch. It calls
// queue.Done only after batchInterval has passed. That keeps the queue from starting the target's next batch earlier.
func (s *Service) processTarget(ctx context.Context, target string) {
	defer s.queue.Done(target)
	nextBatchTime := time.Now().Add(batchInterval)
	if sleep.For(ctx, batchDelay) != nil {
		return
	}

	batch := s.takeBatch(target)
	if len(batch) == 0 {
		return // the previous batch included the requests that queued the target again
	}
	s.serveBatch(ctx, target, batch)
	_ = sleep.For(ctx, time.Until(nextBatchTime))
}

// takeBatch removes and returns the pending requests for a target.
func (s *Service) takeBatch(target string) []*pendingRequest {
	s.mu.Lock()
	defer s.mu.Unlock()
	batch := s.pending[target]
	delete(s.pending, target)
	return batch
}

// serveBatch clears the entries of all senders in batch from the target, and responds to each request.
func (s *Service) serveBatch(ctx context.Context, target string, batch []*pendingRequest) {
	ctx, cancel := context.WithTimeout(ctx, deadline.Of(2*s.timeoutFor(target))) // requesters have given up by then
	defer cancel()

	var err error
	if target == reportTarget {
		err = s.clearReportKeys(ctx, batch)
	} else {
		err = s.clearTarget(ctx, target, batch)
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
	defer s.mu.Unlock()
	s.inFlight -= len(batch)
}

// clearReportKeys removes the keys of the requesting nodes from the SweepReport.
func (s *Service) clearReportKeys(ctx context.Context, batch []*pendingRequest) error {
	incarnations := map[string]uint64{}
	for _, req := range batch {
		incarnations[req.node] = req.incarnation
	}
	return s.opts.ClearReport(ctx, incarnations)
}

// clearTarget removes the entries of the requesting nodes from the named target. It removes a node's entry only if both
// of these hold:
//   - A request from that node covers the entry's resource.
//   - The sender of that request is still a member at the time of the removal.
func (s *Service) clearTarget(ctx context.Context, name string, batch []*pendingRequest) error {
	targets := s.opts.Targets()
	i := slices.IndexFunc(targets, func(t status.Target) bool { return t.Name == name })
	if i < 0 {
		return errors.New("the recipient does not enforce clearOnStop for this target")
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
	const immediate = true
	return wait.PollUntilContextCancel(ctx, quietPollInterval, immediate, func(context.Context) (bool, error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.inFlight == 0 && time.Since(s.lastRequest) >= quietPeriod, nil
	})
}
