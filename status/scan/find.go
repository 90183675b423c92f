package scan

import (
	"context"
	"encoding/json"
	"errors"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
)

// pageSize is the page size of a scan's lists, and is the same as kubectl's. With smaller pages, the API server needs
// considerably more CPU time for a large collection. A resource whose pages time out is reported as not checked.
const pageSize = 500

// maxBytesPerResource limits how much of one resource is read. The reports of security scanners can add up to
// gigabytes, and a sample is enough to detect node names.
const maxBytesPerResource = 64 << 20

// ReadNodes loads the tracker, and returns the Nodes from the same list. It also calls visit for each Node, unless visit
// is nil. It fails if there are no Nodes.
func ReadNodes(ctx context.Context, tracker *liveness.Tracker, visit func(*metav1.PartialObjectMetadata)) (Nodes, error) {
	nodes := Nodes{}
	tracker.LoadAndVisit(ctx, func(node *metav1.PartialObjectMetadata) {
		nodes[node.Name] = node.CreationTimestamp.Time
		if visit != nil {
			visit(node)
		}
	})
	if err := tracker.WatchErr(); err != nil {
		return nil, kube.Explain(err)
	}
	if len(nodes) == 0 {
		return nil, errors.New("the API server returned no Nodes")
	}
	return nodes, nil
}

// FindResult is the result of Find.
type FindResult struct {
	// Locations lists the fields that appear to hold node names, sorted by path.
	Locations []Location
	// Complete is false if Find stopped early or skipped deeply nested fields. Locations then describes only what was read.
	Complete bool
	// HasShortenedFinalizers is true if a finalizer is at the length limit and names no existing Node. It may hold a
	// truncated or hashed node name, which Find cannot attribute to a node.
	HasShortenedFinalizers bool
}

// Find lists a resource and returns the locations that appear to hold node names: maps and lists in the status,
// finalizers, or the names of the objects. It stops early after 64 MiB, or if the resource has too many distinct names.
func Find(ctx context.Context, client *kube.Client, nodes Nodes, resource kube.APIResource, scope Scope) (FindResult, error) {
	return newScanner(nodes).scan(ctx, client, resource, scope)
}

func (s *scanner) scan(ctx context.Context, client *kube.Client, resource kube.APIResource, scope Scope) (FindResult, error) {
	bytesRead := 0
	complete := true

	collection := kube.Ref{Resource: resource.GroupVersionResource, Namespace: scope.Namespace}
	opts := metav1.ListOptions{LabelSelector: scope.LabelSelector, Limit: pageSize}
	err := kube.Each(ctx, client, collection, opts, func(raw *json.RawMessage) error {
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
		return FindResult{}, err
	}
	return FindResult{Locations: s.locations(), Complete: complete && !s.skippedDeep, HasShortenedFinalizers: s.hasShortenedFinalizers()}, nil
}
