package scrub

import (
	"context"
	"errors"
	"net/netip"
	"slices"

	"go.uber.org/zap"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/status/verdict"
)

// recheckHolders gets pods from the API server when the cache is not enough to decide whether their IP belongs in a set, and
// then restores or removes the set member. This is needed for a pod with too many labels or ports to cache, and for a pod
// that no longer appears to belong in a set that its IP was restored to. It returns false if it needs to be retried.
func (s *Scrubber) recheckHolders(ctx context.Context) (ok bool) {
	if s.tombstones.isEmpty() {
		s.rechecked = nil
		return true
	}
	s.mu.Lock()
	holders := holdersByIP(s.tracker.Pods())
	targets := s.targets
	s.mu.Unlock()
	byIP := map[netip.Addr][]tombstone{}
	for _, t := range s.tombstones.list() {
		byIP[t.IP] = append(byIP[t.IP], t)
	}
	ok = true
	previous := s.rechecked
	s.rechecked = map[netip.Addr]recheckInput{}
	for ip, tombstones := range byIP {
		// The cache and the API server must agree on a revocation, or restoreFromCache would undo it.
		revocable := findRevocableMembers(tombstones, targets, holders)
		truncated := slices.ContainsFunc(holders[ip], func(p *podip.Pod) bool { return !p.Identity.IsComplete() })
		if !truncated && len(revocable) == 0 {
			continue
		}
		input := recheckInput{tombstones: len(tombstones), revocable: len(revocable)}
		for _, p := range holders[ip] {
			input.identities = append(input.identities, p.Identity)
		}
		if input.equal(previous[ip]) || s.recheckIP(ctx, holders[ip], revocable, targets) {
			s.rechecked[ip] = input
		} else {
			ok = false
		}
	}
	return ok
}

// recheckInput summarizes the pods and tombstones of an IP. An IP is rechecked only if its summary has changed, so that
// updates of unrelated pods cause no API requests.
type recheckInput struct {
	identities            []*podip.Identity // compared by pointer, which changes with each update of the pod
	tombstones, revocable int
}

func (r recheckInput) equal(other recheckInput) bool {
	return slices.Equal(r.identities, other.identities) && r.tombstones == other.tombstones && r.revocable == other.revocable
}

// recheckIP gets the pods that use one IP from the API server. It restores the IP to the sets that they belong in, and removes
// the members in revocable that they do not belong in. It returns false on failure.
func (s *Scrubber) recheckIP(ctx context.Context, cached []*podip.Pod, revocable []tombstone, targets []Target) (ok bool) {
	holders, err := s.refreshHolders(ctx, cached)
	if err == nil {
		ok = s.restoreForHolders(ctx, holders)
		err = s.revokeMembers(ctx, findRevocableMembers(revocable, targets, holders))
	}
	if err != nil && ctx.Err() == nil {
		s.Log.Warn("failed to recheck set membership", zap.Stringer("pod", cached[0].PodRef), zap.Error(err))
	}
	return ok && err == nil
}

// refreshHolders reads the given pods from the API server and indexes them by IP.
func (s *Scrubber) refreshHolders(ctx context.Context, cached []*podip.Pod) (map[netip.Addr][]*podip.Pod, error) {
	var pods []podip.Pod
	for _, p := range cached {
		pod, err := s.GetPod(ctx, p.PodRef)
		if err != nil {
			return nil, err
		}
		pods = append(pods, pod)
	}
	return holdersByIP(pods), nil
}

// findRevocableMembers returns the tombstones of restored members that should be removed again: the target is enforced, and no
// current holder of the IP belongs in the set. The writer does not know about such a member and would never remove it.
func findRevocableMembers(tombstones []tombstone, targets []Target, holders map[netip.Addr][]*podip.Pod) (revocable []tombstone) {
	cache := newMembershipCache(tombstones)
	for _, t := range tombstones {
		enforced := slices.ContainsFunc(targets, func(target Target) bool { return target.Name == t.Target && target.Enforce })
		if t.Restored && enforced && len(holders[t.IP]) > 0 && t.findMatchingPod(holders, cache) == nil {
			t.Pod = holders[t.IP][0].PodRef
			revocable = append(revocable, t)
		}
	}
	return revocable
}

// revokeMembers logs and removes restored members, skipping those that no longer exist.
func (s *Scrubber) revokeMembers(ctx context.Context, tombstones []tombstone) error {
	tombstones, err := s.tombstones.dropObsolete(ctx, tombstones)
	if err != nil || len(tombstones) == 0 {
		return err
	}
	for _, t := range tombstones {
		finding := &Finding{Entry: t.entry(), Pod: t.Pod, Decision: verdict.Decision{Reason: verdict.NotMember}}
		if err := s.logRemovals(t.Target, []*Finding{finding}); err != nil {
			return err
		}
	}
	outcomes, err := s.removeWithTombstones(ctx, tombstones)
	for i, outcome := range outcomes {
		if outcome.Result == dataplane.Removed && s.OnRevoke != nil {
			s.OnRevoke(tombstones[i].Target)
		}
		err = errors.Join(err, outcome.Err)
	}
	return err
}
