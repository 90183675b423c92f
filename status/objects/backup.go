package objects

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync/atomic"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
)

// dryRunSample is how many deletions of a batch are tried in a dry run, unless one of them fails. A dry run costs the API server
// almost as much as the deletion.
const dryRunSample = 10

var (
	secrets = corev1.Resource("secrets")

	errModified = errors.New("the object was modified after it was read")
	errSkipped  = errors.New("too many other objects have failed")
)

// backsUp is false for Secrets, because whoever may list Removals could read them there.
func (s *Store) backsUp() bool {
	return s.undo.Backup != nil && s.target.Resource.GroupResource() != secrets
}

// BackUp stores the content of the objects, if the undo log has a Backup. It returns those that may now be deleted. The outcomes of
// the others, and the error, are like those of Remove.
func (s *Store) BackUp(ctx context.Context, items []*status.Item) (stored []*status.Item, outcomes map[string]verdict.Decision, err error) {
	outcomes = map[string]verdict.Decision{}
	// This also protects an undo file. It comes first, because undo would offer a backup that lacks fields.
	if err := status.CheckLossless(ctx, s.client, s.target.Resource); err != nil {
		err = fmt.Errorf("no object is deleted unless undo can restore it: %w", status.DiagnoseNotServed(ctx, s.client, &s.target, err))
		for _, item := range items {
			outcomes[item.ID] = verdict.Keep.Because(verdict.Unconfirmed, err.Error())
		}
		return nil, outcomes, err
	}
	if !s.backsUp() {
		return items, outcomes, nil
	}

	var reads, failures atomic.Int32
	results := s.undo.Backup.Save(ctx, items, func(ctx context.Context, item *status.Item) (status.UndoRecord, error) {
		if ctx.Err() != nil || failures.Load() >= maxFailures {
			return status.UndoRecord{}, errSkipped
		}
		record, err := s.readForBackup(ctx, item, reads.Add(1) <= dryRunSample || failures.Load() > 0)
		if _, isFailure := outcomeOf(err, verdict.NodeNotFound); isFailure && affectsAll(err) {
			failures.Add(maxFailures)
		} else if isFailure {
			failures.Add(1)
		}
		return record, err
	})

	for _, item := range items {
		switch result, hasResult := results[item.ID]; {
		case !hasResult, errors.Is(result, errSkipped):
		case result == nil:
			stored = append(stored, item)
		case errors.Is(result, status.ErrTooLarge):
			outcomes[item.ID] = s.target.KeepTooLarge(item)
		default:
			result = fmt.Errorf("%s was not deleted: %w", s.refOf(item), result)
			var isFailure bool
			if outcomes[item.ID], isFailure = outcomeOf(result, verdict.NodeNotFound); isFailure {
				err = cmp.Or(err, result)
			}
		}
	}
	return stored, outcomes, status.DiagnoseNotServed(ctx, s.client, &s.target, err)
}

// readForBackup can first try the deletion in a dry run, so that objects that cannot be deleted do not fill the history.
func (s *Store) readForBackup(ctx context.Context, item *status.Item, dryRun bool) (record status.UndoRecord, err error) {
	record = s.undo.Stamp(s.target.NewUndoRecord(item))
	if dryRun {
		err = s.client.WithDryRun().Delete(ctx, s.refOf(item), item.Object.UID, item.Object.ResourceVersion)
	}
	if err == nil {
		record.Manifest, err = s.getManifest(ctx, item)
	}
	return record, err
}

// getManifest returns the JSON of the item's version of the object, without managedFields. It decodes no more than it must, because
// an object can be large.
func (s *Store) getManifest(ctx context.Context, item *status.Item) (json.RawMessage, error) {
	var object, metadata map[string]json.RawMessage
	raw, err := s.client.GetRawSince(ctx, s.refOf(item), item.Object.ResourceVersion)
	if err != nil {
		return nil, err
	}
	if err := cmp.Or(json.Unmarshal(raw, &object), json.Unmarshal(object["metadata"], &metadata)); err != nil {
		return nil, fmt.Errorf("decode the object: %w", err)
	}
	delete(metadata, "managedFields")
	object["metadata"], _ = json.Marshal(metadata) // cannot fail for decoded JSON

	var read metav1.ObjectMeta
	if err := json.Unmarshal(object["metadata"], &read); err != nil {
		return nil, fmt.Errorf("decode the metadata: %w", err)
	}
	if read.UID != item.Object.UID || read.ResourceVersion != item.Object.ResourceVersion {
		return nil, errModified
	}
	return json.Marshal(object)
}
