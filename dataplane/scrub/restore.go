package scrub

import (
	"context"
	"maps"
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
	// Pod is the affected pod. If the tombstones file could not be loaded, all fields except Err are zero.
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

// runOnSignal calls reconcile after each signal until ctx is canceled. If reconcile returns false, it is called again after
// restoreRetryInterval.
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
		if !reconcile(ctx) {
			retry = time.After(restoreRetryInterval)
		}
	}
}

// restoreFromCache restores the set members of the cached pods, even for targets in Report mode. It returns false if it
// needs to be retried. It runs on its own goroutine and makes no API requests, so that a slow sweep or API server cannot
// leave a pod unprotected.
func (s *Scrubber) restoreFromCache(ctx context.Context) bool {
	defer notify(s.recheckNeeded)
	return s.tombstones.isEmpty() || s.restoreForHolders(ctx, holdersByIP(s.snapshotPods()))
}

// snapshotPods returns a copy of the cached pods.
func (s *Scrubber) snapshotPods() []podip.Pod {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.tracker.Pods()
}

// restoreForHolders restores each removed member whose IP is held by a pod that belongs in the set. It returns false if it
// needs to be retried.
//
// A pod with many labels must not delay the other pods. The IPs with the fewest members are therefore restored first, and
// the function returns early if another pod update is waiting.
func (s *Scrubber) restoreForHolders(ctx context.Context, holders map[netip.Addr][]*podip.Pod) (ok bool) {
	tombstones := s.tombstones.list()
	cache := newMembershipCache(tombstones)
	byIP := map[netip.Addr][]tombstone{}
	for _, t := range tombstones {
		if t.Restored {
			continue
		}
		if pod := t.findMatchingPod(holders, cache); pod != nil {
			t.Pod = pod.PodRef
			byIP[t.IP] = append(byIP[t.IP], t)
		}
	}
	ok = true
	batches := slices.SortedFunc(maps.Values(byIP), func(a, b []tombstone) int { return len(a) - len(b) })
	for i, batch := range batches {
		// Always restore the first batch, so that constant pod updates cannot prevent progress.
		podUpdateWaiting := len(s.restoreNeeded) > 0
		if i > 0 && ok && podUpdateWaiting {
			return false
		}
		results := s.tombstones.restore(context.WithoutCancel(ctx), tombstoneIDs(batch))
		for _, t := range batch {
			if err, attempted := results[t.id()]; attempted {
				s.reportRestore(Restoration{Target: t.Target, Entry: t.entry(), Pod: t.Pod, Err: err})
				ok = ok && err == nil
			}
		}
		notify(s.saveNeeded)
	}
	return ok
}

// reportRestore logs the result of a restore and passes it to OnRestore.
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

// findMatchingPod returns a pod that uses the tombstone's IP and belongs in its set, or nil.
func (t *tombstone) findMatchingPod(holders map[netip.Addr][]*podip.Pod, cache *membershipCache) *podip.Pod {
	for _, pod := range holders[t.IP] {
		if t.matches(pod, cache) {
			return pod
		}
	}
	return nil
}

// runTombstoneMaintenance periodically drops obsolete tombstones, and restores members for sandboxes that no pod status
// shows yet. It runs until ctx is canceled.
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
			notify(s.saveNeeded)
			notify(s.recheckNeeded)
		}
		candidates = s.restoreForUnreportedIPs(ctx, candidates)
	}
}

// restoreForUnreportedIPs restores members for pods that have a sandbox, but whose status does not show its IP yet. It returns
// the inferred holders, which the caller passes as previous to the next call. Only IPs that appear in two consecutive calls
// are restored, which gives a lagging pod watch time to catch up.
func (s *Scrubber) restoreForUnreportedIPs(ctx context.Context, previous map[netip.Addr][]*podip.Pod) map[netip.Addr][]*podip.Pod {
	tombstones := slices.DeleteFunc(s.tombstones.list(), func(t tombstone) bool { return t.Restored })
	if len(tombstones) == 0 {
		return nil
	}
	s.mu.Lock()
	pods := s.tracker.Pods()
	runtime := s.runtime
	synced := s.synced
	s.mu.Unlock()
	if !synced || !slices.ContainsFunc(pods, awaitsSandbox) {
		return nil
	}
	// On errors, partial results are still valid evidence. Sweeps make the same calls and report the errors.
	var host dataplane.HostState
	var sandboxes []podip.Sandbox
	if runtime != nil {
		sandboxes, _ = runtime.Sandboxes(ctx)
	}
	if len(sandboxes) == 0 {
		host, _ = s.Host()
	}
	current := inferHolders(tombstones, s.snapshotPods(), host, sandboxes)
	confirmed := map[netip.Addr][]*podip.Pod{}
	for ip := range previous {
		confirmed[ip] = current[ip]
	}
	s.restoreForHolders(ctx, confirmed)
	return current
}

// awaitsSandbox reports whether the pod may get a sandbox that its status does not show yet.
func awaitsSandbox(p podip.Pod) bool { return p.NeedsIP() || (!p.HostNetwork && p.HasLostSandbox()) }

// inferHolders determines which pods hold the IPs that no pod status shows, from sandboxes and host routes.
//
// A sandbox names its pod, but a route does not. A route is assumed to belong to the pod that released its IP. Without
// sandboxes, that assumption is safe only if it accounts for every pod that awaits a sandbox; otherwise the result is nil.
func inferHolders(tombstones []tombstone, pods []podip.Pod, host dataplane.HostState,
	sandboxes []podip.Sandbox) map[netip.Addr][]*podip.Pod {
	reported := holdersByIP(pods)
	inferred := map[netip.Addr][]*podip.Pod{}
	for i := range pods {
		pod := &pods[i]
		if !awaitsSandbox(*pod) {
			continue
		}
		var ips []netip.Addr
		for _, sandbox := range sandboxes {
			if sandbox.Ready && sandbox.BelongsTo(pod) {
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

// removeWithTombstones saves tombstones and removes their members. It then triggers restoreFromCache, because a pod may have
// acquired one of the IPs just before the tombstones existed.
func (s *Scrubber) removeWithTombstones(ctx context.Context, tombstones []tombstone) ([]dataplane.Outcome, error) {
	defer notify(s.restoreNeeded)
	defer notify(s.saveNeeded)
	return s.tombstones.remove(context.WithoutCancel(ctx), tombstones)
}
