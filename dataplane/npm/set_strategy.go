package npm

import (
	"context"
	"net/netip"
	"slices"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/writer"
)

// SetStrategy is the writer.Strategy for NPM's sets. A member is meant for the pods that belong in its set.
type SetStrategy struct{ Cluster Cluster }

// NeedsRestorer returns true. NPM compares against its own cache, and so never adds a member again on Linux, and on Windows only
// when the set next changes.
func (SetStrategy) NeedsRestorer() bool { return true }

// MayOwn returns true, because the name of a set is a hash.
func (SetStrategy) MayOwn(podip.PodRef, dataplane.Entry) bool { return true }

type setAnswers struct {
	memberships membershipCache
	// outside is true if a pod's cached identity is truncated, and GetPod showed that the pod does not belong in the entry's set.
	outside map[podEntry]bool
	errors  map[netip.Addr]string // of GetPod
}

type podEntry struct{ uid, table, text string }

// Query gets the pods that hold the IPs from the API server, if they have too many labels or ports to cache. Otherwise, a pod could
// use oversized labels to stay in the sets of the IP's previous pod.
func (s SetStrategy) Query(ctx context.Context, node writer.Node, entriesByIP map[netip.Addr][]dataplane.Entry) writer.Answers {
	answers := &setAnswers{outside: map[podEntry]bool{}, errors: map[netip.Addr]string{}}
	for ip, entries := range entriesByIP {
		seen := map[string]bool{}
		for _, holder := range findHolders(&node, &entries[0]) { // all entries have the same IP, so any of them will do
			if holder.Identity.IsComplete() || seen[holder.UID] {
				continue
			}
			seen[holder.UID] = true

			pod, err := s.Cluster.GetPod(ctx, holder.PodRef)
			if err != nil {
				answers.errors[ip] = err.Error()
				continue
			}

			// The pod belongs in very many sets, so cache only the entries' sets.
			cache := membershipCache{Sets: map[string]bool{}}
			for _, e := range entries {
				cache.Sets[e.Table] = true
			}
			for _, e := range entries {
				answers.outside[podEntry{uid: pod.UID, table: e.Table, text: e.Text}] = !cache.belongs(pod.Identity, &e)
			}
		}
	}
	return answers
}

// Excludes returns false. Every holder of the IP has a claim, which yields only if none of them belongs in the set.
func (*setAnswers) Excludes(podip.PodRef, dataplane.Entry) bool { return false }

// Amend vetoes the removal of a member if the agent could not tell when to restore it.
func (a *setAnswers) Amend(node writer.Node, e dataplane.Entry, release *podip.Release, _ bool) writer.Amendment {
	amendment := writer.Amendment{QueryError: a.errors[e.IP]}

	// At least one pod that released the IP must belong in the set, now or before an earlier removal. Otherwise, nothing
	// explains why the member exists.
	belongedInSet := func(r *podip.Release) bool { return a.memberships.belongs(r.Identity, &e) }
	if node.Revocations.Of(&e) == nil && !slices.ContainsFunc(node.Releases[e.IP], belongedInSet) {
		amendment.Veto = new(verdict.Keep.Because(verdict.ReleaseNotObserved,
			release.Describe()+", but the set cannot be attributed to its namespace, labels or ports"))
	}

	mayBelong := func(pod *podip.Pod) bool {
		if !pod.Identity.IsComplete() {
			return !a.outside[podEntry{uid: pod.UID, table: e.Table, text: e.Text}]
		}
		return a.memberships.belongs(pod.Identity, &e)
	}
	if holders := findHolders(&node, &e); len(holders) > 0 && !slices.ContainsFunc(holders, mayBelong) {
		amendment.NonMember = holders[0].PodRef.String()
	}
	return amendment
}
