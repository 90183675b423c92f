package scrub

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/npm"
	"github.com/unstale/unstale/dataplane/podip"
)

// amendForSetMember prevents the removal of a set member if the agent could not tell when to restore it.
func amendForSetMember(e *Evidence, decision verdict.Decision) verdict.Decision {
	if decision.Verdict == verdict.Remove && e.Unattributed {
		return verdict.Keep.Because(verdict.ReleaseNotObserved,
			e.Release.Describe()+", but the set cannot be attributed to its namespace, labels or ports")
	}
	return decision
}

// addTombstoneEvidence fills in the evidence for a set member that the agent would have to restore for a later pod. That
// works only if it is known which pods belong in the set.
func (sw *sweep) addTombstoneEvidence(evidence *Evidence) {
	e := &evidence.Entry
	evidence.QueryError = cmp.Or(evidence.QueryError, sw.identityErrors[e.IP])

	// At least one pod that released the IP must belong in the set, now or before an earlier removal. Otherwise, nothing
	// explains why the member exists, and nothing tells when to restore it.
	belongedInSet := func(release *podip.Release) bool { return sw.memberships.Belongs(release.Identity, e) }
	evidence.Unattributed = sw.revocations.Of(e) == nil && !slices.ContainsFunc(sw.releases[e.IP], belongedInSet)

	holders := sw.findHolders(e) // the pods that now hold the IP
	mayBelong := func(pod *podip.Pod) bool {
		if !pod.Identity.IsComplete() { // assume that it belongs, unless fetchTruncatedPods has shown otherwise
			return !sw.excluded[podEntry{uid: pod.UID, table: e.Table, text: e.Text}]
		}
		return sw.memberships.Belongs(pod.Identity, e)
	}
	if len(holders) > 0 && !slices.ContainsFunc(holders, mayBelong) {
		evidence.NonMember = holders[0].PodRef.String()
	}
}

type podEntry struct{ uid, table, text string }

// fetchTruncatedPods gets the pods with ip from the API server if they have too many labels or ports to cache. For each
// such pod and each entry, live.excluded records whether the pod is outside the entry's set. Otherwise, a pod could use
// oversized labels to stay in the sets of the IP's previous pod.
func (s *sources) fetchTruncatedPods(ctx context.Context, live *liveState, ip netip.Addr, entries []dataplane.Entry) {
	holders := live.findHolders(&entries[0]) // all entries have the same IP, so any of them will do
	seen := map[string]bool{}                // a pod can be both listed and cached
	for _, holder := range holders {
		if holder.Identity.IsComplete() || seen[holder.UID] {
			continue
		}
		seen[holder.UID] = true

		pod, err := s.getPod(ctx, holder.PodRef)
		if err != nil {
			live.identityErrors[ip] = err.Error()
			continue
		}

		// The pod belongs in very many sets, so cache only the entries' sets.
		cache := npm.MembershipCache{Sets: map[string]bool{}}
		for _, e := range entries {
			cache.Sets[e.Table] = true
		}
		for _, e := range entries {
			key := podEntry{uid: pod.UID, table: e.Table, text: e.Text}
			live.excluded[key] = !cache.Belongs(pod.Identity, &e)
		}
	}
}

func (sw *sweep) newTombstone(target string, f *Finding) npm.Tombstone {
	t := npm.Tombstone{
		Target: target, Pod: f.Pod,
		Set: f.Table, Generation: f.Generation, IP: f.IP, Text: f.Text, Key: f.Key, Value: f.Value,
	}
	// Several pods may have released the IP. The writer attributes the member to the last one that belonged in the set.
	var last time.Time
	for _, r := range sw.releases[f.IP] {
		if !r.HeldUntil.Before(last) && sw.memberships.Belongs(r.Identity, &f.Entry) {
			t.Pod, last = r.Pod, r.HeldUntil
		}
	}
	return t
}
