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
	"github.com/unstale/unstale/internal/sleep"
)

// pruneInterval is how often all tombstones are compared with the kernel.
const pruneInterval = time.Minute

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

// restoreFromCache restores the set members that the cached pods need, even for targets in Report mode. It returns
// false to request a retry. Afterward, it wakes recheckHolders for the cases that the cache cannot decide.
//
// restoreFromCache runs on its own goroutine and makes no API requests. A slow sweep or API server therefore cannot
// leave a pod unprotected.
func (s *Scrubber) restoreFromCache(ctx context.Context) bool {
	defer notify(s.recheckNeeded)
	if s.tombstones.isEmpty() {
		return true
	}
	holders := holdersByIP(s.snapshotPods())
	return s.restoreForHolders(ctx, holders)
}

func (s *Scrubber) snapshotPods() []podip.Pod {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.tracker.Pods()
}

// restoreForHolders adds each removed member back to its set, if its IP is now used by a pod that belongs in the set. holders
// maps IPs to the pods that use them. It returns false if it needs to be retried.
//
// A pod with many labels must not delay the other pods. The IPs with the fewest members are therefore restored first, and
// the function returns early if another pod update is waiting.
func (s *Scrubber) restoreForHolders(ctx context.Context, holders map[netip.Addr][]*podip.Pod) bool {
	byIP := findRestorableMembers(s.tombstones.list(), holders)
	batches := slices.SortedFunc(maps.Values(byIP), func(a, b []tombstone) int { return len(a) - len(b) })

	allRestored := true
	for i, batch := range batches {
		// Stop early only after making progress. Otherwise, constant pod updates or a failing batch could starve the rest.
		madeProgress := i > 0 && allRestored
		podUpdateWaiting := len(s.restoreNeeded) > 0
		if madeProgress && podUpdateWaiting {
			return false
		}
		restored := s.restoreBatch(ctx, batch)
		allRestored = allRestored && restored
	}
	return allRestored
}

// findRestorableMembers returns the tombstones to restore, by IP. A tombstone qualifies if its member is still removed,
// and a pod with the IP belongs in the set. The holders map gives the pods that use each IP. In each returned copy, Pod
// names the pod that needs the member.
func findRestorableMembers(tombstones []tombstone, holders map[netip.Addr][]*podip.Pod) map[netip.Addr][]tombstone {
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
	return byIP
}

