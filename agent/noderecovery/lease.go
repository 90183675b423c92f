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
	LeasePending LeaseState = iota // not read yet, or observed for less than settlePeriod
	LeaseIdle                      // unchanged or missing for settlePeriod
	LeaseChanged                   // renewed within settlePeriod
	LeaseUnknown                   // the read failed
)

// pollLeases reads the Leases of the watched Nodes between Node lists.
func (r *Recovery) pollLeases(ctx context.Context) {
	r.observeMembers() // in a minority, the reads below record nothing until the next Node list
	for _, name := range r.watched {
		err := r.pollLease(ctx, name)
		if ctx.Err() != nil {
			return
		}
		if kube.IsTransient(err) { // other errors are reported by the next list, which reads the Lease again
			r.resetObservations(err.Error())
			return
		}
	}
}

// pollLease records the version of a Node's Lease. A missing Lease counts as unchanged while it stays missing.
func (r *Recovery) pollLease(ctx context.Context, name string) error {
	ref := kube.Ref{Resource: leases, Namespace: corev1.NamespaceNodeLease, Name: name}
	var lease *metav1.PartialObjectMetadata
	err := retryRead(ctx, func() (err error) {
		lease, err = r.client.GetMetadata(ctx, ref)
		return err
	})
	switch {
	case kube.IsNotFound(err):
		r.observations.observeLease(name, "none", r.Now())
	case err != nil:
		return err
	default:
		r.observations.observeLease(name, string(lease.UID)+" "+lease.ResourceVersion, r.Now())
	}
	return nil
}
