// Package entries reads and removes per-node entries in the maps and lists of shared resources.
package entries

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/tools/cache"
	"k8s.io/utils/clock"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
)

// Store accesses the resources of one target. It is safe for concurrent use.
type Store struct {
	client *kube.Client
	target status.Target
	undo   status.UndoLog
	served atomic.Bool // discovery has confirmed that the resource matches the target
	listed []byte      // if set, the JSON of the only resource that Read can read; see Each
	clock  clock.PassiveClock
	// losslessAt is when the last successful status.CheckLossless started.
	losslessAt atomic.Pointer[time.Time]
}

// NewStore returns a Store for a completed target.
func NewStore(client *kube.Client, target status.Target, undo status.UndoLog, clk clock.PassiveClock) *Store {
	undo.Now = client.Timestamp
	return &Store{client: client, target: target, undo: undo.ForTarget(target.Name), clock: clk}
}

// Keys returns the namespace and name of each of the target's resources. If the target has FixedKeys, Keys returns
// those without a list request, even if the resources do not exist. Keys fails if the API server does not serve the
// resource type.
func (s *Store) Keys(ctx context.Context) ([]types.NamespacedName, error) {
	if !s.served.Load() {
		if err := status.CheckServed(ctx, s.client, &s.target); err != nil {
			return nil, err
		}
		s.served.Store(true)
	}
	if keys := s.target.FixedKeys(); keys != nil {
		return keys, nil
	}

	var keys []types.NamespacedName
	collection := kube.Ref{Resource: s.target.Resource, Namespace: s.target.Namespace}
	opts := metav1.ListOptions{LabelSelector: s.target.LabelSelector}
	err := kube.EachMetadata(ctx, s.client, collection, opts, func(obj *metav1.PartialObjectMetadata) error {
		if s.selects(obj) {
			keys = append(keys, types.NamespacedName{Namespace: obj.Namespace, Name: obj.Name})
		}
		return nil
	})
	if err != nil {
		return nil, s.diagnoseNotFound(ctx, err)
	}
	return keys, nil
}

// Each lists the target's resources in full, and calls fn with the key of each, and with a Store that reads it without
// another request. That Store is only for reading. Each fails if the API server does not serve the resource type.
func (s *Store) Each(ctx context.Context, fn func(types.NamespacedName, *Store)) error {
	if err := status.CheckServed(ctx, s.client, &s.target); err != nil {
		return err
	}
	collection := kube.Ref{Resource: s.target.Resource, Namespace: s.target.Namespace}
	opts := metav1.ListOptions{LabelSelector: s.target.LabelSelector, Limit: 100} // a resource can have megabytes of entries
	return s.diagnoseNotFound(ctx, kube.Each(ctx, s.client, collection, opts, func(raw *json.RawMessage) error {
		obj, err := kube.DecodeMetadata(*raw)
		if err == nil && s.selects(obj) {
			fn(types.NamespacedName{Namespace: obj.Namespace, Name: obj.Name}, &Store{target: s.target, listed: *raw})
		}
		return err
	}))
}

func (s *Store) selects(obj *metav1.PartialObjectMetadata) bool {
	if len(s.target.Names) > 0 {
		return slices.Contains(s.target.Names, obj.Name)
	}
	// Each key costs a GET, and few resources have a given annotation.
	return slices.ContainsFunc(s.target.Paths, func(p document.EntryPath) bool {
		return len(p.Keys) == 0 || slices.ContainsFunc(p.Keys, func(key string) bool { return obj.Annotations[key]+obj.Labels[key] != "" })
	})
}

