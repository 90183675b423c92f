package noderecovery

import (
	"context"
	"errors"
	"net"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/util/retry"

	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/status/kube"
)

// readBackoff retries a read once, because a failed read restarts the observation period of every Node.
var readBackoff = wait.Backoff{Duration: 100 * time.Millisecond, Jitter: 1, Steps: 2}

// isTransient reports whether err indicates an unreachable or overloaded API server rather than a rejected request.
func isTransient(err error) bool {
	return kube.IsAmbiguous(err) || apierrors.IsTooManyRequests(err)
}

// isUnreachable reports whether err is a transient error that came from the network or the API server. Unlike isTransient,
// it excludes client-side errors, such as a malformed reference in one object, which say nothing about the cluster.
func isUnreachable(err error) bool {
	var netErr net.Error
	var apiStatus apierrors.APIStatus
	return isTransient(err) && (errors.As(err, &netErr) || errors.As(err, &apiStatus))
}

// retryRead calls read, and calls it once more after a transient error or an expired continue token.
func retryRead(ctx context.Context, read func() error) error {
	retriable := func(err error) bool {
		return ctx.Err() == nil && (isTransient(err) || apierrors.IsResourceExpired(err))
	}
	return retry.OnError(readBackoff, retriable, read)
}

// getObject reads an object into obj within kube.CheckTimeout.
func getObject(ctx context.Context, client *kube.Client, ref kube.Ref, obj any) error {
	ctx, cancel := context.WithTimeout(ctx, deadline.Of(kube.CheckTimeout))
	defer cancel()
	return client.Get(ctx, ref, obj)
}

func objectRef(resource schema.GroupVersionResource, name types.NamespacedName) kube.Ref {
	return kube.Ref{Resource: resource, Namespace: name.Namespace, Name: name.Name}
}

func nodeRef(name string) kube.Ref { return kube.Ref{Resource: kube.Nodes, Name: name} }
