package liveness

import (
	"context"
	"errors"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"

	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/status/kube"
)

// nodePageSize is client-go's default page size.
const nodePageSize = 500

var errNoNodes = errors.New("the API server lists no Node at all, so a missing Node is not evidence of a deletion")

// ProbeNodeWatch returns an error if the client cannot list and watch Nodes. It reads at most one Node.
func ProbeNodeWatch(ctx context.Context, client *kube.Client) error {
	ctx, cancel := context.WithTimeout(kube.WithoutLogging(ctx), deadline.Of(kube.CheckTimeout))
	defer cancel()
	list, err := client.Metadata.Resource(kube.Nodes).List(ctx, metav1.ListOptions{Limit: 1})
	if err != nil {
		return fmt.Errorf("list nodes: %w", err)
	}
	w, err := nodeAPI{client: client}.WatchWithContext(ctx, metav1.ListOptions{ResourceVersion: list.ResourceVersion})
	if err != nil {
		return err
	}
	w.Stop()
	return nil
}

// nodeAPI reads the metadata of Nodes.
type nodeAPI struct {
	client *kube.Client
	// visit, if set, is called with the complete metadata of each listed Node.
	visit func(*metav1.PartialObjectMetadata)
}

// ListWithContext returns one page of Nodes, reduced to their names, UIDs and hostname labels.
func (a nodeAPI) ListWithContext(ctx context.Context, opts metav1.ListOptions) (runtime.Object, error) {
	opts.Limit = nodePageSize
	list, err := a.client.Metadata.Resource(kube.Nodes).List(ctx, opts)
	if err != nil {
		return nil, fmt.Errorf("list nodes: %w", err)
	}
	// Drop the other metadata now, because the Reflector keeps all pages in memory until the list is complete.
	for i, node := range list.Items {
		if a.visit != nil {
			a.visit(&list.Items[i])
		}
		list.Items[i].ObjectMeta = metav1.ObjectMeta{
			Name:   node.Name,
			UID:    node.UID,
			Labels: map[string]string{corev1.LabelHostname: node.Labels[corev1.LabelHostname]},
		}
	}
	return list, nil
}

func (a nodeAPI) WatchWithContext(ctx context.Context, opts metav1.ListOptions) (watch.Interface, error) {
	w, err := a.client.Metadata.Resource(kube.Nodes).Watch(ctx, opts)
	if err != nil {
		return nil, fmt.Errorf("watch nodes: %w", err)
	}
	return w, nil
}

// exists gets a Node. Only the API server's own NotFound counts as absence; a 404 from a proxy is returned as an error.
func (a nodeAPI) exists(ctx context.Context, name string) (bool, error) {
	_, err := a.client.GetMetadata(ctx, kube.Ref{Resource: kube.Nodes, Name: name})
	if kube.IsNotFound(err) {
		return false, nil
	}
	return err == nil, err
}