// Read gets a resource, groups its entries into one item per node, and calls visit for each item in order of node name.
func (s *Store) Read(ctx context.Context, key types.NamespacedName, visit func(*status.Item)) (status.ReadInfo, error) {
	resource, err := s.getResource(ctx, key)
	if err != nil {
		return status.ReadInfo{}, err
	}
	// The list that found the resource can be minutes old.
	if selector, err := labels.Parse(s.target.LabelSelector); err != nil || !selector.Matches(labels.Set(resource.Labels)) {
		resource.Entries = nil
	}
	object := &corev1.ObjectReference{
		APIVersion: resource.Type.APIVersion,
		Kind:       resource.Type.Kind,
		Namespace:  key.Namespace,
		Name:       key.Name,
		UID:        types.UID(resource.UID),
	}
	pathNames := make([]string, len(s.target.Paths))
	for i, path := range s.target.Paths {
		pathNames[i] = path.Path.String()
	}

	usage := make([]status.PathUsage, len(resource.Found))
	for i, found := range resource.Found {
		if found {
			usage[i] = status.PathEmpty
		}
	}

	slices.SortStableFunc(resource.Entries, func(a, b document.Entry) int { return strings.Compare(a.Node, b.Node) })
	hasher := sha256.New()
	for rest := resource.Entries; len(rest) > 0; {
		item := &status.Item{ID: rest[0].Node, Node: rest[0].Node, Object: object, Resource: resource}
		if resource.Kept() {
			item.Protection = verdict.Keep.Because(verdict.KeptByAnnotation, "the resource has the annotation "+document.KeepAnnotation)
		}

		// A new hash restarts the item's grace period, and voids a user's approval to remove it.
		hasher.Reset()
		if resource.Terminating() && s.target.RemovesFinalizers() {
			fmt.Fprint(hasher, "terminating ") // finalizers can no longer be restored
		}
		first := rest
		for ; len(rest) > 0 && rest[0].Node == item.Node; rest = rest[1:] {
			entry := &rest[0]
			usage[entry.PathIndex].Observe(entry.Node)
			if entry.Node == "" && s.target.Paths[entry.PathIndex].InMetadata() {
				continue // an ordinary label, annotation or finalizer
			}
			item.Truncated = item.Truncated || entry.Truncated
			item.Paths = append(item.Paths, pathNames[entry.PathIndex])
			item.Bytes += len(pathNames[entry.PathIndex]) + len(entry.Key) + len(entry.Raw)
			// The list index is not hashed, because it changes when other entries are added or removed.
			fmt.Fprintf(hasher, "%s %d %q %d %s", resource.UID, entry.PathIndex, entry.Key, len(entry.Raw), entry.Raw)
		}
		if !s.fitsHistory(item, first[:len(first)-len(rest)]) {
			item.Protection = cmp.Or(item.Protection, s.target.KeepTooLarge(item))
		}
		if len(item.Paths) > 0 {
			hasher.Sum(item.Hash[:0])
			visit(item)
		}
	}
	return status.ReadInfo{Object: object, PathUsage: usage}, nil
}

// fitsHistory ignores field managers, because a record that is near the limit gets none.
func (s *Store) fitsHistory(item *status.Item, entries []document.Entry) bool {
	if item.Bytes < 100<<10 || s.undo.History == nil { // that much fits even if every byte needs an escape
		return true
	}
	records := s.undoRecords([]*status.Item{item}, entries, make([][]document.FieldManager, len(entries)))
	return s.undo.History.Fits(s.undo.Stamp(records[0]))
}

