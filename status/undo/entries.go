package undo

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"

	"github.com/unstale/unstale/internal/sleep"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
)

var (
	errPlanOutdated = errors.New("the resource was modified after the plan was created; run undo again")
	errNotStored    = errors.New("the API server accepted the write but did not store it; the schema may have changed")

	errManagersNotStored = errors.New("the API server accepted their field managers but did not store them")
)

// conflictBackoff spreads six retries over about 3s.
var conflictBackoff = wait.Backoff{Duration: 50 * time.Millisecond, Factor: 2, Jitter: 0.5, Steps: 6}

// planEntries compares the changes for one resource with the cluster, and records the result in them.
func planEntries(ctx context.Context, client *kube.Client, changes []*restoration) {
	raw, err := client.GetRaw(ctx, changes[0].Object.Ref())
	diff := diffEntries(raw, err, changes)
	var present []*restoration
	for _, c := range changes {
		if slices.ContainsFunc(c.recorded, func(e *recordedEntry) bool { return e.rewritten }) {
			c.addNote(noteRewritten)
		}
		c.untracked = len(diff.metadata.ManagedFields) == 0
		c.kept = document.IsKept(diff.metadata.Annotations)
		switch {
		case diff.errs[c] != nil:
			c.fail(diff.errs[c])
		case len(diff.missing[c]) == 0:
			c.State = Unchanged
			present = append(present, c)
		}
		for _, entry := range diff.missing[c] {
			entry.planned = true
			c.Entries = append(c.Entries, entry.RemovedEntry)
		}
	}

	// An earlier undo may have stopped between its two writes.
	for c := range planHandover(raw, present).changes {
		c.State = Pending
		c.addNote(noteHandover)
	}
}

// restoreEntries marks each of the changes for one resource as Restored or Failed. It alternates between reading and
// patching the resource until a read shows that nothing is missing.
func restoreEntries(ctx context.Context, client *kube.Client, changes []*restoration) {
	ref := changes[0].Object.Ref()
	backoff := conflictBackoff
	var (
		lastPatch          []byte
		lastPatchErr       error
		missingBeforeWrite int // before the last write that was not rejected
	)
	for {
		raw, err := client.GetRaw(ctx, ref)
		diff := diffEntries(raw, err, changes)
		var pending []*restoration
		missing := 0
		for _, c := range changes {
			switch {
			case diff.errs[c] != nil:
				c.fail(diff.errs[c])
			case slices.ContainsFunc(diff.missing[c], func(e *recordedEntry) bool { return !e.planned }):
				c.fail(errPlanOutdated)
			case len(diff.missing[c]) == 0:
				c.State = Restored
			default:
				pending = append(pending, c)
				missing += len(diff.missing[c])
			}
		}
		if len(pending) == 0 {
			return
		}
		if len(pending) < len(changes) {
			// Compare again, because the patch must not include the operations of a change that has just failed.
			changes = pending
			diff = diffEntries(raw, nil, changes)
		}
		if missing == missingBeforeWrite { // repeating the write would never end
			failAll(changes, cmp.Or(lastPatchErr, errNotStored))
			return
		}

		// If a new read yields the patch that was just rejected, its test operations still hold, so its content is the
		// cause. Bisect the changes, so that one invalid or huge entry does not block the others.
		patch := diff.nextPatch()
		if kube.IsTooLarge(lastPatchErr) || (apierrors.IsInvalid(lastPatchErr) && bytes.Equal(patch, lastPatch)) {
			if len(changes) == 1 {
				changes[0].fail(lastPatchErr)
				return
			}
			middle := len(changes) / 2
			restoreEntries(ctx, client, changes[:middle])
			restoreEntries(ctx, client, changes[middle:])
			return
		}

		noteDisplaced(raw, changes)
		lastPatch = patch
		lastPatchErr = client.Patch(ctx, ref, changes[0].subresource(), types.JSONPatchType, patch)
		if lastPatchErr == nil || kube.IsAmbiguous(lastPatchErr) { // the next read shows whether only the response was lost
			missingBeforeWrite = missing
			continue
		}
		if kube.IsTooLarge(lastPatchErr) {
			continue
		}
		if !isTestFailure(lastPatchErr) || backoff.Steps == 0 || sleep.For(ctx, backoff.Step()) != nil {
			failAll(changes, lastPatchErr)
			return
		}
	}
}

// resumeTracking prepares a resource without managedFields for restoreManagers, if any of the changes for it has appliers.
func resumeTracking(ctx context.Context, client *kube.Client, changes []*restoration) {
	changes = slices.DeleteFunc(slices.Clone(changes), func(c *restoration) bool { return !c.untracked || len(c.Appliers) == 0 })
	if len(changes) == 0 {
		return
	}
	err := client.Patch(ctx, changes[0].Object.Ref(), "", types.JSONPatchType, trackingPatch(changes[0]))
	if err != nil && !isTestFailure(err) { // a failed test means that the resource has managers again
		for _, c := range changes {
			c.Warning = fmt.Sprintf("server-side apply may have to force conflicts before it can change the entries: %.1000s", err)
		}
	}
}

// restoreManagers gives the entries of the Restored changes for one resource back to their field managers. That takes a write
// of its own, because the API server ignores managedFields in a write to the status, and gives added fields to their writer.
func restoreManagers(ctx context.Context, client *kube.Client, changes []*restoration) {
	changes = slices.DeleteFunc(slices.Clone(changes), func(c *restoration) bool { return c.State != Restored })
	backoff := conflictBackoff
	fieldsBeforeWrite := 0 // before the last write that was not rejected
	var err error
	for len(changes) > 0 {
		ref := changes[0].Object.Ref()
		raw, readErr := client.GetRaw(ctx, ref)
		if readErr != nil {
			err = readErr
			break
		}
		h := planHandover(raw, changes)
		changes = slices.DeleteFunc(changes, func(c *restoration) bool { return !h.changes[c] })
		if len(changes) == 0 || h.err != nil || h.ownFields == fieldsBeforeWrite {
			err = cmp.Or(h.err, err, errManagersNotStored)
			break
		}

		err = client.Patch(ctx, ref, "", types.JSONPatchType, h.patch)
		if err == nil || kube.IsAmbiguous(err) {
			fieldsBeforeWrite = h.ownFields
		} else if !isTestFailure(err) || backoff.Steps == 0 || sleep.For(ctx, backoff.Step()) != nil {
			break
		}
	}

	for _, c := range changes {
		const problem = "the entries were restored, but server-side apply cannot change or release them until you run undo again"
		if apierrors.IsForbidden(err) { // access to the status is enough for an undo
			c.Warning = fmt.Sprintf("%s with access to the main resource: %.1000s", problem, err)
		} else {
			c.fail(fmt.Errorf("%s: %w", problem, err))
		}
	}
}

// isTestFailure reports whether a patch may have lost a race. The API server reports both a failed test operation and
// a result that violates the schema as Invalid.
func isTestFailure(err error) bool { return apierrors.IsInvalid(err) || apierrors.IsConflict(err) }

func failAll(changes []*restoration, err error) {
	for _, c := range changes {
		c.fail(err)
	}
}
