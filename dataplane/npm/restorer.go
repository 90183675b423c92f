package npm

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/internal/sleep"
)

// PruneInterval is how often all tombstones are compared with the kernel.
const PruneInterval = time.Minute

// Options configures a Restorer. All fields except LookupReadsAll and Sandboxes are required. The functions may be called
// concurrently.
type Options struct {
	Sets SetStore
	// LookupReadsAll says that Sets.Lookup takes as long for one set as for all, so that sets are not looked up one by one.
	LookupReadsAll bool
	// Save replaces the tombstones on disk, and returns only once they would survive a crash. It must not retain the map.
	Save func(map[string]Tombstone) error
	// Pods returns the node's pods from a cache, in a slice that the Restorer may modify.
	Pods func() []podip.Pod
	// GetPod reads a pod from the API server, without truncating its identity.
	GetPod func(context.Context, podip.PodRef) (podip.Pod, error)
	// Sandboxes lists the sandboxes in the container runtime. It is nil if no runtime is configured.
	Sandboxes func(context.Context) ([]podip.Sandbox, error)
	// RetryInterval is the delay after a failed restore, and between checks for new sandboxes.
	RetryInterval time.Duration
	// OnChange is called when Flush may have something to save. It must not block.
	OnChange func()
	// OnRevocations is called when the result of Revocations may have changed. It must not block or call the Restorer.
	OnRevocations func()
	// OnRestore is called with the result of each attempt to restore a member, except those of Undo.
	OnRestore func(Tombstone, error)
	Log       *zap.Logger
	Now       func() time.Time
}

// Restorer removes members from the sets of Azure NPM, and restores them for the pods that need them. It is safe for concurrent
// use. PodsChanged and Revocations do not block on I/O.
type Restorer struct {
	options Options
	// These channels have capacity 1 and are written with notify. Each wakes one goroutine of Run.
	restoreNeeded chan struct{} // restoreFromCache
	fetchNeeded   chan struct{} // restoreForTruncatedPods

	tombstones tombstoneStore
	fetched    map[fetchKey]bool // used only by restoreForTruncatedPods

	mu          sync.Mutex
	revocations Revocations // replaced, never modified; guarded by mu
}

// NewRestorer returns a Restorer that continues with the tombstones that were last saved, which are keyed by their ID.
func NewRestorer(options Options, saved map[string]Tombstone) *Restorer {
	r := &Restorer{
		options:       options,
		restoreNeeded: make(chan struct{}, 1),
		fetchNeeded:   make(chan struct{}, 1),
		tombstones:    tombstoneStore{sets: options.Sets, save: options.Save, items: map[string]Tombstone{}},
	}
	maps.Copy(r.tombstones.items, saved)
	return r
}

// Run restores members, finds revocations and drops obsolete tombstones until ctx is canceled. It must be called only once.
func (r *Restorer) Run(ctx context.Context) {
	var workers sync.WaitGroup
	workers.Go(func() { r.runOnSignal(ctx, r.restoreNeeded, r.restoreFromCache) })
	workers.Go(func() { r.runOnSignal(ctx, r.fetchNeeded, r.restoreForTruncatedPods) })
	workers.Go(func() { r.runTombstoneMaintenance(ctx) })
	workers.Wait()
}

// PodsChanged makes Run compare the tombstones with the pods again.
func (r *Restorer) PodsChanged() { sleep.Wake(r.restoreNeeded) }

// Remove saves the tombstones and then removes their members. It returns one outcome per tombstone. If it returns an error, no
// member was removed. It ignores cancellation of ctx, so that every outcome is known.
func (r *Restorer) Remove(ctx context.Context, tombstones []Tombstone) ([]dataplane.Outcome, error) {
	defer sleep.Wake(r.restoreNeeded) // a pod may have acquired one of the IPs just before the tombstones existed
	defer r.options.OnChange()
	return r.tombstones.remove(context.WithoutCancel(ctx), tombstones)
}

// Undo restores members that Remove has removed, whether or not a pod is known to need them.
func (r *Restorer) Undo(ctx context.Context, members []dataplane.Entry) error {
	defer r.options.OnChange()
	var ids []string
	for _, e := range members {
		ids = append(ids, tombstoneID(e.Table, e.Text))
	}
	return errors.Join(slices.Collect(maps.Values(r.tombstones.restore(ctx, ids)))...)
}

// Removed returns the tombstones of the members that may still have to be restored. It blocks while members are being removed or
// restored.
func (r *Restorer) Removed() []Tombstone { return r.tombstones.listRemoved() }

// Flush saves the tombstones if they have changed. The next call retries a failed write.
func (r *Restorer) Flush() error { return r.tombstones.flush() }

// Prune compares tombstones with the kernel, which may drop them or mark them as restored. Each batch of IDs takes one lookup.
func (r *Restorer) Prune(ctx context.Context, batches ...[]string) {
	var lastErr error
	for _, ids := range batches {
		lastErr = cmp.Or(r.tombstones.prune(ctx, ids), lastErr)
	}
	if lastErr != nil && ctx.Err() == nil {
		r.options.Log.Warn("failed to check tombstones", zap.Error(lastErr))
	}
	r.options.OnChange()
	sleep.Wake(r.restoreNeeded)
}

// runTombstoneMaintenance periodically drops obsolete tombstones and checks for new sandboxes, until ctx is canceled.
func (r *Restorer) runTombstoneMaintenance(ctx context.Context) {
	var pruneAt time.Time
	for sleep.For(ctx, r.options.RetryInterval) == nil {
		if now := r.options.Now(); !now.Before(pruneAt) {
			pruneAt = now.Add(PruneInterval)
			bySet := map[string][]string{} // one set at a time, so that restores are not delayed
			for _, t := range r.tombstones.list() {
				if r.options.LookupReadsAll {
					bySet[""] = append(bySet[""], t.ID())
				} else {
					bySet[t.Set] = append(bySet[t.Set], t.ID())
				}
			}
			r.Prune(ctx, slices.Collect(maps.Values(bySet))...)
		}
		r.restoreForSandboxes(ctx)
	}
}

// runOnSignal calls reconcile after each signal until ctx is canceled, and after RetryInterval if it returned false. It does
// not back off, because a pod may be unprotected.
func (r *Restorer) runOnSignal(ctx context.Context, signals <-chan struct{}, reconcile func(context.Context) bool) {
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
			retry = time.After(r.options.RetryInterval)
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
	defer sleep.Wake(r.fetchNeeded)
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
