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
	Policy Policy
	Node   NodeView
	Own    bool // this agent runs on the Node
	Member bool // the Node's agent is a live gossip member

	ServerNow time.Time     // by the API server's clock
	Observed  time.Duration // time for which Ready was observed unchanged, without an outage or a sign of life
	// UnhealthyObserved is the time for which the unhealthy condition was observed without an outage.
	UnhealthyObserved time.Duration

	Lease                 LeaseState
	Infrastructure        InfrastructureState
	InfrastructureMessage string   // explains Infrastructure
	InfrastructureGroup   string   // API group of the object, for InfrastructureEndsWithNode
	Volumes               []string // names of the Node's VolumeAttachments
	LeaseError            string   // set if the Lease could not be read
	VolumesError          string   // set if VolumeAttachments could not be listed
	ReportError           string   // set if the SweepReport could not be read or written
	Paused                string   // reason for pausing; empty if not paused
	LastDeletionTime      time.Time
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

// cachedEvidence returns the evidence that needs no requests.
func (p *run) cachedEvidence(i int) Evidence {
	n := &p.nodes[i]
	counts := p.nodeCounts.forNode(n)
	counts.HighWaterMark = int(p.state.HighWaterMark)
	e := Evidence{
		Policy: p.Policy, Node: *n, Own: n.Name == p.Self, ServerNow: p.serverNow(),
		Counts: counts, ReportError: p.stateError, Paused: p.paused, LastDeletionTime: p.state.LastDeletionTime.Time,
	}
	if p.Members != nil && n.Ready != corev1.ConditionTrue {
		e.Member = p.Members.Alive(n.Name)
		p.observeDepartures() // after Alive, so that a concurrent departure is not missed
	}
	e.Observed = p.observations.observedFor(n.Name, p.Now())
	e.UnhealthyObserved = p.observations.unhealthyFor(n.Name, p.Now())
	if p.plan {
		e.Observed, e.UnhealthyObserved = math.MaxInt64, math.MaxInt64
	}
	return e
}

// gatherEvidence adds the Lease, infrastructure and volumes of a watched Node to its cached evidence. A plan ignores
// watched, and reads them whenever they can affect the verdict.
func (p *run) gatherEvidence(ctx context.Context, i int, watched bool) Evidence {
	e := p.cachedEvidence(i)
	n := &p.nodes[i]
	if p.plan {
		e.Lease = LeaseIdle
		bestCase := e
		bestCase.Node.Finalizers, bestCase.InfrastructureGroup = []string{"any.example.com/x"}, "any.example.com"
		watched = false
		for _, bestCase.Infrastructure = range []InfrastructureState{InfrastructureGone, InfrastructureEndsWithNode} {
			v := Decide(bestCase).Verdict
			watched = watched || v == Taint || v == Prune
		}
	}
	if !watched {
		return e
	}
	switch err := p.pollLease(ctx, n.Name); {
	case err != nil:
		e.Lease, e.LeaseError = LeaseUnknown, err.Error()
		p.addError(err)
		if isTransient(err) {
			p.resetObservations(err.Error())
			e.Observed, e.UnhealthyObserved = 0, 0
		}
	case p.plan:
	default:
		e.Lease = p.observations.leaseState(n.Name, p.Now())
	}
	result := p.infrastructure.checkNode(ctx, n, p.nodes)
	e.Infrastructure, e.InfrastructureMessage, e.InfrastructureGroup = result.state, result.message, result.group
	e.ServerNow = p.serverNow()
	if d := Decide(e); d.Verdict == Prune || d.Reason == RateLimited {
		e.Volumes, e.VolumesError = p.attachedVolumes(ctx, n.Name)
	}
	return e
}

// attachedVolumes returns the names of the Node's VolumeAttachments, or the reason that they are unknown.
func (p *run) attachedVolumes(ctx context.Context, node string) (names []string, reason string) {
	if p.volumes == nil {
		volumes := map[string][]string{}
		opts := metav1.ListOptions{Limit: volumePageSize}
		err := kube.Each(ctx, p.client, kube.Ref{Resource: volumeAttachments}, opts, func(v *storagev1.VolumeAttachment) error {
			volumes[v.Spec.NodeName] = append(volumes[v.Spec.NodeName], v.Name)
			return nil
		})
		if err != nil {
			p.addError(err)
			return nil, err.Error()
		}
		p.volumes = volumes
	}
	return p.volumes[node], ""
}
