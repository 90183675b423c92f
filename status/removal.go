package status

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kubeapi"
)

// A removalResult is what one write came to.
type removalResult struct {
	removed []document.Entry
	next    *document.Resource // as it is afterwards
	again   bool               // not all was removed, for a reason that may have passed: decide again on next
	why     string             // for again
}

// writeTime is how much longer than maxAnswerAge after the Nodes were asked for a write may take effect.
const writeTime = time.Second

// shortestWrite is what a write needs at least: with less time its answer would often be lost.
const shortestWrite = 500 * time.Millisecond

// timeToWrite is how long a write may take; 0: too little is left to begin. It has to end maxAnswerAge and writeTime
// after proved, when the API server was asked for the Nodes.
func (s *Sweeper) timeToWrite(proved time.Time) time.Duration {
	left := (maxAnswerAge + writeTime - s.Now().Sub(proved)).Truncate(time.Millisecond)
	if left < shortestWrite {
		return 0
	}
	return left
}

// remove takes the entries out of r by one guarded patch, which takes effect before the proof, from the time b.proved,
// has grown too old: the server gives it up with us. It never sends the patch again by itself: what it relies on
// would have to be confirmed again, so the caller decides anew.
func (p *pass) remove(ctx context.Context, r *document.Resource, entries []document.Entry, b batch) (removalResult,
	error) {
	log := p.log.With(zap.String("namespace", r.Namespace), zap.String("name", r.Name))
	written, err := p.Recorded.Begin()
	if err != nil {
		return removalResult{}, fmt.Errorf("nothing was removed from %s: %w", r.NamespacedName, err)
	}
	begun := time.Now()
	for _, e := range entries {
		// Before the write, so that nothing is lost whatever happens in it.
		undo := document.RemovedFrom(p.target.Resource, p.target.Subresource(), p.target.Paths, r, e)
		undo.Write = begun
		log.Info("removing", zap.String("key", e.Node), zap.Stringer("path", p.target.Paths[e.PathIndex].Path),
			zap.String("reason", string(b.decisions[e.Node].Reason)), zap.ByteString("entry", e.Raw),
			zap.Reflect("undo", undo),
			zap.String("putBack", document.PutBack(p.target.Resource, p.target.Subresource(), p.target.Paths, r, e)))
		if undo.Value = e.Raw; p.Save != nil {
			if err := p.Save(undo); err != nil {
				return removalResult{}, fmt.Errorf("nothing was removed from %s: %w", r.NamespacedName, err)
			}
		}
	}
	if err := written(); err != nil {
		return removalResult{}, fmt.Errorf("nothing was removed from %s: %w", r.NamespacedName, err)
	}
	left := p.timeToWrite(b.proved)
	if left == 0 {
		log.Info("not removed; looking again: the proof that the Nodes are gone is too old to act on")
		return removalResult{next: r, again: true,
			why: "the proof that the Nodes are gone grew too old before the write"}, nil
	}
	patch := document.Encode(document.RemovalPatch(r, p.target.Paths, entries))
	writing, cancel := context.WithTimeout(ctx, left) // also while the client waits for its turn
	body, err := p.client.Do(writing, kubeapi.Request{
		Verb: "patch", Resource: p.target.Resource, Namespace: r.Namespace, Name: r.Name,
		Subresource: p.target.Subresource(),
		Query:       url.Values{"timeout": {left.String()}}, ContentType: "application/json-patch+json", Body: patch,
		Attempts: 1,
	})
	cancel()
	if err == nil {
		log.Info("removed", zap.Int("entries", len(entries)))
		next, err := p.parse(r.NamespacedName, body)
		return removalResult{removed: entries, next: next}, err
	}
	var failure *kubeapi.Error
	if !errors.As(err, &failure) || failure.Code != http.StatusUnprocessableEntity && !failure.Retryable() {
		log.Warn("not removed", zap.Error(err))
		return removalResult{}, err
	}
	unanswered := failure.Code == 0 || failure.Code == http.StatusOK || failure.Code >= 500
	if failure.Code != http.StatusUnprocessableEntity {
		if p.client.Wait(ctx, failure.Pause(2*kubeapi.FirstBackoff)) != nil {
			return removalResult{}, perhaps(log, unanswered, err)
		}
	}
	next, readErr := p.read(ctx, r.NamespacedName)
	if readErr != nil {
		return removalResult{}, perhaps(log, unanswered, readErr)
	}
	result := removalResult{next: next, again: true, why: err.Error()}
	if unanswered && next.UID == r.UID {
		if result.removed = next.Missing(entries); len(result.removed) > 0 {
			log.Info("removed, as the resource shows; the answer to the write was lost",
				zap.Int("entries", len(result.removed)), zap.Error(err))
			result.again = len(result.removed) < len(entries)
			return result, nil
		}
	}
	if failure.Code == http.StatusUnprocessableEntity &&
		bytes.Equal(patch, document.Encode(document.RemovalPatch(next, p.target.Paths, next.SameNodes(entries)))) {
		log.Warn("not removed", zap.Error(err))
		return removalResult{}, err // all that the patch tests is as it was, so it was no test that failed
	}
	if failure.Code == http.StatusUnprocessableEntity {
		result.why = "it had changed between look and write"
	}
	log.Info("not removed; looking again", zap.Error(err))
	return result, nil
}

// perhaps says that it is not known whether a write was done.
func perhaps(log *zap.Logger, unanswered bool, err error) error {
	if !unanswered {
		log.Warn("not removed", zap.Error(err))
		return err
	}
	log.Warn("perhaps removed: the write was not answered", zap.Error(err))
	return &unansweredError{fmt.Errorf("perhaps removed, because the write was not answered; the next sweep shows: %w",
		err)}
}

// An unansweredError is why it is not known whether a write was done.
type unansweredError struct{ error }

func (e *unansweredError) Unwrap() error { return e.error }
