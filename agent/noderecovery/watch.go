package noderecovery

import (
	"context"
	"errors"

	"go.uber.org/zap"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/tools/cache"
	watchtools "k8s.io/client-go/tools/watch"

	"github.com/unstale/unstale/internal/sleep"
	"github.com/unstale/unstale/status/kube"
)

// WatchNodes sends to changed, without blocking, whenever a Node fails or recovers, a failed Node changes, or such an
// event may have been missed. It returns when ctx is done. The receiver should call Recovery.ListSoon. The watch is never
// evidence: if it fails, the periodic list finds the change.
func WatchNodes(ctx context.Context, client *kube.Client, log *zap.Logger, changed chan<- struct{}) {
	notify := func() { sleep.Wake(changed) }
	for ctx.Err() == nil {
		err := watchNodes(kube.WithoutLogging(ctx), client, notify)
		if ctx.Err() == nil && !apierrors.IsResourceExpired(err) {
			log.Warn("failed to watch Nodes, so a failed Node may be noticed late; retrying", zap.Error(err))
		}
		_ = sleep.For(ctx, leasePollInterval)
	}
}

func watchNodes(ctx context.Context, client *kube.Client, notify func()) error {
	listCtx, cancel := context.WithTimeout(ctx, client.Timeout())
	defer cancel()
	list, err := client.Metadata.Resource(kube.Nodes).List(listCtx, metav1.ListOptions{Limit: 1}) // for its resourceVersion
	if err != nil {
		return err
	}
	nodes := &cache.ListWatch{WatchFuncWithContext: client.Dynamic.Resource(kube.Nodes).Watch}
	w, err := watchtools.NewRetryWatcherWithContext(ctx, list.ResourceVersion, nodes)
	if err != nil {
		return err
	}
	defer w.Stop()
	notify()

	for event := range w.ResultChan() {
		object, ok := event.Object.(*unstructured.Unstructured)
		if !ok {
			return apierrors.FromObject(event.Object)
		}
		var node corev1.Node
		if err := runtime.DefaultUnstructuredConverter.FromUnstructured(object.Object, &node); err != nil {
			return err
		}
		// A Node that recovers still has the unreachable taint when its condition changes.
		view, _ := newNodeView(&node)
		if view.Ready == corev1.ConditionUnknown || view.hasTaint(corev1.TaintNodeUnreachable) || view.hasOwnTaint() {
			notify()
		}
	}
	return errors.New("the watch has ended")
}
