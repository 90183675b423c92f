package scan

import (
	"context"
	"encoding/json"
	"errors"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status/kube"
)

// maxBytesPerResource limits how much of one resource is read. The reports of security scanners can add up to
// gigabytes, and a sample is enough to detect node names.
const maxBytesPerResource = 64 << 20

// ReadNodes lists the cluster's Nodes. It returns an error if there are none.
func ReadNodes(ctx context.Context, client *kube.Client) (Nodes, error) {
	return visitNodes(ctx, client, func(*metav1.PartialObjectMetadata) {})
}

// visitNodes is like ReadNodes, but also calls visit for each Node.
func visitNodes(ctx context.Context, client *kube.Client, visit func(*metav1.PartialObjectMetadata)) (Nodes, error) {
	nodes := Nodes{}
	collection := kube.Ref{Resource: kube.Nodes}
	err := kube.EachMetadata(ctx, client, collection, metav1.ListOptions{}, func(node *metav1.PartialObjectMetadata) error {
		nodes[node.Name] = node.CreationTimestamp.Time
		visit(node)
		return nil
	})
	if err != nil {
		return nil, kube.Explain(err)
	}
	if len(nodes) == 0 {
		return nil, errors.New("the API server returned no Nodes")
	}
	return nodes, nil
}

// Find lists a resource and returns the locations that appear to hold node names: maps and lists in the status,
// finalizers, or the names of the objects. complete is false if it stopped reading after 64 MiB, or because the resource
// has too many distinct names. The locations then describe only the objects that it read.
func Find(ctx context.Context, client *kube.Client, nodes Nodes, resource kube.APIResource,
	scope Scope) (locations []Location, complete bool, err error) {
	s := newScanner(nodes)
	bytesRead := 0
	complete = true

	collection := kube.Ref{Resource: resource.GroupVersionResource, Namespace: scope.Namespace}
	opts := metav1.ListOptions{LabelSelector: scope.LabelSelector}
	err = kube.Each(ctx, client, collection, opts, func(raw *json.RawMessage) error {
		bytesRead += len(*raw)
		if bytesRead > maxBytesPerResource || s.tracked > maxTrackedNames {
			complete = false
			return kube.ErrStop
		}
		var obj object
		if err := json.Unmarshal(*raw, &obj); err != nil {
			return err
		}
		s.addObject(&obj)
		return nil
	})
	if err != nil {
		return nil, false, err
	}
	return s.locations(), complete, nil
}
