package noderecovery

import (
	"context"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/util/retry"

	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/status/kube"
)

const (
	// pageSize keeps pages small. A full Node with its image list takes 10 to 30 kB.
	pageSize = 100
	// writeTimeout limits a single write.
	writeTimeout = 5 * time.Second
)

// retryRead retries once after a transient error or an expired continue token, because a failed read restarts the wait
// of every Node.
func retryRead(ctx context.Context, read func() error) error {
	retriable := func(err error) bool {
		return ctx.Err() == nil && (kube.IsTransient(err) || apierrors.IsResourceExpired(err))
	}
	return retry.OnError(wait.Backoff{Duration: 100 * time.Millisecond, Jitter: 1, Steps: 2}, retriable, read)
}

func getObject[T any](ctx context.Context, client *kube.Client, ref kube.Ref, obj *T) error {
	ctx, cancel := context.WithTimeout(ctx, deadline.Of(kube.CheckTimeout))
	defer cancel()
	return client.Get(ctx, ref, obj)
}

func objectRef(resource schema.GroupVersionResource, name types.NamespacedName) kube.Ref {
	return kube.Ref{Resource: resource, Namespace: name.Namespace, Name: name.Name}
}

func nodeRef(name string) kube.Ref { return kube.Ref{Resource: kube.Nodes, Name: name} }
