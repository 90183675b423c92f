package scrub

import (
	"context"
	"maps"
	"slices"

	"go.uber.org/zap"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/npm"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/internal/sleep"
)

// Restoration is the result of an attempt to restore an entry.
type Restoration struct {
	Target string
	Entry  dataplane.Entry
	// Pod is the affected pod. If the tombstones file could not be loaded, all fields except Err are zero.
	Pod podip.PodRef
	Err error
}

func (s *Scrubber) newRestorer(saved map[string]npm.Tombstone) *npm.Restorer {
	options := npm.Options{
		Sets:           s.Sets,
		LookupReadsAll: s.LookupReadsAll,
		Save: func(tombstones map[string]npm.Tombstone) error {
			return npm.SaveTombstones(s.Journal, s.BootID, tombstones)
		},
		Pods:          s.snapshotPods,
		GetPod:        s.GetPod,
		RetryInterval: retryInterval,
		OnChange:      func() { sleep.Wake(s.saveNeeded) },
		OnRevocations: func() { sleep.Wake(s.scheduleChanged) },
		OnRestore: func(t npm.Tombstone, err error) {
			s.reportRestore(Restoration{Target: t.Target, Entry: t.Entry(), Pod: t.Pod, Err: err})
		},
		Log: s.Log,
		Now: s.Now,
	}
	if s.Runtime != nil { // taking the method value of a nil interface would panic
		options.Sandboxes = s.Runtime.Sandboxes
	}
	return npm.NewRestorer(options, saved)
}

// RestoreUnheld restores the removed set members that their writer may still count on; see [npm.Restorer.RestoreUnheld]. Call it
// after Run has returned, unless another Scrubber follows at once.
func (s *Scrubber) RestoreUnheld(ctx context.Context) {
	s.mu.Lock()
	pods, synced := s.tracker.Pods(), s.synced
	s.mu.Unlock()
	if !synced {
		return // an IP may have a holder that is not known yet
	}
	s.restorer.RestoreUnheld(ctx, pods)
	s.saveJournal()
}

// Tombstones returns the number of removed entries that may still have to be restored, by target name. It blocks while
// entries are being removed or restored.
func (s *Scrubber) Tombstones() map[string]int {
	counts := map[string]int{}
	for _, t := range s.restorer.Removed() {
		counts[t.Target]++
	}
	return counts
}

func (s *Scrubber) snapshotPods() []podip.Pod {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.tracker.Pods()
}

func (s *Scrubber) reportRestore(r Restoration) {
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

// scheduledReleasesLocked returns the releases of pods, followed by the revocations.
func (s *Scrubber) scheduledReleasesLocked(revocations npm.Revocations) []*podip.Release {
	return slices.AppendSeq(s.tracker.Releases(), maps.Values(revocations))
}

// retryRevocations reschedules the revocations that a sweep covered, with a backoff that an update of the IP's pod skips.
// Those whose member is gone end before that.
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
		s.restorer.Prune(ctx, ids)
	}
}
