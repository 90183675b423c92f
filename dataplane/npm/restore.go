package npm

import (
	"context"
	"net/netip"
	"slices"

	"go.uber.org/zap"

	"github.com/unstale/unstale/dataplane/podip"
)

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
func (h holders) findMember(t *Tombstone, cache *MembershipCache) *podip.Pod {
	entry := t.Entry()
	for _, pod := range h[t.IP] {
		if cache.Belongs(pod.Identity, &entry) {
			return pod
		}
	}
	return nil
}

// restoreFromCache restores the set members that the cached pods need, even for targets in Report mode. It returns
// false to request a retry. It runs on its own goroutine and makes no API requests, so that a slow sweep or API server cannot
// leave a pod unprotected.
func (r *Restorer) restoreFromCache(ctx context.Context) bool {
	defer notify(r.fetchNeeded)
	var pods []podip.Pod
	if !r.tombstones.isEmpty() {
		pods = r.options.Pods()
		if r.tombstones.markMoved(pods) {
			r.options.OnChange()
		}
	}
	defer r.updateRevocations(pods)
	return r.restoreForHolders(ctx, holdersByIP(pods))
}

// fetchKey changes when a pod is updated, or the number of members that its IP was removed from changes.
type fetchKey struct {
	identity *podip.Identity
	removed  int
}

// restoreForTruncatedPods is like restoreFromCache for the pods that have too many labels or ports to cache. It gets them from
// the API server.
func (r *Restorer) restoreForTruncatedPods(ctx context.Context) bool {
	removed := map[netip.Addr]int{}
	for _, t := range r.tombstones.listRemoved() {
		removed[t.IP]++
	}
	previous := r.fetched
	r.fetched = map[fetchKey]bool{}
	if len(removed) == 0 {
		return true
	}

	succeeded := true
	for ip, pods := range holdersByIP(r.options.Pods()) {
		for _, cached := range pods {
			if cached.Identity.IsComplete() || removed[ip] == 0 {
				continue
			}
			key := fetchKey{identity: cached.Identity, removed: removed[ip]}
			if !previous[key] {
				pod, err := r.options.GetPod(ctx, cached.PodRef)
				if err != nil && ctx.Err() == nil {
					r.options.Log.Warn("failed to get a pod with oversized labels", zap.Stringer("pod", cached.PodRef), zap.Error(err))
				}
				if err != nil || !r.restoreForHolders(ctx, holdersByIP([]podip.Pod{pod})) {
					succeeded = false
					continue
				}
			}
			r.fetched[key] = true
		}
	}
	return succeeded
}

// restoreForSandboxes restores the set members of pods whose status does not show their new sandbox yet. The kubelet reports
// it only after it has started all containers, which a slow image pull or a postStart hook delays.
func (r *Restorer) restoreForSandboxes(ctx context.Context) {
	if r.options.Sandboxes == nil || len(r.tombstones.listRemoved()) == 0 {
		return
	}
	waiting := slices.DeleteFunc(r.options.Pods(), func(p podip.Pod) bool { return !p.NeedsIP() && !p.HasLostSandbox() })
	if len(waiting) == 0 {
		return
	}

	sandboxes, _ := r.options.Sandboxes(ctx) // sweeps report the error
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
	r.restoreForHolders(ctx, current)
}

// restoreForHolders adds each removed member back to its set, if a holder of its IP belongs there. It returns false if that failed.
func (r *Restorer) restoreForHolders(ctx context.Context, current holders) bool {
	removed := r.tombstones.listRemoved()
	cache := newMembershipCache(removed)
	var needed []Tombstone
	for _, t := range removed {
		if pod := current.findMember(&t, cache); pod != nil {
			t.Pod = pod.PodRef // a failure affects this pod
			needed = append(needed, t)
		}
	}
	return r.restoreMembers(ctx, needed)
}

// RestoreUnheld restores the removed members whose IP no pod holds, and whose pod still exists, has had no other IP, and
// has not finished with an IP in its status. The writer may count on those, and nothing would restore them for the next pod.
// It leaves out all others, because a working writer has forgotten them and would never remove them.
//
// Call it after Run has returned, with all pods of the node. The tombstones remain, so a later Restorer revokes the members again.
func (r *Restorer) RestoreUnheld(ctx context.Context, pods []podip.Pod) {
	current := holdersByIP(pods)
	r.restoreForHolders(ctx, current) // for the last pod updates
	r.tombstones.markMoved(pods)
	r.restoreMembers(ctx, slices.DeleteFunc(r.tombstones.listRemoved(), func(t Tombstone) bool {
		exists := slices.ContainsFunc(pods, func(p podip.Pod) bool { return p.UID == t.Pod.UID })
		return !exists || t.Moved || current[t.IP] != nil
	}))
}

// restoreMembers adds the tombstones' members back to their sets and reports each attempt. It ignores cancellation of
// ctx. It returns false if any attempt failed.
func (r *Restorer) restoreMembers(ctx context.Context, tombstones []Tombstone) bool {
	if len(tombstones) == 0 {
		return true
	}
	errorsByID := r.tombstones.restore(context.WithoutCancel(ctx), tombstoneIDs(tombstones))
	allRestored := true
	for _, t := range tombstones {
		err, attempted := errorsByID[t.ID()]
		if !attempted {
			continue // obsolete or already restored
		}
		r.options.OnRestore(t, err)
		if err != nil {
			allRestored = false
		}
	}
	r.options.OnChange()
	return allRestored
}
