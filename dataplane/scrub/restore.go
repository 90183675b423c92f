package scrub

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
)

const (
	// restoreRetryInterval is the delay after a failed restore. It does not back off, because a pod may be unprotected.
	restoreRetryInterval = 2 * time.Second
	// maintenanceInterval is how often tombstones are checked against sandboxes.
	maintenanceInterval = 2 * time.Second
	// pruneInterval is how often all tombstones are compared with the kernel.
	pruneInterval = time.Minute
)

// Restoration is the result of an attempt to restore an entry.
type Restoration struct {
	Target string
	Entry  dataplane.Entry
	// Pod is the affected pod. If the tombstones file was corrupt, all fields except Err are zero.
	Pod podip.PodRef
	Err error
}

// Tombstones returns the number of removed entries that may still have to be restored, by target name. It blocks while
// entries are being removed or restored.
func (s *Scrubber) Tombstones() map[string]int {
	counts := map[string]int{}
	for _, t := range s.tombstones.list() {
		if !t.Restored {
			counts[t.Target]++
		}
	}
	return counts
}

// runOnSignal calls reconcile after each signal, and retries until it returns true or ctx is canceled.
func runOnSignal(ctx context.Context, signals <-chan struct{}, reconcile func(context.Context) bool) {
	var retry <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-signals:
		case <-retry:
		}
		if retry = nil; !reconcile(ctx) {
			retry = time.After(restoreRetryInterval)
		}
	}
}

// restoreFromCache restores the members of pods whose status shows their IP, in any mode. It has its own goroutine and
// makes no API requests, so that a slow sweep cannot leave a pod unprotected.
func (s *Scrubber) restoreFromCache(ctx context.Context) bool {
	defer signal(s.recheckNeeded)
	pods, _ := s.snapshotTracker()
	return s.restoreFor(ctx, holdersByIP(pods))
}

// restoreFor restores the members that the given holders belong in. It returns false if any restore failed.
func (s *Scrubber) restoreFor(ctx context.Context, holders map[netip.Addr][]*podip.Pod) (ok bool) {
	ok = true
	tombstones := s.tombstones.list()
	cache := newMembershipCache(tombstones)
	for _, t := range tombstones {
		if t.Restored {
			continue
		}
		pod := t.findMatch(holders, cache)
		if pod == nil {
			continue
		}
		restored, err := s.tombstones.restore(context.WithoutCancel(ctx), t.id())
		if restored || err != nil {
			s.reportRestore(Restoration{Target: t.Target, Entry: t.entry(), Pod: pod.PodRef, Err: err})
		}
		if restored {
			signal(s.unsaved)
			signal(s.recheckNeeded) // the pod may have changed in the meantime
		}
		ok = ok && err == nil
	}
	return ok
}

func (s *Scrubber) reportRestore(r Restoration) {
	log := s.Log.With(zap.String("target", r.Target), zap.String("table", r.Entry.Table),
		zap.String("entry", r.Entry.Text), zap.Stringer("pod", r.Pod))
	if r.Err != nil {
		log.Error("failed to restore entry", zap.Error(r.Err))
	} else {
		log.Info("entry restored")
	}
	if s.OnRestore != nil {
		s.OnRestore(r)
	}
}

// holdersByIP indexes pods by the IPs in their status. Annotations are ignored because any pod can forge them.
func holdersByIP(pods []podip.Pod) map[netip.Addr][]*podip.Pod {
	holders := map[netip.Addr][]*podip.Pod{}
	for i := range pods {
		for _, ip := range pods[i].IPs {
			if pods[i].HasIP(ip) && !pods[i].HasLostSandbox() {
				holders[ip] = append(holders[ip], &pods[i])
			}
		}
	}
	return holders
}

// findMatch returns a holder of the IP that belongs in the set, or nil.
func (t *tombstone) findMatch(holders map[netip.Addr][]*podip.Pod, cache *membershipCache) *podip.Pod {
	for _, pod := range holders[t.IP] {
		if t.matches(pod, cache) {
			return pod
		}
	}
	return nil
}

// runTombstoneMaintenance does the work on tombstones that needs polling.
func (s *Scrubber) runTombstoneMaintenance(ctx context.Context) {
	var pruneAt time.Time
	var candidates map[netip.Addr][]*podip.Pod
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(maintenanceInterval):
		}
		if now := s.Now(); !now.Before(pruneAt) {
			pruneAt = now.Add(pruneInterval)
			if err := s.tombstones.prune(ctx); err != nil && ctx.Err() == nil {
				s.Log.Warn("failed to check tombstones", zap.Error(err))
			}
			signal(s.unsaved)
		}
		candidates = s.restoreUnreported(ctx, candidates)
	}
}

