package scrub

import (
	"context"
	"maps"
	"slices"

	"go.uber.org/zap"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
)

// Restoration is the result of an attempt to restore an entry.
type Restoration struct {
	Target string
	Entry  dataplane.Entry
	// Pod is the affected pod. If the tombstones file could not be loaded, all fields except Err are zero.
	Pod podip.PodRef
	Err error
}

// Tombstones returns the number of removed entries that may still have to be restored, by target name. It blocks while
// entries are being removed or restored.
func (s *Scrubber) Tombstones() map[string]int {
	counts := map[string]int{}
	for _, t := range s.tombstones.listRemoved() {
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
func (s *Scrubber) scheduledReleasesLocked() []*podip.Release {
	return slices.AppendSeq(s.tracker.Releases(), maps.Values(s.revocations))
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
		s.pruneTombstones(ctx, ids)
	}
}
