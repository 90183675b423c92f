package scrub

import (
	"cmp"
	"time"

	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/status/verdict"
)

// updateRevocations schedules a sweep for each restored member that no holder of its IP belongs in. The writer may not know
// about a restored member, and would then never remove it.
//
// A revocation is a release that applies to one member, so a sweep removes the member after the same grace period and checks
// as any other entry.
func (s *Scrubber) updateRevocations(holders holders) {
	revocations := findRevocations(s.tombstones.list(), holders, s.Now())

	s.mu.Lock()
	defer s.mu.Unlock()
	for id, r := range revocations {
		revocations[id] = cmp.Or(s.revocations[id], r) // the grace period does not start again
	}
	s.revocations = revocations
	notify(s.scheduleChanged)
}

func findRevocations(tombstones []tombstone, holders holders, now time.Time) map[string]*podip.Release {
	cache := newMembershipCache(tombstones)
	revocations := map[string]*podip.Release{}
	for _, t := range tombstones {
		if t.Restored && holders.findMember(&t, cache) == nil {
			revocations[t.id()] = &podip.Release{Pod: t.Pod, IP: t.IP, Reason: verdict.NotMember, Since: now}
		}
	}
	return revocations
}
