package npm

import (
	"cmp"
	"time"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
)

// Revocations has an element for each restored member that no holder of its IP belongs in, keyed by the ID of its tombstone. The
// writer may not know about a restored member, and would then never remove it.
//
// A revocation is a release that applies to one member, so a sweep removes the member after the same grace period and checks
// as any other entry.
type Revocations map[string]*podip.Release

// Of returns the revocation of a set member, or nil.
func (r Revocations) Of(e *dataplane.Entry) *podip.Release {
	if len(r) == 0 {
		return nil // saves building the ID
	}
	return r[tombstoneID(e.Table, e.Text)]
}

// FindRevocations returns the revocations that the node's pods call for. Their grace periods start at now.
func FindRevocations(tombstones []Tombstone, pods []podip.Pod, now time.Time) Revocations {
	current, cache := holdersByIP(pods), newMembershipCache(tombstones)
	revocations := Revocations{}
	for _, t := range tombstones {
		if t.Restored && current.findMember(&t, cache) == nil {
			revocations[t.ID()] = &podip.Release{Pod: t.Pod, IP: t.IP, Reason: verdict.NotMember, Since: now}
		}
	}
	return revocations
}

// Revocations returns the current revocations, which the caller must not modify. A revocation keeps its pointer for as long as it
// lasts, so that a schedule can identify it by that.
func (r *Restorer) Revocations() Revocations {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.revocations
}

func (r *Restorer) updateRevocations(pods []podip.Pod) {
	revocations := FindRevocations(r.tombstones.list(), pods, r.options.Now())

	r.mu.Lock()
	defer r.mu.Unlock()
	for id, release := range revocations {
		revocations[id] = cmp.Or(r.revocations[id], release) // the grace period does not start again
	}
	r.revocations = revocations
	r.options.OnRevocations()
}
