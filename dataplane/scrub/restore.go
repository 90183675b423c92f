package scrub

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/internal/sleep"
)

// pruneInterval is how often all tombstones are compared with the kernel.
const pruneInterval = time.Minute

// runOnSignal calls reconcile after each signal until ctx is canceled, and after retryInterval if it returned false. It does
// not back off, because a pod may be unprotected.
func runOnSignal(ctx context.Context, signals <-chan struct{}, reconcile func(context.Context) bool) {
	var retry <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-signals:
		case <-retry:
		}

		retry = nil
		if succeeded := reconcile(ctx); !succeeded {
			retry = time.After(retryInterval)
		}
	}
}

// holders maps each IP to the pods that use it.
type holders map[netip.Addr][]*podip.Pod

// holdersByIP returns the holders according to the pods' status, except for pods that lost their sandbox. Annotations are
// ignored because any pod can forge them.
func holdersByIP(pods []podip.Pod) holders {
	byIP := holders{}
	for i := range pods {
		pod := &pods[i]
		for _, ip := range pod.IPs {
			// HasIP is false for host-network and finished pods, even though their status lists the IP.
			if pod.HasIP(ip) && !pod.HasLostSandbox() {
				byIP[ip] = append(byIP[ip], pod)
			}
		}
	}
	return byIP
}

// findMember returns a holder of the tombstone's IP that belongs in its set, or nil.
func (h holders) findMember(t *tombstone, cache *membershipCache) *podip.Pod {
	entry := t.entry()
	for _, pod := range h[t.IP] {
		if cache.belongs(pod.Identity, &entry) {
			return pod
		}
	}
	return nil
}

// restoreFromCache restores the set members that the cached pods need, even for targets in Report mode. It returns
// false to request a retry. It runs on its own goroutine and makes no API requests, so that a slow sweep or API server cannot
// leave a pod unprotected.
func (s *Scrubber) restoreFromCache(ctx context.Context) bool {
	defer notify(s.fetchNeeded)
	var current holders
	if !s.tombstones.isEmpty() {
		pods := s.snapshotPods()
		current = holdersByIP(pods)
		if s.tombstones.markMoved(pods) {
			notify(s.saveNeeded)
		}
	}
	defer s.updateRevocations(current)
	return s.restoreForHolders(ctx, current)
}

// fetchKey changes when a pod is updated, or the number of members that its IP was removed from changes.
type fetchKey struct {
	identity *podip.Identity
	removed  int
}

// restoreForTruncatedPods is like restoreFromCache for the pods that have too many labels or ports to cache. It gets them from
// the API server.
func (s *Scrubber) restoreForTruncatedPods(ctx context.Context) bool {
	removed := map[netip.Addr]int{}
	for _, t := range s.tombstones.listRemoved() {
		removed[t.IP]++
	}
	previous := s.fetched
	s.fetched = map[fetchKey]bool{}
	if len(removed) == 0 {
		return true
	}

	succeeded := true
	for ip, pods := range holdersByIP(s.snapshotPods()) {
		for _, cached := range pods {
			if cached.Identity.IsComplete() || removed[ip] == 0 {
				continue
			}
			key := fetchKey{identity: cached.Identity, removed: removed[ip]}
			if !previous[key] {
				pod, err := s.GetPod(ctx, cached.PodRef)
				if err != nil && ctx.Err() == nil {
					s.Log.Warn("failed to get a pod with oversized labels", zap.Stringer("pod", cached.PodRef), zap.Error(err))
				}
				if err != nil || !s.restoreForHolders(ctx, holdersByIP([]podip.Pod{pod})) {
					succeeded = false
					continue
				}
			}
			s.fetched[key] = true
		}
	}
	return succeeded
}

// restoreForSandboxes restores the set members of pods whose status does not show their new sandbox yet. The kubelet reports
// it only after it has started all containers, which a slow image pull or a postStart hook delays.
func (s *Scrubber) restoreForSandboxes(ctx context.Context) {
	if s.Runtime == nil || len(s.tombstones.listRemoved()) == 0 {
		return
	}
	waiting := slices.DeleteFunc(s.snapshotPods(), func(p podip.Pod) bool { return !p.NeedsIP() && !p.HasLostSandbox() })
	if len(waiting) == 0 {
		return
	}

	sandboxes, _ := s.Runtime.Sandboxes(ctx) // sweeps report the error
	current := holders{}
	for _, sandbox := range sandboxes {
		for i := range waiting {
			if sandbox.Ready && sandbox.BelongsTo(&waiting[i]) {
				for _, ip := range sandbox.IPs {
					current[ip] = append(current[ip], &waiting[i])
				}
			}
		}
	}
	s.restoreForHolders(ctx, current)
}