// restoreBatch adds the tombstones' members back to their sets and reports each attempt. It ignores cancellation of
// ctx. It returns false if any attempt failed.
func (s *Scrubber) restoreBatch(ctx context.Context, batch []tombstone) bool {
	errorsByID := s.tombstones.restore(context.WithoutCancel(ctx), tombstoneIDs(batch))
	allRestored := true
	for _, t := range batch {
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

// holdersByIP maps each IP to its holders: the pods that use it according to their status. Host-network pods, finished pods and
// pods that lost their sandbox are left out. Annotations are ignored because any pod can forge them.
func holdersByIP(pods []podip.Pod) map[netip.Addr][]*podip.Pod {
	holders := map[netip.Addr][]*podip.Pod{}
	for i := range pods {
		pod := &pods[i]
		for _, ip := range pod.IPs {
			// HasIP is false for host-network and finished pods, even though their status lists the IP.
			if pod.HasIP(ip) && !pod.HasLostSandbox() {
				holders[ip] = append(holders[ip], pod)
			}
		}
	}
	return holders
}

func (t *tombstone) findMatchingPod(holders map[netip.Addr][]*podip.Pod, cache *membershipCache) *podip.Pod {
	entry := t.entry()
	for _, pod := range holders[t.IP] {
		if cache.belongs(pod.Identity, &entry) {
			return pod
		}
	}
	return nil
}

// runTombstoneMaintenance periodically drops obsolete tombstones, and restores members for sandboxes that no pod status
// shows yet. It runs until ctx is canceled.
func (s *Scrubber) runTombstoneMaintenance(ctx context.Context) {
	var pruneAt time.Time
	var inferredHolders map[netip.Addr][]*podip.Pod // from the previous iteration
	for sleep.For(ctx, retryInterval) == nil {
		now := s.Now()
		if !now.Before(pruneAt) {
			pruneAt = now.Add(pruneInterval)
			err := s.tombstones.prune(ctx)
			if err != nil && ctx.Err() == nil {
				s.Log.Warn("failed to check tombstones", zap.Error(err))
			}

			// Pruning may have dropped tombstones or marked them as restored. Save that, and check that the restored members
			// still match their pods.
			notify(s.saveNeeded)
			notify(s.recheckNeeded)
		}
		inferredHolders = s.restoreForUnreportedIPs(ctx, inferredHolders)
	}
}

// restoreForUnreportedIPs restores set members for pods whose sandbox has an IP that the pod status does not show yet.
// It returns those pods by IP. The caller passes the result to the next call as the previous argument. An IP must
// appear in two consecutive calls to be restored, which gives a lagging pod watch time to catch up.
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

	// Prefer the container runtime, and fall back to host routes.
	// On errors, partial results are still valid evidence. Sweeps make the same calls and report the errors.
	var host dataplane.HostState
	var sandboxes []podip.Sandbox
	if runtime != nil {
		sandboxes, _ = runtime.Sandboxes(ctx)
	}
	if len(sandboxes) == 0 {
		host, _ = s.Host()
	}

	// Read the pods again, because they may have changed during the queries.
	current := inferHolders(tombstones, s.snapshotPods(), host, sandboxes)
	confirmed := map[netip.Addr][]*podip.Pod{}
	for ip := range previous {
		confirmed[ip] = current[ip]
	}
	s.restoreForHolders(ctx, confirmed)
	return current
}

// awaitsSandbox reports whether the pod may get a sandbox that its status does not show yet, because it has no IP so far or has
// lost its previous sandbox.
func awaitsSandbox(pod podip.Pod) bool {
	return pod.NeedsIP() || (!pod.HostNetwork && pod.HasLostSandbox())
}

// inferHolders returns, by IP, the pods that use an IP that no pod status shows yet. It infers those pods from
// sandboxes and host routes.
//
// A sandbox names its pod. A route does not, so inferHolders attributes a route to the pod that released the IP. That
// guess is unsafe if no sandboxes are known and some waiting pod matches no route, because that pod may have any of the
// routed IPs. inferHolders then returns nil.
func inferHolders(
	tombstones []tombstone, pods []podip.Pod, host dataplane.HostState, sandboxes []podip.Sandbox,
) map[netip.Addr][]*podip.Pod {
	reported := holdersByIP(pods)
	inferred := map[netip.Addr][]*podip.Pod{}
	for i := range pods {
		pod := &pods[i]
		if !awaitsSandbox(*pod) {
			continue
		}
		ips := inferPodIPs(pod, tombstones, host, sandboxes)
		if len(ips) == 0 && len(sandboxes) == 0 {
			return nil // any of the routes could be this pod's
		}
		for _, ip := range ips {
			if reported[ip] == nil {
				inferred[ip] = []*podip.Pod{pod}
			}
		}
	}
	return inferred
}

// inferPodIPs returns the IPs that the pod appears to use:
//   - The IPs of the pod's ready sandboxes.
//   - Each IP that has a host route and a tombstone that names the pod.
func inferPodIPs(pod *podip.Pod, tombstones []tombstone, host dataplane.HostState, sandboxes []podip.Sandbox) []netip.Addr {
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
	return ips
}

// removeWithTombstones saves tombstones and removes their members. It then triggers restoreFromCache, because a pod may have
// acquired one of the IPs just before the tombstones existed.
func (s *Scrubber) removeWithTombstones(ctx context.Context, tombstones []tombstone) ([]dataplane.Outcome, error) {
	defer notify(s.restoreNeeded)
	defer notify(s.saveNeeded)
	return s.tombstones.remove(context.WithoutCancel(ctx), tombstones)
}
