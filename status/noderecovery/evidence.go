package noderecovery

import (
	"context"
	"math"
	"time"

	corev1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status/kube"
)

// Evidence holds all inputs of the decision for one Node.
type Evidence struct {
	Policy      Policy
	Node        NodeView
	IsLocalNode bool // this agent runs on the Node
	AgentAlive  bool // the Node's agent is a live gossip member

	// ServerNow is the current time according to the API server, or zero if it is unknown.
	ServerNow time.Time
	// Observed is how long this agent has observed the Ready condition unchanged. It restarts after an outage, and
	// whenever the Node's agent or kubelet is seen running.
	Observed time.Duration
	// UnhealthyObserved is how long this agent has observed Node.Unhealthy without an outage.
	UnhealthyObserved time.Duration

	Lease                 LeaseState
	Infrastructure        InfrastructureState
	InfrastructureMessage string    // explains Infrastructure
	InfrastructureGroup   string    // API group of the object, for InfrastructureDeletedWithNode
	Volumes               []string  // names of the Node's VolumeAttachments
	LeaseError            string    // set if the Lease could not be read
	VolumesError          string    // set if VolumeAttachments could not be listed
	ReportError           string    // set if the SweepReport could not be read or written
	Paused                string    // reason for pausing; empty if not paused
	LastDeletionTime      time.Time // when any pruner last deleted a Node
	Counts                ClusterCounts
}

// age returns the age of the Ready condition, capped at the observed time so that neither clock skew nor an outage can
// inflate it.
func (e *Evidence) age() time.Duration {
	return max(min(e.ServerNow.Sub(e.Node.ReadySince), e.Observed), 0)
}

// serverTimeAfter returns the API server's time after d, or zero if its clock is unknown.
func (e *Evidence) serverTimeAfter(d time.Duration) time.Time {
	if e.ServerNow.IsZero() {
		return time.Time{}
	}
	return e.ServerNow.Add(d)
}

// cachedEvidence returns the evidence for r.nodes[i] that is available without further requests.
func (r *run) cachedEvidence(i int) Evidence {
	n := &r.nodes[i]
	counts := r.summary.forNode(n)
	counts.HighWaterMark = int(r.state.HighWaterMark)
	e := Evidence{
		Policy: r.Policy, Node: *n, IsLocalNode: n.Name == r.Self, ServerNow: r.serverNow(),
		Counts: counts, ReportError: r.stateError, Paused: r.paused, LastDeletionTime: r.state.LastDeletionTime.Time,
	}
	if r.Members != nil && n.Ready != corev1.ConditionTrue {
		e.AgentAlive = r.Members.Alive(n.Name)
		r.observeDepartures() // after Alive, so that a concurrent departure is not missed
	}
	e.Observed = r.observations.observedFor(n.Name, r.Now())
	e.UnhealthyObserved = r.observations.unhealthyFor(n.Name, r.Now())
	if r.dryRun {
		e.Observed, e.UnhealthyObserved = math.MaxInt64, math.MaxInt64
	}
	return e
}

// gatherEvidence returns the evidence for r.nodes[i]. watched is true for the Nodes whose Leases are being polled, and
// only for them does it read the Lease, infrastructure and VolumeAttachments. A dry run ignores watched, and reads
// these objects whenever they can affect the verdict.
func (r *run) gatherEvidence(ctx context.Context, i int, watched bool) Evidence {
	e := r.cachedEvidence(i)
	n := &r.nodes[i]
	if r.dryRun {
		e.Lease = LeaseIdle
		watched = mayLeadToAction(e)
	}
	if !watched {
		return e
	}
	switch err := r.pollLease(ctx, n.Name); {
	case err != nil:
		e.Lease = LeaseUnknown
		e.LeaseError = err.Error()
		r.addError(err)
		if isTransient(err) {
			r.resetObservations(err.Error())
			e.Observed, e.UnhealthyObserved = 0, 0
		}
	case !r.dryRun:
		e.Lease = r.observations.leaseState(n.Name, r.Now())
	}
	result := r.infrastructure.checkNode(ctx, n, r.nodes)
	e.Infrastructure = result.state
	e.InfrastructureMessage = result.message
	e.InfrastructureGroup = result.group
	e.ServerNow = r.serverNow()
	if d := Decide(e); d.Verdict == Prune || d.Reason == RateLimited {
		e.Volumes, e.VolumesError = r.attachedVolumes(ctx, n.Name)
	}
	return e
}

// mayLeadToAction reports whether any result of the infrastructure check would get the Node tainted or deleted.
func mayLeadToAction(e Evidence) bool {
	// Assume that the Node has the finalizer that InfrastructureDeletedWithNode requires.
	e.Node.Finalizers = []string{"example.com/termination"}
	e.InfrastructureGroup = "example.com"
	for _, state := range []InfrastructureState{InfrastructureDeleted, InfrastructureDeletedWithNode} {
		e.Infrastructure = state
		if v := Decide(e).Verdict; v == Taint || v == Prune {
			return true
		}
	}
	return false
}

// attachedVolumes returns the names of the Node's VolumeAttachments, or an error message if they cannot be listed. It
// lists them at most once per run, unless that fails.
func (r *run) attachedVolumes(ctx context.Context, node string) (names []string, errMessage string) {
	if r.volumes == nil {
		volumes := map[string][]string{}
		opts := metav1.ListOptions{Limit: volumePageSize}
		err := kube.Each(ctx, r.client, kube.Ref{Resource: volumeAttachments}, opts, func(v *storagev1.VolumeAttachment) error {
			volumes[v.Spec.NodeName] = append(volumes[v.Spec.NodeName], v.Name)
			return nil
		})
		if err != nil {
			r.addError(err)
			return nil, err.Error()
		}
		r.volumes = volumes
	}
	return r.volumes[node], ""
}