// restoreForHolders adds each removed member back to its set, if a holder of its IP belongs there. It returns false if that failed.
func (s *Scrubber) restoreForHolders(ctx context.Context, current holders) bool {
	removed := s.tombstones.listRemoved()
	cache := newMembershipCache(removed)
	var needed []tombstone
	for _, t := range removed {
		if pod := current.findMember(&t, cache); pod != nil {
			t.Pod = pod.PodRef // a failure affects this pod
			needed = append(needed, t)
		}
	}
	return s.restoreMembers(ctx, needed)
}

// RestoreUnheld restores the removed members whose IP no pod holds, and whose pod still exists, has had no other IP, and
// has not finished with an IP in its status. The writer may count on those, and nothing would restore them for the next pod.
// It leaves out all others, because a working writer has forgotten them and would never remove them.
//
// Call it after Run has returned, unless another Scrubber follows at once. The tombstones remain, so a later Scrubber revokes
// the members again.
func (s *Scrubber) RestoreUnheld(ctx context.Context) {
	s.mu.Lock()
	pods, synced := s.tracker.Pods(), s.synced
	s.mu.Unlock()
	if !synced {
		return // an IP may have a holder that is not known yet
	}
	current := holdersByIP(pods)
	s.restoreForHolders(ctx, current) // for the last pod updates
	s.tombstones.markMoved(pods)
	s.restoreMembers(ctx, slices.DeleteFunc(s.tombstones.listRemoved(), func(t tombstone) bool {
		exists := slices.ContainsFunc(pods, func(p podip.Pod) bool { return p.UID == t.Pod.UID })
		return !exists || t.Moved || current[t.IP] != nil
	}))
	s.saveJournal()
}

// restoreMembers adds the tombstones' members back to their sets and reports each attempt. It ignores cancellation of
// ctx. It returns false if any attempt failed.
func (s *Scrubber) restoreMembers(ctx context.Context, tombstones []tombstone) bool {
	if len(tombstones) == 0 {
		return true
	}
	errorsByID := s.tombstones.restore(context.WithoutCancel(ctx), tombstoneIDs(tombstones))
	allRestored := true
	for _, t := range tombstones {
		err, attempted := errorsByID[t.id()]
		if !attempted {
			continue // obsolete or already restored
		}
		s.reportRestore(Restoration{Target: t.Target, Entry: t.entry(), Pod: t.Pod, Err: err})
		if err != nil {
			allRestored = false
		}
	}
	notify(s.saveNeeded)
	return allRestored
}

// runTombstoneMaintenance periodically drops obsolete tombstones and checks for new sandboxes, until ctx is canceled.
func (s *Scrubber) runTombstoneMaintenance(ctx context.Context) {
	var pruneAt time.Time
	for sleep.For(ctx, retryInterval) == nil {
		if now := s.Now(); !now.Before(pruneAt) {
			pruneAt = now.Add(pruneInterval)
			bySet := map[string][]string{} // one set at a time, so that restores are not delayed
			for _, t := range s.tombstones.list() {
				if s.LookupReadsAll {
					bySet[""] = append(bySet[""], t.id())
				} else {
					bySet[t.Set] = append(bySet[t.Set], t.id())
				}
			}
			s.pruneTombstones(ctx, slices.Collect(maps.Values(bySet))...)
		}
		s.restoreForSandboxes(ctx)
	}
}

// pruneTombstones compares batches of tombstones with the kernel, which may drop them or mark them as restored.
func (s *Scrubber) pruneTombstones(ctx context.Context, batches ...[]string) {
	var lastErr error
	for _, ids := range batches {
		lastErr = cmp.Or(s.tombstones.prune(ctx, ids), lastErr)
	}
	if lastErr != nil && ctx.Err() == nil {
		s.Log.Warn("failed to check tombstones", zap.Error(lastErr))
	}
	notify(s.saveNeeded)
	notify(s.restoreNeeded)
}

// removeWithTombstones saves tombstones and removes their members. It then triggers restoreFromCache, because a pod may have
// acquired one of the IPs just before the tombstones existed.
func (s *Scrubber) removeWithTombstones(ctx context.Context, tombstones []tombstone) ([]dataplane.Outcome, error) {
	defer notify(s.restoreNeeded)
	defer notify(s.saveNeeded)
	return s.tombstones.remove(context.WithoutCancel(ctx), tombstones)
}
