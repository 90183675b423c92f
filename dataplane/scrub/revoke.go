package scrub

import (
	"context"
	"maps"
	"slices"

	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/status/verdict"
)

// updateRevocations schedules a sweep for each restored member that no holder of its IP belongs in. The writer may not know
// about a restored member, and would then never remove it.
//
// A revocation is a release that applies to one member, so a sweep removes the member after the same grace period and checks
// as any other entry.
func (s *Scrubber) updateRevocations(holders holders) {
	tombstones := s.tombstones.list()
	cache := newMembershipCache(tombstones)
	tombstones = slices.DeleteFunc(tombstones, func(t tombstone) bool { return !t.Restored || holders.findMember(&t, cache) != nil })

	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.Now()
	revocations := map[string]*podip.Release{}
	for _, t := range tombstones {
		r := s.revocations[t.id()]
		if r == nil {
			r = &podip.Release{Pod: t.Pod, IP: t.IP, Reason: verdict.NotMember, Since: now}
		}
		revocations[t.id()] = r
	}
	s.revocations = revocations
	notify(s.scheduleChanged)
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
