// Package entries reads and removes per-node entries in the maps and lists of shared resources.
package entries

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"

	"go.uber.org/zap"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/verdict"
)

// Store accesses the resources of one target. It is safe for concurrent use.
type Store struct {
	client *kube.Client
	target status.Target
	undo   status.UndoLog
	served atomic.Bool // discovery has confirmed that the resource matches the target
}

// NewStore returns a Store for a completed target.
func NewStore(client *kube.Client, target status.Target, undo status.UndoLog) *Store {
	return &Store{client: client, target: target, undo: undo.ForTarget(target.Name)}
}

// Keys returns the target's resources. Resources that the target names need not exist.
func (s *Store) Keys(ctx context.Context) ([]types.NamespacedName, error) {
	if !s.served.Load() {
		if err := status.CheckServed(ctx, s.client, &s.target); err != nil {
			return nil, err
		}
		s.served.Store(true)
	}
	keys := s.target.FixedKeys()
	if keys != nil {
		return keys, nil
	}
	collection := kube.Ref{Resource: s.target.Resource, Namespace: s.target.Namespace}
	err := kube.EachMetadata(ctx, s.client, collection, metav1.ListOptions{LabelSelector: s.target.LabelSelector}, func(obj *metav1.PartialObjectMetadata) error {
		if len(s.target.Names) == 0 || slices.Contains(s.target.Names, obj.Name) {
			keys = append(keys, types.NamespacedName{Namespace: obj.Namespace, Name: obj.Name})
		}
		return nil
	})
	if err != nil {
		return nil, s.diagnoseNotFound(ctx, err)
	}
	return keys, nil
}

// Read calls visit for each node with entries in a resource, in order of name. It always reads all entries.
func (s *Store) Read(ctx context.Context, key types.NamespacedName, _ sets.Set[string], visit func(*status.Item)) (status.ReadInfo, error) {
	resource, err := s.getResource(ctx, key)
	if err != nil {
		return status.ReadInfo{}, err
	}
	info := status.ReadInfo{
		Object: &corev1.ObjectReference{
			APIVersion: resource.Type.APIVersion, Kind: resource.Type.Kind,
			Namespace: key.Namespace, Name: key.Name, UID: types.UID(resource.UID),
		},
		PathUsage: make([]status.PathUsage, len(s.target.Paths)),
	}
	paths := make([]string, len(s.target.Paths))
	for i, path := range s.target.Paths {
		if paths[i] = path.Path.String(); resource.Found[i] {
			info.PathUsage[i] = status.PathEmpty
		}
	}

	slices.SortStableFunc(resource.Entries, func(a, b document.Entry) int { return strings.Compare(a.Node, b.Node) })
	hash := sha256.New()
	for rest := resource.Entries; len(rest) > 0; {
		item := &status.Item{ID: rest[0].Node, Node: rest[0].Node, Object: info.Object, Resource: resource}
		if resource.Kept() {
			item.Protection = verdict.Keep.Because(verdict.KeptByAnnotation, "the resource has the annotation "+document.KeepAnnotation)
		}
		hash.Reset()
		if resource.Terminating() && s.target.RemovesFinalizers() {
			// Finalizers can no longer be restored, so an earlier approval or grace period does not count.
			fmt.Fprint(hash, "terminating ")
		}
		for ; len(rest) > 0 && rest[0].Node == item.Node; rest = rest[1:] {
			entry := &rest[0]
			item.Size++
			item.Truncated = item.Truncated || entry.Truncated
			item.Paths = slices.Compact(append(item.Paths, paths[entry.PathIndex]))
			info.PathUsage[entry.PathIndex].Observe(entry.Node)
			// The list index is not hashed, because it changes when other entries are added or removed.
			fmt.Fprintf(hash, "%s %d %q %d %s", resource.UID, entry.PathIndex, entry.Key, len(entry.Raw), entry.Raw)
		}
		hash.Sum(item.Hash[:0])
		visit(item)
	}
	return info, nil
}

