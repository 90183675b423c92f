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
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/client-go/util/workqueue"

	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/internal/deadline"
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

// ClearAgents removes the keys of stopping agents from status.nodes. The map incarnations holds the node name and
// incarnation of each such agent. An incarnation identifies one agent process.
//
// Any agent can call ClearAgents, regardless of the election. ClearAgents retries if the API server is busy. It
// succeeds if the report does not exist.
func (r *Reporter) ClearAgents(ctx context.Context, incarnations map[string]uint64) error {
	name := r.opts.Settings().Name
	if name == "" {
		return errors.New("no SweepReport is configured")
	}
	r.markStopped(incarnations)

	removeKeys := func(report *v1alpha1.SweepReport) {
		s := &report.Status
		hadAgents := len(s.Nodes) > 0
		for node := range incarnations {
			delete(s.Nodes, node)
		}
		if hadAgents && len(s.Nodes) == 0 {
			setCondition(s, v1alpha1.ConditionReady, metav1.ConditionFalse, v1alpha1.ReasonNoAgents, "all agents have shut down")
		}
		sumTotals(s)
	}

	err := r.updateReport(ctx, name, removeKeys)
	for retries := 0; retries < clearRetries && isServerBusy(err); retries++ {
		if kube.Sleep(ctx, clearRetryDelay) != nil {
			break
		}
		err = r.updateReport(ctx, name, removeKeys)
	}
	if apierrors.IsNotFound(err) {
		return nil
	}
	return err
}

// markStopped records agents that are shutting down in r.stopped. They remain gossip members for a while, and the
// record keeps a sync from adding their keys back. markStopped also deletes the records of agents that have since left
// or restarted.
func (r *Reporter) markStopped(incarnations map[string]uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.stopped, func(node string, incarnation uint64) bool {
		member, _ := r.opts.Cluster.Member(node) // the zero value if the agent has left
		return member.Incarnation != incarnation
	})
	maps.Copy(r.stopped, incarnations)
}

// isServerBusy reports whether err is a transient failure of the API server. Other agents would get the same error, so
// a retry is more useful than handing the request to another agent.
func isServerBusy(err error) bool {
	return apierrors.IsTooManyRequests(err) ||
		apierrors.IsServiceUnavailable(err) ||
		apierrors.IsInternalError(err) ||
		apierrors.IsServerTimeout(err) ||
		apierrors.IsTimeout(err)
}

// confirmNewAgents returns the new members that confirm that they are running. A member is new if it is an agent pod
// without a key in status.nodes. Membership alone is not enough: the member may be stopping, and another agent may have
// just cleared its key.
func (r *Reporter) confirmNewAgents(ctx context.Context, in *syncInput) sets.Set[string] {
	var keys map[string]v1alpha1.AgentStatus
	if in.previous != nil {
		keys = in.previous.Status.Nodes
	} else {
		keys = r.Get(ctx).Nodes
	}

	r.mu.Lock()
	newMembers := slices.DeleteFunc(r.opts.Elector.VerifiedMembers(), func(m *gossip.Member) bool {
		_, hasKey := keys[m.Name]
		isStopping := r.stopped[m.Name] == m.Incarnation
		return hasKey || isStopping
	})
	r.mu.Unlock()
	return r.filterRunning(ctx, newMembers)
}

// filterRunning asks the given members in parallel whether they are running. It returns the names of the members that
// confirm within confirmTimeout. It shuffles the given slice in place.
func (r *Reporter) filterRunning(ctx context.Context, members []*gossip.Member) sets.Set[string] {
	// Shuffle, so that the same unresponsive members do not use up the timeout in every sync.
	rand.Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })

	ctx, cancel := context.WithTimeout(ctx, deadline.Of(confirmTimeout))
	defer cancel()
	confirmed := make([]bool, len(members))
	workqueue.ParallelizeUntil(ctx, confirmParallelism, len(members), func(i int) {
		confirmed[i] = r.opts.IsRunning(ctx, members[i].Name)
	})

	running := sets.New[string]()
	for i, m := range members {
		if confirmed[i] {
			running.Insert(m.Name)
		}
	}
	return running
}

// setAgents reconciles status.nodes with the gossip members:
//   - It updates the existing keys of members.
//   - It adds a key for each new member that has confirmed that it is running (in.running).
//   - It removes the key of each agent that has stopped or has been absent for too long.
func (r *Reporter) setAgents(s *v1alpha1.SweepReportStatus, in *syncInput) {
	r.mu.Lock()
	defer r.mu.Unlock()
	agents := map[string]v1alpha1.AgentStatus{}
	for _, m := range r.opts.Cluster.Members() {
		// An incarnation identifies one agent process. r.stopped lists the processes whose keys this agent has cleared.
		if r.stopped[m.Name] == m.Incarnation {
			continue // the member is shutting down
		}
		delete(r.stopped, m.Name) // if it is listed with another incarnation, the agent has restarted

		_, hasKey := s.Nodes[m.Name]
		if hasKey || in.running.Has(m.Name) {
			agents[m.Name] = v1alpha1.AgentStatus{
				ConfigHash: hex.EncodeToString(m.ConfigHash[:]),
				Generation: int64(m.ConfigGeneration),
				Applied:    !m.ConfigRejected,
			}
		}
	}

	r.keepAbsentAgentsLocked(agents, s, in)
	s.Nodes = agents
}

// keepAbsentAgentsLocked preserves the keys of absent agents, which are in s.Nodes but are no longer gossip members. It
// copies each such key into the map agents, until the absence times out. It skips agents that are known to have shut
// down. The caller must hold r.mu.
func (r *Reporter) keepAbsentAgentsLocked(agents map[string]v1alpha1.AgentStatus, s *v1alpha1.SweepReportStatus, in *syncInput) {
	// If the report has no recent heartbeat, drop all absent agents. Otherwise, the majority check would expect those
	// agents after the next heartbeat, and could put this agent in a minority.
	if !s.IsFresh(in.now) {
		r.absentSince = nil
		return
	}

	absentSince := map[string]time.Time{}
	for name, agent := range s.Nodes {
		_, isMember := agents[name]
		_, stopped := r.stopped[name]
		if isMember || stopped {
			continue
		}

		timeout := absentTimeout
		// Wait briefly even if the Node is deleted. This agent may itself be cut off, and needs time to notice that.
		if r.isNodeDeleted(name) {
			timeout = min(deletedTimeout, in.SweepInterval)
		}
		absentSince[name] = cmp.Or(r.absentSince[name], in.now)
		if in.now.Sub(absentSince[name]) < timeout {
			agents[name] = agent
		}
	}
	r.absentSince = absentSince
}

// isNodeDeleted reports whether it is known that no Node has the name, not counting aliases.
func (r *Reporter) isNodeDeleted(name string) bool {
	tracker := r.opts.Tracker()
	if tracker == nil {
		return false
	}
	observation := tracker.Lookup(name)
	return observation.Err == nil && observation.Node != name
}
