package scan

import (
	"context"
	"encoding/json"
	"errors"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
)

// pageSize is the page size of a scan's lists, and is the same as kubectl's. With smaller pages, the API server needs
// considerably more CPU time for a large collection. A resource whose pages time out is reported as not checked.
const pageSize = 500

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
		return nil, errors.New("the API server returned no Nodes; " + liveness.NoNodesRemedy)
	}
	return nodes, nil
}

// FindResult is the result of Find.
type FindResult struct {
	Resource kube.APIResource
	// Locations lists the fields that appear to hold node names, sorted by path.
	Locations []Location
	// OtherFields lists the remaining fields that name an existing Node, such as spec.nodes[], sorted.
	OtherFields []string
	// Complete is false if Find stopped early or skipped deeply nested fields. Locations then describes only what was read.
	Complete bool
}

// IsPartlyCovered reports whether the generated targets would leave out some of the node names.
func (f *FindResult) IsPartlyCovered() bool {
	return len(f.OtherFields) > 0 || slices.ContainsFunc(f.Locations, func(l Location) bool {
		return l.Unsupported(f.Resource) != "" || len(l.Holds.OtherOwners)+len(l.Holds.Reasons) > 0
	})
}

// IsOffLimits is true for the resources that never get a generated target, because removing their objects is not safe.
func IsOffLimits(resource kube.APIResource) bool {
	isNodeOrSecret := resource.Group == "" && slices.Contains([]string{"nodes", "secrets"}, resource.Resource)
	return isNodeOrSecret || status.DeletionRisk(resource.GroupResource()) != ""
}

// Find lists the Nodes and a resource, and returns the locations that appear to hold node names. It stops early after
// 64 MiB, or if the resource has too many distinct names. It needs one existing Node fewer than Cluster does, because
// the user has chosen the resource. It also includes the names that appear to be correct, because a target would cover them.
// reportOnly lists those of all built-in presets.
func Find(ctx context.Context, client *kube.Client, resource kube.APIResource, scope Scope, reportOnly []ReportOnly) (FindResult, error) {
	tracker := liveness.NewTracker(client, nil)
	nodes, err := ReadNodes(ctx, tracker)
	if err != nil {
		return FindResult{}, err
	}
	t := newSurvey(newTally(newNodeNames(nodes, tracker), resource, nil))
	t.reportOnly = ReportOnlyFor(reportOnly, resource)
	if err := scope.each(ctx, client, resource, t.onlyLabels, t.add); err != nil {
		return FindResult{}, kube.Explain(err)
	}
	locations := t.locations(initQuery)
	owners := lazyStorageOwners(ctx, client, scope.Namespace)
	for i := range locations {
		if l := &locations[i]; l.needsStorageCheck() {
			l.StorageRisk, l.StorageCheckFailed = storageRisk(owners(), resource)
			l.Holds = t.ownerships[l.place].holds(resource, l.Path)
		}
	}
	return FindResult{Resource: resource, Locations: mergeConditions(locations), OtherFields: t.otherFields(locations), Complete: !t.incomplete}, ctx.Err()
}

var configMaps = corev1.SchemeGroupVersion.WithResource("configmaps")

// traits says how discovery treats a resource.
type traits struct {
	// isDiscovered is true if a scan looks for per-node state in the resource.
	isDiscovered bool
	// onlyLabels is true if the rest of an object is its user's data, so that only the metadata is read.
	onlyLabels bool
	// isShared is true if all products use the resource, so that what one label shows says nothing about another.
	isShared bool
}

func traitsOf(resource kube.APIResource) traits {
	if resource.GroupVersionResource == configMaps {
		return traits{isDiscovered: true, onlyLabels: true, isShared: true}
	}
	return traits{isDiscovered: resource.IsCustom()}
}

func (s Scope) each(ctx context.Context, client *kube.Client, resource kube.APIResource, onlyMetadata bool, fn func(*json.RawMessage) error) error {
	collection := kube.Ref{Resource: resource.GroupVersionResource, Namespace: s.Namespace}
	opts := metav1.ListOptions{LabelSelector: s.LabelSelector, Limit: pageSize}
	if !onlyMetadata {
		return kube.Each(ctx, client, collection, opts, fn)
	}
	return kube.EachMetadata(ctx, client, collection, opts, func(obj *metav1.PartialObjectMetadata) error {
		raw, err := json.Marshal(obj)
		if err != nil {
			return err
		}
		return fn(new(json.RawMessage(raw)))
	})
}
