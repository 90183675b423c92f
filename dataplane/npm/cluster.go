package npm

import (
	"context"

	"github.com/unstale/unstale/dataplane/podip"
)

// Cluster queries the API server, without a cache. Its methods fail if the pod no longer exists, and may be called concurrently.
type Cluster interface {
	// GetPod reads a pod without truncating its identity.
	GetPod(context.Context, podip.PodRef) (podip.Pod, error)
	// ListPoliciesForPod returns the names of the NetworkPolicies that select the pod.
	ListPoliciesForPod(context.Context, podip.PodRef) ([]string, error)
}
