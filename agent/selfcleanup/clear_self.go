// Package selfcleanup clears an agent's own entries when it shuts down: its key in the SweepReport, and its entries in
// targets with clearOnStop.
//
// The agent asks the owners to do this, and they batch the requests, because 1,000 concurrent patches of one object
// overload the API server. Any member serves any request, even while shutting down itself, so cleanup needs no
// majority, minimum age or informer. If an owner fails, the agent falls through the ranking, and
// finally makes the change itself. While the API server is down or busy, it starts over.
package selfcleanup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"

	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/internal/sleep"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

const (
	// ownerTimeout is the time that one owner gets for one write: the wait for its next batch, and a slow request.
	ownerTimeout = 2 * batchInterval
	// targetTimeout is the time that one owner gets for a target, which takes one write per resource and per maxRemovals
	// nodes: 20 writes of up to a second each for 1,000 nodes. Giving up on a busy owner would only add a competing writer.
	// gossip.Cluster.Call has its own limit of 30s.
	targetTimeout = 8 * ownerTimeout
	// ClearTimeout is the time to allow for ClearSelf, 44 seconds. It leaves some for the successor of a target's owner, and
	// the last ownerTimeout for the agent itself.
	ClearTimeout = targetTimeout + 3*ownerTimeout
	// startupDenial is how long an API server that has just come back may reject requests, as it does until it has loaded its roles.
	startupDenial = 3 * batchInterval
)

// Gossip RPC methods.
const (
	methodClear   = "clear"
	methodRunning = "running"
)

// reportTarget takes the place of a target's name in requests that clear the sender's key in the SweepReport.
const reportTarget = ""

// clearRequest asks a member to clear the sender's entries.
type clearRequest struct {
	// Time and ServerTime are when this attempt was sent, by the sender's clock and by the API server's. They keep a recording
	// from being replayed later.
	Time       time.Time `json:"time"`
	ServerTime time.Time `json:"serverTime"`
	// Target names a target with clearOnStop, or is reportTarget.
	Target string `json:"target,omitempty"`
	// The request covers the resources that Owner owns among Active. Sending the requester's view of the election
	// ensures that its requests cover every resource, even if the recipients have different views.
	Owner  string   `json:"owner,omitempty"`
	Active []string `json:"active,omitempty"`
}

// isRecent is true if either the nodes' clocks or their views of the API server's agree. A request without a time is not recent.
func (r *clearRequest) isRecent(now kube.Time) bool {
	return min(now.Local.Sub(r.Time).Abs(), now.Server().Sub(r.ServerTime).Abs()) <= gossip.RequestTimeout
}

func (r *clearRequest) covers(target *status.Target, resource types.NamespacedName) bool {
	key := election.Key(target.Resource, resource)
	return gossip.Owner(r.Active, key) == r.Owner
}

// Options configures a Service. All fields but Undo are required.
type Options struct {
	Node    string
	Client  *kube.Client
	Cluster *gossip.Cluster
	Elector *election.Elector
	// Targets returns the enforced targets with clearOnStop.
	Targets func() []status.Target
	// ClearReport removes keys from the SweepReport, given the agents' incarnations by node name.
	ClearReport func(context.Context, map[string]uint64) error
	// OnRemoved receives the entries that this agent has cleared from a target.
	OnRemoved func(*status.TargetReport)
	Undo      status.UndoLog
	Logger    *zap.Logger
}

// IsRunning reports whether a member responds and has not started to clear its entries.
func IsRunning(ctx context.Context, cluster *gossip.Cluster, name string) bool {
	return cluster.Call(ctx, name, methodRunning, "") == nil
}

