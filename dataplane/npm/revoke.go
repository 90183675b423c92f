package npm

import (
	"cmp"
	"time"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/writer"
)

// FindRevocations revokes each restored member that no holder of its IP belongs in. The grace periods start at now.
func FindRevocations(tombstones []Tombstone, pods []podip.Pod, now time.Time) writer.Revocations {
	current, cache := holdersByIP(pods), newMembershipCache(tombstones)
	revocations := writer.Revocations{}
	for _, t := range tombstones {
		if t.Restored && current.findMember(&t, cache) == nil {
			revocations[t.ID()] = &podip.Release{Pod: t.Pod, IP: t.IP, Reason: verdict.NotMember, Since: now}
		}
	}
	return revocations
}

// Revocations implements writer.Restorer.
func (r *Restorer) Revocations() writer.Revocations {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.revocations
}

func (r *Restorer) updateRevocations(pods []podip.Pod) {
	revocations := FindRevocations(r.tombstones.list(), pods, r.hooks.Now())

	r.mu.Lock()
	defer r.mu.Unlock()
	for id, release := range revocations {
		revocations[id] = cmp.Or(r.revocations[id], release) // the grace period does not start again
	}
	r.revocations = revocations
	r.hooks.OnRevocations()
}
