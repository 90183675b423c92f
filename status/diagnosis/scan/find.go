package scan

import (
	"context"
	"encoding/json"
	"errors"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	utiljson "k8s.io/apimachinery/pkg/util/json"

	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
)

// pageSize is the page size of a scan's lists, and is the same as kubectl's. With smaller pages, the API server needs
// considerably more CPU time for a large collection. A resource whose pages time out is reported as not checked.
const pageSize = 500

// maxBytesPerResource limits how much of one resource is read. The reports of security scanners can add up to
// gigabytes.
const maxBytesPerResource = 64 << 20

// ReadNodes loads the tracker, and returns the Nodes from the same list. It fails if there are no Nodes.
func ReadNodes(ctx context.Context, tracker *liveness.Tracker) (Nodes, error) {
	nodes := Nodes{}
	tracker.LoadAndVisit(ctx, func(node *metav1.PartialObjectMetadata) {
		nodes[node.Name] = node.CreationTimestamp.Time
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

// Find loads the tracker, lists a resource, and returns the locations that appear to hold node names. It stops early after
// 64 MiB, or if the resource has too many distinct names. It needs one existing Node fewer than Cluster does, because
// the user has chosen the resource. It also includes the names that appear to be correct, because a target would cover them.
func Find(ctx context.Context, client *kube.Client, tracker *liveness.Tracker, resource kube.APIResource, scope Scope) (FindResult, error) {
	nodes, err := ReadNodes(ctx, tracker)
	if err != nil {
		return FindResult{}, err
	}
	s := newScanner(newNodeNames(nodes, tracker), resource.Kind)
	s.minExisting--
	s.includeFinished, s.includeForeign = true, true
	found, err := s.scan(ctx, client, resource, scope)
	return found, kube.Explain(err)
}

func (s *scanner) scan(ctx context.Context, client *kube.Client, resource kube.APIResource, scope Scope) (FindResult, error) {
	collection := kube.Ref{Resource: resource.GroupVersionResource, Namespace: scope.Namespace}
	opts := metav1.ListOptions{LabelSelector: scope.LabelSelector, Limit: pageSize}
	if err := kube.Each(ctx, client, collection, opts, s.add); err != nil {
		return FindResult{}, err
	}
	return s.result(), nil
}

// add records one object. It returns kube.ErrStop once a limit is reached.
func (s *scanner) add(raw *json.RawMessage) error {
	s.bytesRead += len(*raw)
	if s.bytesRead > maxBytesPerResource || s.tracked > maxTrackedNames {
		s.incomplete = true
		return kube.ErrStop
	}
	// A spec or status of another shape is an error, but the other fields are still decoded.
	var obj object
	if err := utiljson.Unmarshal(*raw, &obj); err != nil && obj.Metadata.Name == "" {
		return err
	}
	s.addObject(&obj)
	return nil
}

func (s *scanner) result() FindResult {
	return FindResult{Locations: s.locations(), Complete: !s.incomplete, HasShortenedFinalizers: s.hasShortenedFinalizers()}
}