// restoreUnreported restores members for pods that have a sandbox, but whose status does not show its IP. The watch may
// lag behind the node, so it acts only on IPs that the previous call returned too.
func (s *Scrubber) restoreUnreported(ctx context.Context, previous map[netip.Addr][]*podip.Pod) map[netip.Addr][]*podip.Pod {
	tombstones := slices.DeleteFunc(s.tombstones.list(), func(t tombstone) bool { return t.Restored })
	if len(tombstones) == 0 {
		return nil
	}
	s.mu.Lock()
	pods, runtime, synced := s.tracker.Pods(), s.runtime, s.synced
	s.mu.Unlock()
	if !synced || !slices.ContainsFunc(pods, func(p podip.Pod) bool { return p.NeedsIP() }) {
		return nil
	}
	// On errors, partial results are still valid evidence. Sweeps make the same calls and report the errors.
	var host dataplane.HostState
	var sandboxes []podip.Sandbox
	if runtime != nil {
		sandboxes, _ = runtime.Sandboxes(ctx)
	} else {
		host, _ = s.Host()
	}
	pods, _ = s.snapshotTracker()
	current := inferHolders(tombstones, pods, host, sandboxes)
	confirmed := map[netip.Addr][]*podip.Pod{}
	for ip := range previous {
		confirmed[ip] = current[ip]
	}
	s.restoreFor(ctx, confirmed)
	return current
}

// inferHolders attributes sandboxes to pods for the IPs that no status shows. A route does not name its pod, so it is
// attributed to the pod that released the IP, and only if every pod that needs an IP is accounted for in that way.
func inferHolders(tombstones []tombstone, pods []podip.Pod, host dataplane.HostState,
	sandboxes []podip.Sandbox) map[netip.Addr][]*podip.Pod {
	reported, inferred := holdersByIP(pods), map[netip.Addr][]*podip.Pod{}
	for i := range pods {
		pod := &pods[i]
		if !pod.NeedsIP() {
			continue
		}
		var ips []netip.Addr
		for _, sandbox := range sandboxes {
			if sandbox.Ready && sandbox.Pod.UID == pod.UID {
				ips = append(ips, sandbox.IPs...)
			}
		}
		for _, t := range tombstones {
			if t.Pod.UID == pod.UID && host.Routes[t.IP] != "" {
				ips = append(ips, t.IP)
			}
		}
		if len(ips) == 0 && len(sandboxes) == 0 {
			return nil
		}
		for _, ip := range ips {
			if reported[ip] == nil {
				inferred[ip] = []*podip.Pod{pod}
			}
		}
	}
	return inferred
}

// recheckHolders handles the pods that need a live read: those with a truncated identity, and those that no longer appear
// to belong in a set they were restored to. It returns false if it needs to be retried.
func (s *Scrubber) recheckHolders(ctx context.Context) (ok bool) {
	s.mu.Lock()
	holders, targets := holdersByIP(s.tracker.Pods()), s.targets
	s.mu.Unlock()
	byIP := map[netip.Addr][]tombstone{}
	for _, t := range s.tombstones.list() {
		byIP[t.IP] = append(byIP[t.IP], t)
	}
	ok = true
	for ip, tombstones := range byIP {
		truncated := slices.ContainsFunc(holders[ip], func(p *podip.Pod) bool { return !p.Identity.IsComplete() })
		if !truncated && len(findRevocable(tombstones, targets, holders)) == 0 {
			continue
		}
		liveHolders, err := s.refreshHolders(ctx, holders[ip])
		if err == nil {
			ok = s.restoreFor(ctx, liveHolders) && ok
			err = s.revoke(ctx, findRevocable(tombstones, targets, liveHolders))
		}
		if err != nil && ctx.Err() == nil {
			s.Log.Warn("failed to recheck set membership", zap.Stringer("address", ip), zap.Error(err))
			ok = false
		}
	}
	return ok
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

// findRevocable returns the restored members of enforced targets whose IP is held only by pods that do not belong in the
// set. Left in place, they could grant access that the writer does not know about and never revokes.
func findRevocable(tombstones []tombstone, targets []Target, holders map[netip.Addr][]*podip.Pod) (revocable []tombstone) {
	cache := newMembershipCache(tombstones)
	for _, t := range tombstones {
		enforced := slices.ContainsFunc(targets, func(target Target) bool { return target.Name == t.Target && target.Enforce })
		if t.Restored && enforced && len(holders[t.IP]) > 0 && t.findMatch(holders, cache) == nil {
			t.Pod = holders[t.IP][0].PodRef
			revocable = append(revocable, t)
		}
	}
	return revocable
}

// revoke logs and removes the restored members that still exist.
func (s *Scrubber) revoke(ctx context.Context, tombstones []tombstone) error {
	tombstones, err := s.tombstones.dropObsolete(ctx, tombstones)
	if err != nil || len(tombstones) == 0 {
		return err
	}
	for _, t := range tombstones {
		finding := &Finding{Entry: t.entry(), Pod: t.Pod, Decision: Decision{Reason: dataplane.NotMember}}
		if err := s.logRemovals(t.Target, []*Finding{finding}); err != nil {
			return err
		}
	}
	outcomes, err := s.removeWithTombstones(ctx, tombstones)
	for _, outcome := range outcomes {
		err = errors.Join(err, outcome.Err)
	}
	return err
}

// removeWithTombstones removes members and wakes the restorer, which may have handled a pod update before the tombstones
// existed.
func (s *Scrubber) removeWithTombstones(ctx context.Context, tombstones []tombstone) ([]dataplane.Outcome, error) {
	defer signal(s.restoreNeeded)
	defer signal(s.unsaved)
	return s.tombstones.remove(context.WithoutCancel(ctx), tombstones)
}
