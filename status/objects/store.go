// Package objects reads and deletes objects that each belong to one node.
package objects

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"go.uber.org/zap"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
)

// maxFailures is the number of failed requests after which the remaining deletions of a batch are left to the next sweep.
const maxFailures = 5

// Store accesses the objects of one target. Only Keys is safe for concurrent use.
type Store struct {
	client *kube.Client
	target status.Target
	undo   status.UndoLog
	field  document.FieldPath // holds the node name
	kind   string             // empty until the first deletion
}

// NewStore returns a Store for a completed target.
func NewStore(client *kube.Client, target status.Target, undo status.UndoLog) *Store {
	undo.Now = client.Timestamp
	return &Store{
		client: client,
		target: target,
		undo:   undo.ForTarget(target.Name),
		field:  target.Objects.NodeName.Path(),
	}
}

// Keys returns a single empty key. All objects are reconciled together, because maxStale and maxRemovals apply to
// the whole set.
func (s *Store) Keys(context.Context) ([]types.NamespacedName, error) {
	return []types.NamespacedName{{}}, nil
}

// Read lists the objects of the target, and calls visit for each.
func (s *Store) Read(ctx context.Context, _ types.NamespacedName, visit func(*status.Item)) (status.ReadInfo, error) {
	usage := status.PathEmpty
	add := func(obj *metav1.PartialObjectMetadata, raw json.RawMessage) error {
		if !s.target.Objects.Matches(obj.Annotations) {
			return nil
		}
		item, err := s.newItem(&obj.ObjectMeta, raw)
		if err != nil {
			return err
		}
		usage.Observe(item.Node)
		visit(item)
		return nil
	}

	collection := kube.Ref{Resource: s.target.Resource, Namespace: s.target.Namespace}
	opts := metav1.ListOptions{LabelSelector: s.target.LabelSelector}
	var err error
	if s.field[0] == "metadata" && !mayHoldNodeLeases(&s.target) {
		err = kube.EachMetadata(ctx, s.client, collection, opts, func(obj *metav1.PartialObjectMetadata) error { return add(obj, nil) })
	} else {
		err = kube.Each(ctx, s.client, collection, opts, func(raw *json.RawMessage) error {
			obj, err := kube.DecodeMetadata(*raw)
			if err != nil {
				return err
			}
			return add(obj, *raw)
		})
	}
	if err != nil {
		return status.ReadInfo{}, status.DiagnoseNotServed(ctx, s.client, &s.target, err)
	}
	return status.ReadInfo{PathUsage: []status.PathUsage{usage}}, nil
}

// Remove deletes the objects of a batch one at a time, with UID and resourceVersion preconditions. It returns the outcome
// for each item ID, and the first error. A skipped item has no outcome. Remove skips an item if the item's time has run
// out, or if earlier failures have ended the batch.
func (s *Store) Remove(ctx context.Context, batch status.Batch) (map[string]verdict.Decision, error) {
	// Events need the kind, which a list of metadata omits. If discovery fails, this batch has no Events.
	if s.kind == "" {
		s.kind = s.discoverKind(ctx)
	}
	for _, item := range batch.Items {
		item.Object.APIVersion = s.target.Resource.GroupVersion().String()
		item.Object.Kind = s.kind
	}

	outcomes := map[string]verdict.Decision{}
	var errs []error
	for _, item := range batch.Items {
		if ctx.Err() != nil || batch.TimeLeft(item) == 0 {
			continue
		}

		deleted, err := s.delete(ctx, batch, item)
		if deleted {
			outcomes[item.ID] = verdict.Decision{Verdict: verdict.Remove}
		}
		if err == nil {
			continue
		}
		var isFailure bool
		if outcomes[item.ID], isFailure = outcomeOf(err, batch.Reason); isFailure {
			if errs = append(errs, err); affectsAll(err) || len(errs) == maxFailures {
				break
			}
		}
	}
	return outcomes, status.DiagnoseNotServed(ctx, s.client, &s.target, cmp.Or(errs...))
}

// outcomeOf explains why an object was not deleted. That is no failure if another client has deleted or modified it.
func outcomeOf(err error, reason verdict.Reason) (outcome verdict.Decision, isFailure bool) {
	switch {
	case err == nil:
		return verdict.Decision{}, false
	case kube.IsNotFound(err):
		return verdict.Keep.Because(reason, "the object was already deleted"), false
	case errors.Is(err, errModified), apierrors.IsConflict(err) && strings.Contains(err.Error(), "precondition"): // a webhook can also deny with 409
		return verdict.Wait.Because(verdict.Modified, errModified.Error()), false
	}
	return verdict.Keep.Because(verdict.Unconfirmed, err.Error()), true
}

// affectsAll reports whether a failure applies to the other objects too. Throttling does, and so does a 404: a missing object is no
// failure, so it suggests that the resource type was uninstalled.
func affectsAll(err error) bool { return apierrors.IsTooManyRequests(err) || apierrors.IsNotFound(err) }

func (s *Store) refOf(item *status.Item) kube.Ref {
	return kube.Ref{Resource: s.target.Resource, Namespace: item.Object.Namespace, Name: item.Object.Name}
}

func (s *Store) discoverKind(ctx context.Context) string {
	// The timeout is short because the request uses up the time that is left to delete the batch.
	ctx, cancel := context.WithTimeout(ctx, deadline.Of(kube.CheckTimeout))
	defer cancel()
	resources, err := s.client.Resources(ctx, s.target.Resource.GroupVersion())
	if err != nil {
		return ""
	}
	for _, resource := range resources {
		if resource.GroupVersionResource == s.target.Resource {
			return resource.Kind
		}
	}
	return ""
}

// delete returns false and no error if the confirmation of the node's absence has become too old.
func (s *Store) delete(ctx context.Context, batch status.Batch, item *status.Item) (bool, error) {
	obj, ref := item.Object, s.refOf(item)
	log := s.undo.Logger.With(zap.String("namespace", obj.Namespace), zap.String("name", obj.Name), zap.String("key", item.Node))
	records := []status.UndoRecord{s.target.NewUndoRecord(item)}
	var err error
	if s.undo.Save != nil { // only it receives the manifest
		records[0].Manifest, err = s.getManifest(ctx, item)
	}
	if err == nil {
		err = s.undo.Write(batch.Reason, records...)
	}
	if err != nil {
		return false, fmt.Errorf("%s was not deleted: %w", ref, err)
	}

	timeout := batch.TimeLeft(item)
	if timeout == 0 {
		log.Info("not deleted: the liveness check is out of date")
		return false, nil
	}
	deleteCtx, cancel := context.WithTimeout(ctx, deadline.Of(timeout))
	defer cancel()
	err = s.client.Delete(deleteCtx, ref, obj.UID, obj.ResourceVersion)
	if kube.IsAmbiguous(err) {
		readCtx, cancel := kube.ReadBackContext(ctx)
		defer cancel()
		if s.client.IsDeleted(readCtx, ref, obj.UID) {
			err = nil // only the response was lost
		}
	}
	status.AddToHistory(s.undo.History, err, batch.Reason, records...)
	if err != nil {
		log.Info("delete failed", zap.Error(err))
		if kube.IsAmbiguous(err) {
			err = fmt.Errorf("the deletion is unconfirmed: %w", err)
		}
		return false, err
	}
	log.Info("deleted")
	return true, nil
}
