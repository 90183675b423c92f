// Package liveness determines whether a name identifies something that is alive: a Node, a gossip member, or an alias of
// one of them.
//
// A Tracker caches Nodes, and remembers recent deletions. Tracker.Lookup reads that cache, and Tracker.Confirm
// double-checks it against the API server before a removal.
package liveness

import (
	"context"
	"fmt"
	"sync"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/clock"
	"k8s.io/utils/lru"

	"github.com/unstale/unstale/status/kube"
)

const (
	// retention is how long a deletion is remembered. It exceeds the longest grace period, which is 24 hours.
	retention     = 25 * time.Hour
	pruneInterval = time.Hour
	// maxWatchDowntime is how long a watch can hang without an error before WatchErr reports it.
	maxWatchDowntime = time.Minute
)

// Tracker tracks Nodes and gossip members. It is safe for concurrent use.
type Tracker struct {
	clock   clock.PassiveClock
	client  *kube.Client
	changed chan struct{}
	nodes   *informer

	// mu guards the following fields and the state of the informer.
	mu      sync.RWMutex
	members *index
	epoch   uint64 // incremented by every event
}

// NewTracker returns a Tracker. Call Run or Load to populate it. A nil clk means the real clock.
func NewTracker(client *kube.Client, clk clock.PassiveClock) *Tracker {
	if clk == nil {
		clk = clock.RealClock{}
	}
	t := &Tracker{
		clock:   clk,
		client:  client,
		changed: make(chan struct{}, 1),
		members: newIndex(),
	}
	t.nodes = &informer{tracker: t, api: nodeAPI{client: client}, index: newIndex(), confirmations: lru.New(confirmationCacheSize)}
	return t
}

// Run watches Nodes until ctx is done, and periodically forgets old deletions.
func (t *Tracker) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { t.nodes.run(ctx) })
	for {
		if err := kube.Sleep(ctx, pruneInterval); err != nil {
			return
		}
		t.pruneDeletions()
	}
}

// pruneDeletions forgets the Nodes and agents that have been gone for longer than the retention period.
func (t *Tracker) pruneDeletions() {
	t.mu.Lock()
	defer t.mu.Unlock()
	cutoff := t.clock.Now().Add(-retention)
	t.members.prune(cutoff)
	t.nodes.index.prune(cutoff)
}

// Load lists Nodes once, which needs no permission to watch. That is enough for a plan, but Confirm fails
// without Run. Errors are reported by Tracker.Lookup and Tracker.WaitForSync.
func (t *Tracker) Load(ctx context.Context) { t.LoadAndVisit(ctx, nil) }

// LoadAndVisit is like Load, but also calls visit with the metadata of each Node. visit may be nil. The Tracker keeps
// little more than the names, so a caller that needs labels or timestamps would otherwise have to list the Nodes again.
// If WatchErr returns an error afterward, visit may have missed Nodes.
func (t *Tracker) LoadAndVisit(ctx context.Context, visit func(*metav1.PartialObjectMetadata)) {
	t.nodes.load(ctx, nodeAPI{client: t.client, visit: visit})
}

// Changed returns a channel that receives a value when entries may have become stale. Notifications are coalesced, and
// there must be only one receiver.
func (t *Tracker) Changed() <-chan struct{} { return t.changed }

// notify signals the channel that Changed returns, unless a signal is already pending. It never blocks.
func (t *Tracker) notify() {
	select {
	case t.changed <- struct{}{}:
	default:
	}
}

// SetMember records that the agent of a node has joined or left.
func (t *Tracker) SetMember(name string, alive bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.members.set(name, t.stampLocked(record{names: []string{name}, live: alive}))

	node := t.nodes.index.find(name)
	hasLiveNode := node != nil && node.live
	if !alive && !hasLiveNode {
		t.notify() // the agent may have been all that kept the node's entries
	}
}

// nextEpochLocked increments the counter that orders all events, and returns its new value. The caller must hold t.mu.
func (t *Tracker) nextEpochLocked() uint64 {
	t.epoch++
	return t.epoch
}

// stampLocked returns r marked as the latest event, with the next epoch and the current time. The caller must hold t.mu.
func (t *Tracker) stampLocked(r record) record {
	r.epoch = t.nextEpochLocked()
	r.updated = t.clock.Now()
	return r
}

// WatchErr returns the error that keeps the Tracker from listing or watching Nodes, if any. It also returns an error if
// no request has failed, but no watch has been established for longer than maxWatchDowntime.
func (t *Tracker) WatchErr() error {
	t.mu.RLock()
	defer t.mu.RUnlock()
	nodes := t.nodes
	if nodes.requestErr != nil {
		return nodes.requestErr
	}
	hasStarted := !nodes.downSince.IsZero()
	isWatchOpen := !nodes.usableAt.IsZero()
	if hasStarted && !isWatchOpen && time.Since(nodes.downSince) > maxWatchDowntime {
		return fmt.Errorf("watch nodes: %w", errNotSynced)
	}
	return nil
}
