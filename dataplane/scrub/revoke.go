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

// recheckHolders restores or removes the set members that the cache alone cannot decide on. It returns false to request
// a retry. It gets a pod from the API server in two cases:
//   - The pod has too many labels or ports to cache.
//   - The pod's IP was restored to a set, but the cached pod no longer belongs in that set.
func (s *Scrubber) recheckHolders(ctx context.Context) bool {
	if s.tombstones.isEmpty() {
		s.rechecked = nil
		return true
	}

	s.mu.Lock()
	holders := holdersByIP(s.tracker.Pods())
	targets := s.targets
	s.mu.Unlock()

	tombstonesByIP := map[netip.Addr][]tombstone{}
	for _, t := range s.tombstones.list() {
		tombstonesByIP[t.IP] = append(tombstonesByIP[t.IP], t)
	}

	// s.rechecked summarizes the pods and tombstones of each IP as of its last successful recheck. An IP whose summary is
	// unchanged is skipped, so that updates of unrelated pods cause no API requests.
	allSucceeded := true
	previous := s.rechecked
	s.rechecked = map[netip.Addr]recheckInput{}
	for ip, tombstones := range tombstonesByIP {
		// Remove a member only if the cache agrees with the API server. Otherwise, restoreFromCache would add it back.
		revocable := findRevocableMembers(tombstones, targets, holders)
		truncated := slices.ContainsFunc(holders[ip], func(p *podip.Pod) bool { return !p.Identity.IsComplete() })
		if !truncated && len(revocable) == 0 {
			continue
		}

		input := recheckInput{tombstones: len(tombstones), revocable: len(revocable)}
		for _, pod := range holders[ip] {
			input.identities = append(input.identities, pod.Identity)
		}
		if !input.equal(previous[ip]) {
			succeeded := s.recheckIP(ctx, holders[ip], revocable, targets)
			if !succeeded {
				allSucceeded = false
				continue // leave the IP out of s.rechecked, so that the retry covers it
			}
		}
		s.rechecked[ip] = input
	}
	return allSucceeded
}

// recheckInput summarizes the pods and tombstones of an IP.
type recheckInput struct {
	identities []*podip.Identity // compared by pointer, which changes with each update of the pod
	tombstones int               // number of tombstones
	revocable  int               // number of members that findRevocableMembers returned
}

func (r recheckInput) equal(other recheckInput) bool {
	return slices.Equal(r.identities, other.identities) && r.tombstones == other.tombstones && r.revocable == other.revocable
}

// recheckIP corrects the set members of one IP. The cached argument lists the cached pods with that IP. recheckIP gets
// those pods from the API server, and then:
//   - Restores the IP to the sets that the pods belong in.
//   - Removes each member in the revocable list, if the API server confirms that none of the pods belongs in the set.
//
// It logs any failure and returns false.
func (s *Scrubber) recheckIP(ctx context.Context, cached []*podip.Pod, revocable []tombstone, targets []Target) bool {
	logFailure := func(err error) {
		if ctx.Err() == nil {
			s.Log.Warn("failed to recheck set membership", zap.Stringer("pod", cached[0].PodRef), zap.Error(err))
		}
	}

	holders, err := s.refreshHolders(ctx, cached)
	if err != nil {
		logFailure(err)
		return false
	}

	allRestored := s.restoreForHolders(ctx, holders)
	confirmed := findRevocableMembers(revocable, targets, holders)
	if err := s.revokeMembers(ctx, confirmed); err != nil {
		logFailure(err)
		return false
	}
	return allRestored
}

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

// findRevocableMembers returns the tombstones of restored members that the Scrubber should remove again. The table's
// writer may not know about a restored member, and would then never remove it. A member qualifies if all of these hold:
//   - The target is enforced.
//   - At least one pod uses the IP, according to the holders map.
//   - None of those pods belongs in the set.
//
// In each returned copy, Pod names a pod that uses the IP.
func findRevocableMembers(tombstones []tombstone, targets []Target, holders map[netip.Addr][]*podip.Pod) []tombstone {
	cache := newMembershipCache(tombstones)
	var revocable []tombstone
	for _, t := range tombstones {
		if !t.Restored || !isTargetEnforced(targets, t.Target) {
			continue
		}
		pods := holders[t.IP]
		if len(pods) == 0 {
			continue // the members of an unused IP are left to sweeps
		}
		if t.findMatchingPod(holders, cache) == nil {
			t.Pod = pods[0].PodRef
			revocable = append(revocable, t)
		}
	}
	return revocable
}

func isTargetEnforced(targets []Target, name string) bool {
	return slices.ContainsFunc(targets, func(target Target) bool { return target.Name == name && target.Enforce })
}

// revokeMembers removes previously restored members from their sets again, and calls OnRevoke for each. Members that no longer
// exist are skipped. All removals are logged first, and nothing is removed if that fails.
func (s *Scrubber) revokeMembers(ctx context.Context, tombstones []tombstone) error {
	tombstones, err := s.tombstones.dropObsolete(ctx, tombstones)
	if err != nil || len(tombstones) == 0 {
		return err
	}

	for _, t := range tombstones {
		finding := &Finding{Entry: t.entry(), Pod: t.Pod, Decision: verdict.Decision{Reason: verdict.NotMember}}
		if err := s.Recorder.LogRemovals(s.Log, t.Target, []*Finding{finding}); err != nil {
			return err
		}
	}

	outcomes, err := s.removeWithTombstones(ctx, tombstones)
	if err != nil {
		return err
	}
	var errs []error
	for i, outcome := range outcomes {
		if outcome.Result == dataplane.Removed && s.OnRevoke != nil {
			s.OnRevoke(tombstones[i].Target)
		}
		errs = append(errs, outcome.Err)
	}
	return errors.Join(errs...)
}
