package report

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/client-go/util/workqueue"

	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/kube"
)

const (
	// absentTimeout is how long an agent can be absent from gossip before its key is removed, even if its Node exists.
	absentTimeout = time.Hour
	// deletedTimeout replaces absentTimeout if the Node is deleted. It gives a partitioned agent, which loses members
	// one at a time, a chance to detect that it is in a minority before it removes their keys.
	deletedTimeout = 10 * time.Second
	// confirmParallelism and confirmTimeout limit the requests to new members in one sync. The rest wait for the next.
	confirmParallelism = 50
	confirmTimeout     = 3 * time.Second
	// clearRetries and clearRetryDelay fit in a requester's timeout. The delay is the API server's usual Retry-After.
	clearRetries    = 2
	clearRetryDelay = time.Second
)

// ClearAgents removes the keys of agents that are shutting down, given their incarnations by node name. Any agent can
// call it, regardless of the election.
func (r *Reporter) ClearAgents(ctx context.Context, incarnations map[string]uint64) error {
	name := r.opts.Settings().Name
	if name == "" {
		return errors.New("no SweepReport is configured")
	}
	r.mu.Lock()
	maps.DeleteFunc(r.stopped, func(node string, incarnation uint64) bool {
		member, _ := r.opts.Cluster.Member(node)
		return member.Incarnation != incarnation
	})
	maps.Copy(r.stopped, incarnations)
	r.mu.Unlock()

	removeKeys := func(report *v1alpha1.SweepReport) {
		s := &report.Status
		hadAgents := len(s.Nodes) > 0
		for node := range incarnations {
			delete(s.Nodes, node)
		}
		if hadAgents && len(s.Nodes) == 0 {
			setCondition(s, v1alpha1.ConditionReady, false, v1alpha1.ReasonNoAgents, "all agents have shut down")
		}
		sumTotals(s)
	}
	err := r.updateReport(ctx, name, removeKeys)
	for range clearRetries {
		if !isServerBusy(err) || kube.Sleep(ctx, clearRetryDelay) != nil {
			break
		}
		err = r.updateReport(ctx, name, removeKeys)
	}
	if apierrors.IsNotFound(err) {
		return nil
	}
	return err
}

// isServerBusy reports whether err is transient, and would also affect the next agent in the ranking.
func isServerBusy(err error) bool {
	return apierrors.IsTooManyRequests(err) ||
		apierrors.IsServiceUnavailable(err) ||
		apierrors.IsInternalError(err) ||
		apierrors.IsServerTimeout(err) ||
		apierrors.IsTimeout(err)
}

// confirmNewAgents asks each verified member that has no key in status.nodes whether it is running, and returns those
// that are. Membership alone is not enough: another agent may have just cleared the key of a member that is stopping.
func (r *Reporter) confirmNewAgents(ctx context.Context, in *syncInput) sets.Set[string] {
	known := cmp.Or(in.previous, &v1alpha1.SweepReport{}).Status.Nodes
	if in.previous == nil {
		known = r.Get(ctx).Nodes
	}
	r.mu.Lock()
	members := slices.DeleteFunc(r.opts.Elector.VerifiedMembers(), func(m *gossip.Member) bool {
		_, ok := known[m.Name]
		return ok || r.stopped[m.Name] == m.Incarnation
	})
	r.mu.Unlock()
	// Unresponsive members must not always use up the timeout first.
	rand.Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })

	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	running := make([]string, len(members))
	workqueue.ParallelizeUntil(ctx, confirmParallelism, len(members), func(i int) {
		if r.opts.IsRunning(ctx, members[i].Name) {
			running[i] = members[i].Name
		}
	})
	return sets.New(running...)
}

// setAgents reconciles status.nodes with the gossip members.
func (r *Reporter) setAgents(s *v1alpha1.SweepReportStatus, in *syncInput) {
	r.mu.Lock()
	defer r.mu.Unlock()
	agents := map[string]v1alpha1.AgentStatus{}
	for _, m := range r.opts.Cluster.Members() {
		if r.stopped[m.Name] == m.Incarnation {
			continue
		}
		delete(r.stopped, m.Name) // the agent has restarted
		if _, ok := s.Nodes[m.Name]; ok || in.running.Has(m.Name) {
			agents[m.Name] = v1alpha1.AgentStatus{
				ConfigHash: hex.EncodeToString(m.ConfigHash[:]),
				Generation: int64(m.ConfigGeneration),
				Applied:    !m.ConfigRejected,
			}
		}
	}

	absentSince := map[string]time.Time{}
	for name, agent := range s.Nodes {
		_, isMember := agents[name]
		_, stopped := r.stopped[name]
		// Drop the absent agents of an outdated report. Otherwise, the next heartbeat would make them expected members,
		// which could put this agent in a minority.
		if isMember || stopped || !s.IsFresh(in.now) {
			continue
		}
		timeout := absentTimeout
		if r.opts.NodeDeleted(name) {
			timeout = min(deletedTimeout, in.SweepInterval)
		}
		absentSince[name] = cmp.Or(r.absentSince[name], in.now)
		if in.now.Sub(absentSince[name]) < timeout {
			agents[name] = agent
		}
	}
	s.Nodes = agents
	r.absentSince = absentSince
}
