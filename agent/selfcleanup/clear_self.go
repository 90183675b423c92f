// Package selfcleanup clears an agent's own entries when it shuts down: its key in the SweepReport, and its entries in
// targets with clearOnStop.
//
// The agent asks the owners to do this, and they batch the requests, because 1,000 concurrent patches of one object
// overload the API server. Any member serves any request, even while shutting down itself, so cleanup needs no
// majority, minimum age or informer. If an owner fails, the agent falls through the ranking.
package selfcleanup

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

// Gossip RPC methods.
const (
	methodClear   = "clear"
	methodRunning = "running"
)

// DefaultOwnerTimeout allows for batchInterval and one slow write.
const DefaultOwnerTimeout = 4 * time.Second

// maxReportOwners is the number of unresponsive owners of the SweepReport after which an agent gives up.
const maxReportOwners = 4

// clearRequest asks a member to clear the sender's entries. The zero value selects its key in the SweepReport.
type clearRequest struct {
	// Target names a target with clearOnStop.
	Target string `json:"target,omitempty"`
	// The request covers the resources that Owner owns among Active. Sending the requester's view of the election
	// ensures that its requests cover every resource, even if the recipients have different views.
	Owner  string   `json:"owner,omitempty"`
	Active []string `json:"active,omitempty"`
}

func (r *clearRequest) covers(target *status.Target, resource types.NamespacedName) bool {
	return gossip.Owner(r.Active, election.Key(target.Resource, resource)) == r.Owner
}

// Options configures a Service. All fields but OwnerTimeout and Undo are required.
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
	// OwnerTimeout limits the request to one owner of the SweepReport. Defaults to DefaultOwnerTimeout.
	OwnerTimeout time.Duration
}

// IsRunning reports whether a member responds and has not started to clear its entries.
func IsRunning(ctx context.Context, cluster *gossip.Cluster, name string) bool {
	return cluster.Call(ctx, name, methodRunning, "") == nil
}

// ClearSelf has this node's entries cleared from all targets with clearOnStop and, if hasReport is set, from the
// SweepReport. It returns an error if any may remain when ctx is done.
func (s *Service) ClearSelf(ctx context.Context, hasReport bool) error {
	s.stopping.Store(true)
	active, others := s.opts.Elector.Ranking()
	if len(active) == 0 {
		// No agent is eligible, so use the highest-ranked member, or this agent if there is none.
		active = append(others, s.opts.Node)[:1]
	}

	var group errgroup.Group
	if hasReport {
		group.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, maxReportOwners*s.opts.OwnerTimeout)
			defer cancel()
			recipients := slices.Concat(gossip.Rank(active, election.ReportKey, len(active)), others)
			return s.sendRequest(ctx, clearRequest{}, recipients)
		})
	}
	for _, target := range s.opts.Targets() {
		for i, owner := range active {
			req := clearRequest{Target: target.Name, Owner: owner, Active: active}
			keys := target.FixedKeys()
			isCovered := func(key types.NamespacedName) bool { return req.covers(&target, key) }
			if keys == nil || slices.ContainsFunc(keys, isCovered) {
				// Try the owner first, then the other active agents, then the remaining members.
				recipients := slices.Concat(active[i:], active[:i], others)
				group.Go(func() error { return s.sendRequest(ctx, req, recipients) })
			}
		}
	}
	return group.Wait()
}

// timeoutFor returns how long to wait for one owner that responds to pings. The SweepReport takes one write, but a
// target takes one per resource and maxRemovals nodes: 20 writes of up to a second each for 1,000 nodes. Giving up on a
// busy owner would only add a competing writer.
func (s *Service) timeoutFor(target string) time.Duration {
	if target == "" {
		return s.opts.OwnerTimeout
	}
	return 8 * s.opts.OwnerTimeout
}

// cancelIfUnreachable pings a member until ctx is done, and calls cancel if it does not respond. This distinguishes a
// crashed owner from a busy one much sooner than gossip does, which leaves its successor time for the writes.
func (s *Service) cancelIfUnreachable(ctx context.Context, member string, cancel context.CancelFunc) {
	for delay := s.opts.OwnerTimeout / 4; kube.Sleep(ctx, delay) == nil; delay = s.opts.OwnerTimeout {
		if !s.opts.Cluster.Ping(ctx, member) {
			cancel()
		}
	}
}

// sendRequest tries the members in order until one succeeds. The last one gets all the remaining time.
func (s *Service) sendRequest(ctx context.Context, req clearRequest, members []string) error {
	payload, err := json.Marshal(req)
	if err != nil {
		return err
	}
	members = slices.Compact(members)
	for i, member := range members {
		callCtx, cancel := context.WithTimeout(ctx, s.timeoutFor(req.Target))
		if i == len(members)-1 {
			callCtx = ctx
		} else if req.Target != "" {
			go s.cancelIfUnreachable(callCtx, member, cancel)
		}
		err = s.opts.Cluster.Call(callCtx, member, methodClear, string(payload))
		cancel()
		if err == nil {
			return nil
		}
		if ctx.Err() != nil {
			break
		}
	}
	return fmt.Errorf("clear this node's entries in %s: %w", cmp.Or(req.Target, "the SweepReport"), err)
}
