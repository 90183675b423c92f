package noderecovery

import (
	"context"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status/kube"
)

// LeaseState is the result of polling a Node's Lease.
type LeaseState int

// Valid Lease states.
const (
	LeasePending LeaseState = iota // not read yet, or observed for less than leaseQuietPeriod
	LeaseIdle                      // unchanged or missing for leaseQuietPeriod
	LeaseChanged                   // renewed within leaseQuietPeriod
	LeaseUnknown                   // the read failed
)

// pollLeases reads the Leases of the watched Nodes between two Node lists, and schedules an early list if one was
// renewed. It discards all observations if the API server or most agents are unreachable.
func (r *Recovery) pollLeases(ctx context.Context) {
	if r.inMinority() {
		r.resetObservations("too few agents are reachable")
	}
	for _, name := range r.watched {
		renewed := r.observations.leaseState(name, r.Now()) == LeaseChanged
		err := r.pollLease(ctx, name)
		switch {
		case ctx.Err() != nil:
			return
		case isTransient(err):
			r.resetObservations(err.Error())
			return
		case !renewed && r.observations.leaseState(name, r.Now()) == LeaseChanged:
			// The kubelet has recovered, so the taint may need to be removed soon.
			r.listBefore(r.Now().Add(leasePollInterval))
		}
	}
}

// pollLease records the current version of a Node's Lease.
func (r *Recovery) pollLease(ctx context.Context, name string) error {
	var lease *metav1.PartialObjectMetadata
	err := retryRead(ctx, func() (err error) {
		lease, err = r.client.GetMetadata(ctx, kube.Ref{Resource: leases, Namespace: corev1.NamespaceNodeLease, Name: name})
		return err
	})
	if kube.IsNotFound(err) {
		r.observations.observeLease(name, "none", r.Now())
		return nil
	}
	if err != nil {
		return err
	}
	r.observations.observeLease(name, string(lease.UID)+" "+lease.ResourceVersion, r.Now())
	return nil
}
