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
	"github.com/unstale/unstale/dataplane/writer"
	"github.com/unstale/unstale/internal/sleep"
)

// PruneInterval is how often all tombstones are compared with the kernel.
const PruneInterval = time.Minute

// Cluster queries the API server, without a cache. Its methods fail if the pod no longer exists, and may be called concurrently.
type Cluster interface {
	// GetPod reads a pod without truncating its identity.
	GetPod(context.Context, podip.PodRef) (podip.Pod, error)
	// ListPoliciesForPod returns the names of the NetworkPolicies that select the pod.
	ListPoliciesForPod(context.Context, podip.PodRef) ([]string, error)
}

// Options configures a Restorer.
type Options struct {
	// Sets is used instead of the tables of the targets, because a tombstone can outlive its target.
	Sets SetStore
	// LookupReadsAll says that Sets.Lookup takes as long for one set as for all, so that sets are not looked up one by one.
	LookupReadsAll bool
	Cluster        Cluster
}

// Restorer is the writer.Restorer for NPM's sets.
type Restorer struct {
	options Options
	hooks   writer.Hooks
	// These channels have capacity 1 and are written with sleep.Wake. Each wakes one goroutine of Run.
	restoreNeeded chan struct{} // restoreFromCache
	fetchNeeded   chan struct{} // restoreForTruncatedPods

	tombstones tombstoneStore
	fetched    map[fetchKey]bool // used only by restoreForTruncatedPods

	mu          sync.Mutex
	revocations writer.Revocations // replaced, never modified; guarded by mu
}

// NewRestorer returns a Restorer that has yet to be opened.
func NewRestorer(options Options) *Restorer {
	return &Restorer{options: options, restoreNeeded: make(chan struct{}, 1), fetchNeeded: make(chan struct{}, 1)}
}

// Open loads the tombstones.
func (r *Restorer) Open(hooks writer.Hooks) error {
	saved, err := LoadTombstones(hooks.Journal, hooks.BootID)
	save := func(tombstones map[string]Tombstone) error {
		return SaveTombstones(hooks.Journal, hooks.BootID, tombstones)
	}
	r.hooks, r.tombstones = hooks, tombstoneStore{sets: r.options.Sets, save: save, items: saved}
	return err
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

// Remove saves a tombstone for each member, and then removes it.
func (r *Restorer) Remove(ctx context.Context, removals []writer.Removal) ([]dataplane.Outcome, error) {
	var cache membershipCache
	tombstones := make([]Tombstone, len(removals))
	for i := range removals {
		tombstones[i] = newTombstone(&removals[i], &cache)
	}
	defer sleep.Wake(r.restoreNeeded) // a pod may have acquired one of the IPs just before the tombstones existed
	defer r.hooks.OnChange()
	return r.tombstones.remove(context.WithoutCancel(ctx), tombstones)
}

// Undo implements writer.Restorer.
func (r *Restorer) Undo(ctx context.Context, members []dataplane.Entry) error {
	defer r.hooks.OnChange()
	var ids []string
	for _, e := range members {
		ids = append(ids, writer.EntryID(e.Table, e.Text))
	}
	return errors.Join(slices.Collect(maps.Values(r.tombstones.restore(ctx, ids)))...)
}

// CountRemoved returns the number of members that may still have to be restored, by target name. It blocks while members are being
// removed or restored.
func (r *Restorer) CountRemoved() map[string]int {
	counts := map[string]int{}
	for _, t := range r.tombstones.listRemoved() {
		counts[t.Target]++
	}
	return counts
}

// Flush saves the tombstones if they have changed.
func (r *Restorer) Flush() {
	if err := r.tombstones.flush(); err != nil {
		r.hooks.Log.Warn("failed to save tombstones", zap.Error(err))
	}
}

// Prune compares tombstones with the kernel, which may drop them or mark them as restored.
func (r *Restorer) Prune(ctx context.Context, ids []string) { r.pruneBatches(ctx, ids) }

// pruneBatches takes one lookup for each batch of IDs.
func (r *Restorer) pruneBatches(ctx context.Context, batches ...[]string) {
	var lastErr error
	for _, ids := range batches {
		lastErr = cmp.Or(r.tombstones.prune(ctx, ids), lastErr)
	}
	if lastErr != nil && ctx.Err() == nil {
		r.hooks.Log.Warn("failed to check tombstones", zap.Error(lastErr))
	}
	r.hooks.OnChange()
	sleep.Wake(r.restoreNeeded)
}

func (r *Restorer) runTombstoneMaintenance(ctx context.Context) {
	var pruneAt time.Time
	for sleep.For(ctx, r.hooks.RetryInterval) == nil {
		if now := r.hooks.Now(); !now.Before(pruneAt) {
			pruneAt = now.Add(PruneInterval)
			bySet := map[string][]string{} // one set at a time, so that restores are not delayed
			for _, t := range r.tombstones.list() {
				if r.options.LookupReadsAll {
					bySet[""] = append(bySet[""], t.ID())
				} else {
					bySet[t.Set] = append(bySet[t.Set], t.ID())
				}
			}
			r.pruneBatches(ctx, slices.Collect(maps.Values(bySet))...)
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
			retry = time.After(r.hooks.RetryInterval)
		}
	}
}

// restoreFromCache restores the set members that the cached pods need, even for targets in Report mode. It returns
// false to request a retry. It runs on its own goroutine and makes no API requests, so that a slow sweep or API server cannot
// leave a pod unprotected.
func (r *Restorer) restoreFromCache(ctx context.Context) bool {
	defer sleep.Wake(r.fetchNeeded)
	var pods []podip.Pod
	if !r.tombstones.isEmpty() {
		pods = r.hooks.Pods()
		if r.tombstones.markMoved(pods) {
			r.hooks.OnChange()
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
	for ip, pods := range holdersByIP(r.hooks.Pods()) {
		for _, cached := range pods {
			if cached.Identity.IsComplete() || removed[ip] == 0 {
				continue
			}
			key := fetchKey{identity: cached.Identity, removed: removed[ip]}
			if !previous[key] {
				pod, err := r.options.Cluster.GetPod(ctx, cached.PodRef)
				if err != nil && ctx.Err() == nil {
					r.hooks.Log.Warn("failed to get a pod with oversized labels", zap.Stringer("pod", cached.PodRef), zap.Error(err))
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
	if r.hooks.Sandboxes == nil || len(r.tombstones.listRemoved()) == 0 {
		return
	}
	waiting := slices.DeleteFunc(r.hooks.Pods(), func(p podip.Pod) bool { return !p.NeedsIP() && !p.HasLostSandbox() })
	if len(waiting) == 0 {
		return
	}

	sandboxes, _ := r.hooks.Sandboxes(ctx) // sweeps report the error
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
	var ids []string
	for _, t := range tombstones {
		ids = append(ids, t.ID())
	}
	errorsByID := r.tombstones.restore(context.WithoutCancel(ctx), ids)
	allRestored := true
	for _, t := range tombstones {
		err, attempted := errorsByID[t.ID()]
		if !attempted {
			continue // obsolete or already restored
		}
		r.hooks.OnRestore(writer.Restoration{Target: t.Target, Entry: t.Entry(), Pod: t.Pod, Err: err})
		if err != nil {
			allRestored = false
		}
	}
	r.hooks.OnChange()
	return allRestored
}