// Remove logs the undo records of a batch, and then removes all of its items with one JSON Patch, which tests the
// resource's UID, the keep annotation and each entry. On success, it returns a Remove decision for each node.
//
// It returns no decisions and no error if the batch ran out of time or the resource was modified concurrently. Nothing
// was removed in that case.
func (s *Store) Remove(ctx context.Context, batch status.Batch) (map[string]verdict.Decision, error) {
	// Batches share this check for as long as they share the GET of a Node.
	if now, last := s.clock.Now(), s.losslessAt.Load(); last == nil || now.Sub(*last) >= kube.CheckTimeout {
		if err := status.CheckLossless(ctx, s.client, s.target.Resource); err != nil {
			return nil, s.diagnoseNotFound(ctx, err)
		}
		s.losslessAt.Store(&now)
	}
	resource := batch.Items[0].Resource
	var nodes []string
	for _, item := range batch.Items {
		nodes = append(nodes, item.Node)
	}
	entries := resource.EntriesOf(nodes)

	log := s.undo.Logger.With(zap.String("namespace", resource.Namespace), zap.String("name", resource.Name))
	managers, allFit := managersOf(resource.JSON, s.target.Paths, entries)
	resource.JSON = nil // the caller may keep the items
	if !allFit && len(nodes) > status.BaseBatchSize {
		return nil, errors.New("the batch has too many field managers to record") // the caller retries with fewer nodes
	}
	records := s.undoRecords(batch.Items, entries, managers)
	if err := s.undo.Write(batch.Reason, records...); err != nil {
		return nil, fmt.Errorf("nothing was removed from %s: %w", cache.ObjectName(resource.NamespacedName), err)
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
	patchCtx, cancel := context.WithTimeout(ctx, deadline.Of(timeout))
	defer cancel()
	patchErr := s.client.Patch(patchCtx, s.ref(resource.NamespacedName), s.target.Subresource(), types.JSONPatchType, patch)
	if kube.IsAmbiguous(patchErr) && s.isRemoved(ctx, resource, nodes) {
		patchErr = nil // only the response was lost
	}
	status.AddToHistory(s.undo.History, patchErr, batch.Reason, records...)
	if patchErr != nil {
		log.Info("patch failed", zap.Error(patchErr))
		return nil, s.diagnoseFailure(ctx, resource, nodes, patchErr)
	}

	log.Info("removed", zap.Int("entries", len(entries)))
	outcomes := make(map[string]verdict.Decision, len(nodes))
	for _, node := range nodes {
		outcomes[node] = verdict.Decision{Verdict: verdict.Remove}
	}
	return outcomes, nil
}

// isRemoved reports whether a new read shows the effect of a patch that removes the nodes' entries.
func (s *Store) isRemoved(ctx context.Context, before *document.Resource, nodes []string) bool {
	ctx, cancel := kube.ReadBackContext(ctx)
	defer cancel()
	after, err := s.getResource(ctx, before.NamespacedName)
	if kube.IsNotFound(err) {
		return before.IsDeletedBy(s.target.Paths, before.EntriesOf(nodes))
	}
	return err == nil && after.UID == before.UID && len(after.EntriesOf(nodes)) == 0
}

// diagnoseFailure returns the error to report for a failed patch, which is nil if a concurrent write was the cause.
func (s *Store) diagnoseFailure(ctx context.Context, before *document.Resource, nodes []string, patchErr error) error {
	switch {
	case apierrors.IsConflict(patchErr):
		return nil

	case kube.IsAmbiguous(patchErr):
		return fmt.Errorf("the removal is unconfirmed: %w", patchErr)

	case apierrors.IsInvalid(patchErr):
		// The API server responds with 422 both when a test operation fails and when it rejects the patched resource.
		// If the current resource yields the same patch, no tested value has changed, so the API server must have
		// rejected the patched resource.
		after, err := s.getResource(ctx, before.NamespacedName)
		if err != nil {
			return err
		}
		if bytes.Equal(s.removalPatch(before, nodes), s.removalPatch(after, nodes)) {
			return fmt.Errorf("rejected by the resource's schema, a policy or a webhook: %w", patchErr)
		}
		return nil

	default:
		return s.diagnoseNotFound(ctx, patchErr)
	}
}

// removalPatch is deterministic, so that diagnoseFailure can compare two patches.
func (s *Store) removalPatch(resource *document.Resource, nodes []string) []byte {
	entries := resource.EntriesOf(nodes)
	slices.SortFunc(entries, func(a, b document.Entry) int { return strings.Compare(a.Key, b.Key) })
	return document.Encode(document.RemovalPatch(resource, s.target.Paths, entries))
}

func (s *Store) undoRecords(items []*status.Item, entries []document.Entry, managers [][]document.FieldManager) []status.UndoRecord {
	byNode := map[string][]status.RemovedEntry{}
	for i := range entries {
		entry := &entries[i]
		removed := status.RemovedEntry{Path: s.target.Paths[entry.PathIndex].Path.String(), Value: entry.Raw, Managers: managers[i]}
		if entry.InMap() {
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

func (s *Store) getResource(ctx context.Context, key types.NamespacedName) (*document.Resource, error) {
	body := s.listed
	if body == nil {
		var err error
		if body, err = s.client.GetRaw(ctx, s.ref(key)); err != nil {
			return nil, s.diagnoseNotFound(ctx, err)
		}
	}
	resource, err := document.ParseResource(body, s.target.Paths)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", cache.ObjectName(key), err)
	}
	if resource.NamespacedName != key {
		return nil, fmt.Errorf("%s: the server returned %s instead", cache.ObjectName(key), cache.ObjectName(resource.NamespacedName))
	}
	if s.target.Mode == status.Enforce && s.listed == nil {
		resource.JSON = body // only a removal decodes its managedFields
	}
	return resource, nil
}

// diagnoseNotFound replaces a 404 for the resource type with its cause, and returns other errors unchanged. After any
// 404, the next call to Keys checks discovery again.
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