// Remove removes all items with one JSON Patch, which tests the resource's UID, the keep annotation and each entry.
func (s *Store) Remove(ctx context.Context, batch status.Batch) (map[string]verdict.Decision, error) {
	resource := batch.Items[0].Resource
	var nodes []string
	for _, item := range batch.Items {
		nodes = append(nodes, item.Node)
	}
	entries := resource.EntriesOf(nodes)
	if !s.target.RemoveLastFinalizer && resource.IsDeletedBy(s.target.Paths, entries) {
		return nil, fmt.Errorf("nothing was removed from %s: the batch includes the last finalizer of a terminating resource", resource.NamespacedName)
	}
	log := s.undo.Logger.With(zap.String("namespace", resource.Namespace), zap.String("name", resource.Name))
	if err := s.undo.Write(batch.Reason, s.undoRecords(batch.Items, entries)...); err != nil {
		return nil, fmt.Errorf("nothing was removed from %s: %w", resource.NamespacedName, err)
	}

	patch := s.removalPatch(resource, nodes)
	timeout := s.client.Timeout()
	for _, item := range batch.Items {
		timeout = min(timeout, batch.TimeLeft(item))
	}
	if timeout == 0 {
		log.Info("not removed: the liveness check is out of date")
		return nil, nil
	}
	patchCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := s.client.Patch(patchCtx, s.ref(resource.NamespacedName), s.target.Subresource(), types.JSONPatchType, patch); err != nil {
		log.Info("patch failed", zap.Error(err))
		if applied, err := s.resolveFailure(ctx, resource, nodes, err); !applied {
			return nil, err
		}
	}
	log.Info("removed", zap.Int("entries", len(entries)))
	outcomes := make(map[string]verdict.Decision, len(nodes))
	for _, node := range nodes {
		outcomes[node] = verdict.Decision{Verdict: verdict.Remove}
	}
	return outcomes, nil
}

// resolveFailure reads the resource again to determine why a patch failed. It returns true if the patch was applied
// anyway, and a nil error if a concurrent write failed its preconditions.
func (s *Store) resolveFailure(ctx context.Context, before *document.Resource, nodes []string, patchErr error) (applied bool, err error) {
	ambiguous := kube.IsAmbiguous(patchErr)
	switch {
	case apierrors.IsConflict(patchErr):
		return false, nil
	case !ambiguous && !apierrors.IsInvalid(patchErr):
		return false, s.diagnoseNotFound(ctx, patchErr)
	}
	after, err := s.getResource(ctx, before.NamespacedName)
	switch {
	case ambiguous && err != nil:
		return false, fmt.Errorf("the entries may have been removed: %w", patchErr)
	case err != nil:
		return false, err
	case ambiguous:
		return after.UID == before.UID && len(after.EntriesOf(nodes)) == 0, patchErr
	case bytes.Equal(s.removalPatch(before, nodes), s.removalPatch(after, nodes)):
		// The API server responds with 422 both to a failed test and to a rejected result.
		return false, fmt.Errorf("rejected by the resource's schema, a policy or a webhook: %w", patchErr)
	}
	return false, nil
}

// removalPatch returns the encoded patch that removes the nodes' entries. It is deterministic, so that resolveFailure
// can compare two patches.
func (s *Store) removalPatch(resource *document.Resource, nodes []string) []byte {
	entries := resource.EntriesOf(nodes)
	slices.SortFunc(entries, func(a, b document.Entry) int { return strings.Compare(a.Key, b.Key) })
	return document.Encode(document.RemovalPatch(resource, s.target.Paths, entries))
}

// undoRecords returns one record for each item.
func (s *Store) undoRecords(items []*status.Item, entries []document.Entry) []status.UndoRecord {
	byNode := map[string][]status.RemovedEntry{}
	for i, manager := range items[0].Resource.FieldManagers(s.target.Paths, entries) {
		entry := &entries[i]
		removed := status.RemovedEntry{Path: s.target.Paths[entry.PathIndex].Path.String(), Value: entry.Raw, FieldManager: manager}
		if entry.Index < 0 {
			removed.Key = &entry.Key
		} else {
			removed.Index = &entry.Index
		}
		byNode[entry.Node] = append(byNode[entry.Node], removed)
	}
	records := make([]status.UndoRecord, len(items))
	for i, item := range items {
		records[i] = s.target.NewUndoRecord(item)
		records[i].Entries = byNode[item.Node]
	}
	return records
}

// getResource reads and parses a resource.
func (s *Store) getResource(ctx context.Context, key types.NamespacedName) (*document.Resource, error) {
	body, err := s.client.GetRaw(ctx, s.ref(key))
	if err != nil {
		return nil, s.diagnoseNotFound(ctx, err)
	}
	resource, err := document.ParseResource(body, s.target.Paths)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", key, err)
	}
	if resource.NamespacedName != key {
		return nil, fmt.Errorf("%s: the server returned %s instead", key, resource.NamespacedName)
	}
	return resource, nil
}

// diagnoseNotFound replaces a 404 for the resource type with its cause, and returns other errors unchanged.
func (s *Store) diagnoseNotFound(ctx context.Context, err error) error {
	if !apierrors.IsNotFound(err) {
		return err
	}
	s.served.Store(false) // the CRD may have been changed or uninstalled
	return status.DiagnoseNotServed(ctx, s.client, &s.target, err)
}

func (s *Store) ref(key types.NamespacedName) kube.Ref {
	return kube.Ref{Resource: s.target.Resource, Namespace: key.Namespace, Name: key.Name}
}
