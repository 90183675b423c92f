package report

import (
	"cmp"
	"context"
	"encoding/hex"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/client-go/util/workqueue"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/status"
)

const (
	// absentTimeout is how long an agent can be absent from gossip before its key is removed, even if its Node exists.
	absentTimeout = time.Hour
	// confirmParallelism and confirmTimeout limit the requests to new members in one sync. The rest wait for the next.
	confirmParallelism = 50
	confirmTimeout     = 3 * time.Second
	// successorTimeout is short, because a stopping agent is waiting.
	successorTimeout = time.Second
)

// kernelStates has the values of AgentStatus.KernelState.
var kernelStates = map[gossip.KernelState]v1alpha1.State{
	gossip.KernelPending:      v1alpha1.Pending,
	gossip.KernelNotInstalled: v1alpha1.NotInstalled,
	gossip.KernelFailing:      v1alpha1.Unavailable,
}

// stopRequest records that a member's key was cleared on request. The request may have been forged.
type stopRequest struct {
	incarnation uint64
	received    time.Time
}

// explains reports whether the request accounts for the member's missing key without a question to that member. It does so for
// one syncInterval, by which time a member that really stops has usually left.
func (s stopRequest) explains(m *gossip.Member, now time.Time) bool {
	return s.incarnation == m.Incarnation && now.Sub(s.received) < syncInterval
}

// ClearAgents removes the keys of stopping agents from status.nodes, given their incarnations by node name. Any agent can
// call it, regardless of the election. It succeeds if the report does not exist.
func (r *Reporter) ClearAgents(ctx context.Context, incarnations map[string]uint64) error {
	name := r.opts.Settings().Name
	if name == "" {
		return status.Errorf(status.Invalid, "no SweepReport is configured")
	}

	// The agents remain members for a while, so keep a sync from adding their keys back.
	r.mu.Lock()
	maps.DeleteFunc(r.stopped, func(node string, stop stopRequest) bool {
		member, _ := r.opts.Cluster.Member(node) // the zero value if the agent has left
		return member.Incarnation != stop.incarnation
	})
	for node, incarnation := range incarnations {
		r.stopped[node] = stopRequest{incarnation: incarnation, received: time.Now()}
	}
	r.mu.Unlock()

	removeKeys := func(report *v1alpha1.SweepReport) {
		s := &report.Status
		hadAgents := len(s.Nodes) > 0 || meta.IsStatusConditionTrue(s.Conditions, v1alpha1.ConditionReady)
		for node := range incarnations {
			delete(s.Nodes, node)
		}
		if hadAgents && len(s.RunningAgents()) == 0 && !r.hasSuccessor(ctx) {
			setReady(s, v1alpha1.NoAgents, "all agents have shut down", r.opts.Client.Timestamp())
		}
	}

	err := r.updateReport(ctx, name, removeKeys)
	if apierrors.IsNotFound(err) {
		return nil
	}
	return err
}

// hasSuccessor reports whether some member is running. In a rolling update of a small cluster, the last agent that has a
// key can stop before the new agents have theirs.
func (r *Reporter) hasSuccessor(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, deadline.Of(successorTimeout))
	defer cancel()
	r.mu.Lock()
	// Asking the members that have stopped would delay a mass shutdown. This agent answers at once, and so exposes requests
	// that were forged for all members.
	candidates := slices.DeleteFunc(r.opts.Cluster.Members(), func(m *gossip.Member) bool {
		return m.Name != r.opts.Node && r.stopped[m.Name].incarnation == m.Incarnation
	})
	r.mu.Unlock()
	return len(r.filterRunning(ctx, candidates)) > 0
}

// confirmNewAgents returns the new members that confirm that they are running. A member is new if it is an agent pod
// without a key in status.nodes, even if that key was cleared on request. Membership alone is not enough: the member may
// be stopping, and another agent may have just cleared its key.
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
		return hasKey || r.stopped[m.Name].explains(m, in.now.Local)
	})
	r.mu.Unlock()
	return r.filterRunning(ctx, newMembers)
}

// filterRunning returns the members that confirm in time that they are running. It shuffles the given slice.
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

// markMissingAgents is for a stand-in. Its heartbeat vouches for the agents that are not marked as
// missing, but it knows too little to add or remove any.
func (r *Reporter) markMissingAgents(s *v1alpha1.SweepReportStatus) {
	for name, agent := range s.Nodes {
		_, isMember := r.opts.Cluster.Member(name)
		agent.Missing = !isMember
		s.Nodes[name] = agent
	}
}

// setAgents reconciles status.nodes with the gossip members.
func (r *Reporter) setAgents(s *v1alpha1.SweepReportStatus, in *syncInput) {
	r.mu.Lock()
	defer r.mu.Unlock()
	agents := map[string]v1alpha1.AgentStatus{}
	for _, m := range r.opts.Cluster.Members() {
		// Check the request again, because the member may have started to stop since it confirmed that it is running.
		stop, requested := r.stopped[m.Name]
		undisputed := requested && stop.incarnation == m.Incarnation && !in.running.Has(m.Name)
		if undisputed || stop.explains(m, in.now.Local) {
			continue // the member is shutting down
		}
		delete(r.stopped, m.Name) // the agent has restarted, or never stopped

		previous, hasKey := s.Nodes[m.Name]
		kernelState := kernelStates[m.Kernel]
		if kernelState == v1alpha1.Pending {
			kernelState = cmp.Or(previous.KernelState, kernelState) // a reload or a crash does not end a problem
		}
		if hasKey || in.running.Has(m.Name) {
			agents[m.Name] = v1alpha1.AgentStatus{
				ConfigHash:  hex.EncodeToString(m.Config.Hash[:]),
				Generation:  int64(m.Config.Generation),
				Applied:     !m.Config.Rejected,
				Paused:      m.Config.Paused,
				KernelState: kernelState,
			}
		}
	}

	tracker := r.opts.Tracker()
	absentSince := map[string]time.Time{}
	for name, agent := range s.Nodes {
		_, isMember := agents[name]
		_, stopped := r.stopped[name]
		if isMember || stopped {
			continue
		}
		if tracker != nil {
			if observation := tracker.Lookup(name); observation.Err == nil && observation.Node != name {
				continue // no Node has the name, not counting aliases
			}
		}
		absentSince[name] = cmp.Or(r.absentSince[name], in.now.Local)
		if in.now.Local.Sub(absentSince[name]) < absentTimeout {
			agent.Missing = true
			agents[name] = agent
		}
	}
	r.absentSince = absentSince
	s.Nodes = agents
}
