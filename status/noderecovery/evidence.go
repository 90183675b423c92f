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

	Lease                 LeaseState
	Infrastructure        InfrastructureState
	InfrastructureMessage string    // explains Infrastructure
	Volumes               []string  // names of the Node's VolumeAttachments
	LeaseError            string    // set if the Lease could not be read
	VolumesError          string    // set if VolumeAttachments could not be listed
	ReportError           string    // set if the SweepReport could not be read or written
	Paused                string    // reason for pausing; empty if not paused
	LastDeletionTime      time.Time // when any pruner last deleted a Node
	Counts                ClusterCounts
}

// readyAge returns how long the Ready condition has had its current status. The result never exceeds e.Observed, the
// time that this agent has observed the status. Clock skew or an outage therefore cannot inflate the age. The result is
// never negative.
func (e *Evidence) readyAge() time.Duration {
	sinceTransition := e.ServerNow.Sub(e.Node.ReadySince)
	return max(min(sinceTransition, e.Observed), 0)
}

// serverTimeAfter returns the API server's current time plus d. It returns zero if the server's time is unknown.
func (e *Evidence) serverTimeAfter(d time.Duration) time.Time {
	if e.ServerNow.IsZero() {
		return time.Time{}
	}
	return e.ServerNow.Add(d)
}

// cachedEvidence returns the evidence for r.nodes[i] that is available without further requests. It leaves out the
// Lease, the infrastructure and the volumes.
func (r *run) cachedEvidence(i int) Evidence {
	node := &r.nodes[i]
	counts := r.summary.forNode(node)
	counts.HighWaterMark = int(r.state.HighWaterMark)
	e := Evidence{
		Policy:           r.Policy,
		Node:             *node,
		IsLocalNode:      node.Name == r.Self,
		ServerNow:        r.serverNow(),
		Counts:           counts,
		ReportError:      r.stateError,
		Paused:           r.paused,
		LastDeletionTime: r.state.LastDeletionTime.Time,
	}

	if r.Members != nil && node.Ready != corev1.ConditionTrue {
		e.AgentAlive = r.Members.Alive(node.Name)
		// The agent may have left a moment ago. Its Node's wait must then restart before Observed is computed below.
		// Fetch the departures after the call to Alive, so that they include every departure that Alive saw.
		r.observeDepartures()
	}

	e.Observed = r.observations.observedFor(node.Name, r.Now())
	if r.dryRun { // a dry run does not wait, so it relies on the timestamps of the conditions alone
		e.Observed = math.MaxInt64
	}
	return e
}

// gatherEvidence returns the evidence for r.nodes[i]. The Lease, the infrastructure and the VolumeAttachments require
// requests. To limit the load, gatherEvidence sends these requests only in some cases:
//   - A normal run sends them if the watched argument is true, which means that the Node's Lease is being polled.
//   - A dry run sends them if the responses can lead to a taint or deletion.
func (r *run) gatherEvidence(ctx context.Context, i int, watched bool) Evidence {
	e := r.cachedEvidence(i)
	node := &r.nodes[i]
	sendRequests := watched
	if r.dryRun {
		e.Lease = LeaseIdle // a dry run does not wait for renewals
		sendRequests = mayLeadToAction(e)
	}
	if !sendRequests {
		return e
	}

	r.addLeaseEvidence(ctx, &e)

	result := r.infrastructure.checkNode(ctx, node, r.nodes)
	e.Infrastructure = result.state
	e.InfrastructureMessage = result.message
	e.ServerNow = r.serverNow() // the requests took time

	// Listing VolumeAttachments is expensive, so do it only if nothing but the prune interval blocks the deletion.
	if d := Decide(e); d.Verdict == Prune || d.Reason == RateLimited {
		volumes, err := r.attachedVolumes(ctx, node.Name)
		if err != nil {
			r.addError(err)
			e.VolumesError = err.Error()
		}
		e.Volumes = volumes
	}
	return e
}

// addLeaseEvidence reads the Lease of e.Node and stores the Lease's state in e. A dry run only verifies that the Lease
// is readable. If the API server is unreachable or overloaded, addLeaseEvidence restarts the waiting period of every
// Node.
func (r *run) addLeaseEvidence(ctx context.Context, e *Evidence) {
	if err := r.pollLease(ctx, e.Node.Name); err != nil {
		e.Lease = LeaseUnknown
		e.LeaseError = err.Error()
		r.addError(err)
		if isTransient(err) {
			r.resetObservations(err.Error())
			e.Observed = 0
		}
		return
	}
	if !r.dryRun { // a dry run keeps the LeaseIdle that gatherEvidence assumes
		e.Lease = r.observations.leaseState(e.Node.Name, r.Now())
	}
}

// mayLeadToAction reports whether an infrastructure check could get the Node tainted or deleted. If not, the caller can
// save the requests for that check.
func mayLeadToAction(e Evidence) bool {
	e.Infrastructure = InfrastructureDeleted // the most permissive state
	v := Decide(e).Verdict
	return v == Taint || v == Prune
}

// attachedVolumes returns the names of the Node's VolumeAttachments. The first successful call lists those of all Nodes,
// and caches them for the rest of the run.
func (r *run) attachedVolumes(ctx context.Context, node string) ([]string, error) {
	if r.volumes != nil {
		return r.volumes[node], nil
	}

	volumes := map[string][]string{}
	opts := metav1.ListOptions{Limit: volumePageSize}
	err := kube.Each(ctx, r.client, kube.Ref{Resource: volumeAttachments}, opts, func(v *storagev1.VolumeAttachment) error {
		volumes[v.Spec.NodeName] = append(volumes[v.Spec.NodeName], v.Name)
		return nil
	})
	if err != nil {
		return nil, err
	}
	r.volumes = volumes
	return volumes[node], nil
}
