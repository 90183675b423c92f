package scrub

import (
	"context"
	"maps"
	"slices"

	"go.uber.org/zap"

	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/writer"
	"github.com/unstale/unstale/internal/sleep"
)

func (s *Scrubber) restorerHooks() writer.Hooks {
	hooks := writer.Hooks{
		Journal:       s.Journal,
		BootID:        s.BootID,
		Pods:          s.snapshotPods,
		RetryInterval: retryInterval,
		OnChange:      func() { sleep.Wake(s.saveNeeded) },
		OnRevocations: func() { sleep.Wake(s.scheduleChanged) },
		OnRestore:     s.reportRestore,
		Log:           s.Log,
		Now:           s.Now,
	}
	if s.Runtime != nil { // taking the method value of a nil interface would panic
		hooks.Sandboxes = s.Runtime.Sandboxes
	}
	return hooks
}

// RestoreUnheld restores the removed entries that their writer may still count on. Call it after Run has returned, unless another
// Scrubber follows at once.
func (s *Scrubber) RestoreUnheld(ctx context.Context) {
	s.mu.Lock()
	pods, synced := s.tracker.Pods(), s.synced
	s.mu.Unlock()
	if !synced {
		return // an IP may have a holder that is not known yet
	}
	s.Restorer.RestoreUnheld(ctx, pods)
	s.saveJournal()
}

func (s *Scrubber) snapshotPods() []podip.Pod {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.tracker.Pods()
}

func (s *Scrubber) reportRestore(r writer.Restoration) {
	log := s.Log.With(zap.String("target", r.Target), zap.String("table", r.Entry.Table),
		zap.String("entry", r.Entry.Text), zap.Stringer("pod", r.Pod))
	if r.Err != nil {
		log.Error("failed to restore entry", zap.Error(r.Err))
	} else {
		log.Info("entry restored")
	}
	if s.OnRestore != nil {
		s.OnRestore(r)
	}
}

func (s *Scrubber) scheduledReleasesLocked(revocations writer.Revocations) []*podip.Release {
	return slices.AppendSeq(s.tracker.Releases(), maps.Values(revocations))
}

// retryRevocations reschedules the revocations that a sweep covered, with a backoff that an update of the IP's pod skips.
// Those whose entry is gone end before that.
func (s *Scrubber) retryRevocations(ctx context.Context, sw *sweep) {
	var ids []string
	s.mu.Lock()
	for id, r := range sw.revocations {
		if sw.due[r.IP] {
			ids = append(ids, id)
			s.schedule.reschedule(r, sweepResult{failed: true}, sw.now, sw.now, sw.gracePeriod)
		}
	}
	s.mu.Unlock()
	if len(ids) > 0 {
		s.Restorer.Prune(ctx, ids)
	}
}
