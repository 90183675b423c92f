package noderecovery

import (
	"context"
	"math"

	corev1 "k8s.io/api/core/v1"

	"github.com/unstale/unstale/status/kube"
)

// cachedEvidence returns the evidence for r.nodes[i] that needs no requests: all but the Lease, the infrastructure and
// the volumes.
func (r *run) cachedEvidence(i int) Evidence {
	node := &r.nodes[i]
	e := Evidence{
		Policy:           r.Policy,
		Node:             *node,
		IsLocalNode:      node.Name == r.Self,
		ServerNow:        r.ServerNow(),
		Counts:           r.summary.forNode(node),
		ReportError:      r.stateError,
		Paused:           r.paused,
		LastDeletionTime: r.state.LastDeletionTime.Time,
	}
	e.Counts.HighWaterMark = int(r.state.HighWaterMark)

	if r.Members != nil && node.Ready != corev1.ConditionTrue {
		e.AgentAlive = r.Members.Alive(node.Name)
		// The agent may have left a moment ago. Its Node's wait must then restart before Observed is computed below.
		// Fetch the departures after the call to Alive, so that they include every departure that Alive saw.
		r.observeDepartures()
	}

	e.Observed = r.observations.observedFor(node.Name, r.Now())
	if r.dryRun { // a dry run does not wait, so it relies on the timestamp of the condition alone
		e.Observed = math.MaxInt64
	}
	return e
}

// gatherEvidence adds the Lease, the infrastructure and the volumes to cachedEvidence. To limit the load, it sends requests only
// for a watched Node, once for each new candidate or, in a dry run, if the responses can lead to an action.
func (r *run) gatherEvidence(ctx context.Context, i int, watched bool) Evidence {
	e := r.cachedEvidence(i)
	if r.dryRun {
		e.Lease = LeaseIdle // a dry run does not wait for renewals, and only verifies that the Lease is readable
		permissive := e
		permissive.Infrastructure = InfrastructureDeleted
		if v := Decide(permissive).Verdict; v != Taint && v != Prune {
			return e
		}
		return r.checkCandidate(ctx, e)
	}

	// Thousands of new candidates must leave time for the actions, so some of them may have to wait for the next run. A minority
	// would discard its results anyway.
	mayCheckMore := r.Now().Sub(r.startTime) < maxEvidenceAge/3 && !e.Counts.inMinority()
	observed := r.observations.byNode[e.Node.Name]
	e.Infrastructure = InfrastructureUnknown // announces nothing without a check
	switch {
	case observed == nil: // an outage during this run has restarted all waits
	case watched || (observed.lastCheck == nil && mayCheckMore):
		e = r.checkCandidate(ctx, e)
		observed.lastCheck = new(e.MachineEvidence)
	case observed.lastCheck != nil:
		// This is good enough for an announcement. It allows no action, because the Lease stays pending.
		e.MachineEvidence = *observed.lastCheck
	}
	return e
}

// checkCandidate sends the requests of gatherEvidence.
func (r *run) checkCandidate(ctx context.Context, e Evidence) Evidence {
	node := &e.Node
	if err := r.pollLease(ctx, node.Name); err != nil {
		e.Lease = LeaseUnknown
		e.LeaseError = err.Error()
		r.addError(err)
		if kube.IsTransient(err) {
			r.resetObservations(err.Error())
			e.Observed = 0
		}
	} else if !r.dryRun {
		e.Lease = r.observations.leaseState(node.Name, r.Now())
	}

	result := r.infrastructure.checkNode(ctx, node, r.nodes)
	if kube.IsDenied(result.err) {
		r.addError(result.err)
	}
	e.Infrastructure = result.state
	e.InfrastructureMessage = result.message
	e.ServerNow = r.ServerNow() // the requests took time

	// Listing volumes is expensive, so do it only if nothing but the prune interval blocks the deletion, and only once per run.
	if d := Decide(e); r.volumes == nil && (d.Verdict == Prune || d.Reason == RateLimited) {
		r.volumes = listVolumes(ctx, r.client, r.nodes)
	}
	switch {
	case r.volumes == nil:
	case r.volumes.err != nil:
		r.addError(r.volumes.err)
		e.VolumesError = r.volumes.err.Error()
	default:
		e.Volumes, e.LocalClaims = r.volumes.attachments[node.Name], r.volumes.localClaims[node.Name]
	}
	return e
}