// ClearSelf asks the owners to clear this node's entries from all targets with clearOnStop. If hasReport is set, it
// also asks for this node's key to be removed from the SweepReport. ClearSelf sends the requests concurrently and waits
// for all responses. It returns an error if any entries may remain.
//
// From this call on, IsRunning is false for this agent.
func (s *Service) ClearSelf(ctx context.Context, hasReport bool) error {
	s.stopping.Store(true)
	targets := s.opts.Targets()
	if !hasReport && len(targets) == 0 {
		return nil
	}
	// Check now, because gossip can forget a conflict in the time that one request takes to fail.
	if s.opts.Cluster.HasNameConflict() {
		return errNameConflict
	}
	active, others := s.opts.Elector.Ranking()
	if len(active) == 0 {
		// No agent is eligible, so use the highest-ranked member, or this agent if there is none.
		substitute := s.opts.Node
		if len(others) > 0 {
			substitute, others = others[0], others[1:]
		}
		active = []string{substitute}
	}

	var group errgroup.Group
	if hasReport {
		recipients := slices.Concat(gossip.Rank(active, election.ReportKey, len(active)), others)
		const patience = 4 * ownerTimeout // four unresponsive owners
		group.Go(func() error { return s.sendRequest(ctx, clearRequest{Target: reportTarget}, recipients, patience) })
	}
	// The resources of a target are spread over the active agents, so each of them gets a request for its share.
	for _, target := range targets {
		keys := target.FixedKeys()
		for i, owner := range active {
			req := clearRequest{Target: target.Name, Owner: owner, Active: active}
			if keys != nil && !slices.ContainsFunc(keys, func(key types.NamespacedName) bool { return req.covers(&target, key) }) {
				continue
			}
			// Try the owner first, then the other active agents, then the remaining members.
			recipients := slices.Concat(active[i:], active[:i], others)
			group.Go(func() error { return s.sendRequest(ctx, req, recipients, ClearTimeout) })
		}
	}
	return group.Wait()
}

func timeoutFor(target string) time.Duration {
	if target == reportTarget {
		return ownerTimeout
	}
	return targetTimeout
}

// sendRequest repeats a request while this agent finds the API server down or busy, until ctx is done. An agent that is denied,
// as in an uninstallation, gives up at once, unless the server has just come back.
func (s *Service) sendRequest(ctx context.Context, req clearRequest, members []string, patience time.Duration) error {
	membersCtx, cancel := context.WithTimeout(ctx, deadline.Of(ClearTimeout-ownerTimeout))
	defer cancel()
	var outageErr error
	var deniedSince time.Time
	for {
		if s.askMembers(membersCtx, req, members, patience) {
			return nil
		}
		// This agent may reach the API server although no other member does, or although it reaches no other member.
		err := s.call(ctx, s.opts.Node, req)
		retry := false
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			err = cmp.Or(outageErr, err) // the cause says more than the timeout
		case errors.Is(err, errUnavailable) || errors.Is(err, context.DeadlineExceeded):
			s.logOutage.Do(func() {
				s.opts.Logger.Warn("failed to clear this node's entries; retrying until the timeout", zap.Error(err))
			})
			retry, outageErr, deniedSince = true, err, time.Time{}
		default:
			deniedSince = cmp.Or(deniedSince, time.Now())
			retry = outageErr != nil && time.Since(deniedSince) < startupDenial
		}
		if !retry || sleep.For(ctx, wait.Jitter(batchInterval/4, 1)) != nil {
			return fmt.Errorf("clear this node's entries in %s: %w", cmp.Or(req.Target, "the SweepReport"), err)
		}
	}
}

// askMembers tries each of the members in turn, until one succeeds or patience runs out.
func (s *Service) askMembers(ctx context.Context, req clearRequest, members []string, patience time.Duration) (cleared bool) {
	ctx, cancel := context.WithTimeout(ctx, deadline.Of(patience))
	defer cancel()
	for _, member := range members {
		if ctx.Err() != nil {
			break
		}
		if s.callWithTimeout(ctx, member, req) == nil {
			return true
		}
	}
	return false
}

// callWithTimeout gives up in time to try another member.
func (s *Service) callWithTimeout(ctx context.Context, member string, req clearRequest) error {
	ctx, cancel := context.WithTimeout(ctx, deadline.Of(timeoutFor(req.Target)))
	defer cancel()
	if req.Target != reportTarget {
		// Pings tell a crashed owner from a busy one much sooner than gossip does, which leaves time for the next recipient.
		go func() {
			for delay := ownerTimeout / 4; sleep.For(ctx, delay) == nil; delay = ownerTimeout {
				if !s.opts.Cluster.Ping(ctx, member) {
					cancel()
				}
			}
		}()
	}
	return s.call(ctx, member, req)
}

func (s *Service) call(ctx context.Context, member string, req clearRequest) error {
	now := s.opts.Client.Now()
	req.Time, req.ServerTime = now.Local, now.Server()
	payload, err := json.Marshal(req)
	if err != nil {
		return err
	}
	return s.opts.Cluster.Call(ctx, member, methodClear, string(payload))
}
