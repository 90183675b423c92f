package liveness

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/util/workqueue"
)

const (
	// confirmParallelism limits the concurrent requests of one Confirm call.
	confirmParallelism = 8
	// maxConfirmFailures is the number of failed reads after which Confirm gives up on the remaining names.
	maxConfirmFailures = confirmParallelism
	// confirmationCacheSize covers every Node of the largest supported cluster.
	confirmationCacheSize = 5000
	// maxSingleReads is the number of names above which ConfirmMany lists the Nodes. A fully qualified name takes
	// several requests, while 5,000 Nodes take ten.
	maxSingleReads   = 100
	syncPollInterval = 20 * time.Millisecond
)

// Observation is the cached state of a name.
type Observation struct {
	// Node is the name of the existing Node that keeps the name alive. It differs from the name for an alias.
	Node string
	// Member is true if an agent with the name is running.
	Member bool
	// AmbiguousIP is true for an IP address that could belong to any Node. The metadata of Nodes has no addresses.
	AmbiguousIP bool
	// Known is true if the name has identified a Node.
	Known bool
	// LastSeen is when the Node was deleted, or zero if that was not observed.
	LastSeen time.Time
	// Epoch increases whenever the name may have been alive. If two observations of an absent name have the same
	// epoch, the name was absent in between.
	Epoch uint64
	// Err is set if the cache is not current, in which case absence is inconclusive.
	Err error
}

// Exists reports whether a Node keeps the name alive.
func (o *Observation) Exists() bool { return o.Node != "" }

// Lookup returns what the cache knows about name: whether a Node or a running agent keeps it alive, and
// when it was last seen. It sends no requests.
func (t *Tracker) Lookup(name string) Observation {
	t.mu.RLock()
	defer t.mu.RUnlock()

	node := t.nodes.index.find(name)
	hasLiveNode := node != nil && node.live
	// The cache has no Node addresses, so an IP that matches no Node's name could still belong to any Node. That is not a
	// concern if all Nodes are named after their IP.
	ambiguousIP := !hasLiveNode && isIP(name) && !t.nodesNamedByIPLocked()
	o := Observation{
		Known:       node != nil,
		AmbiguousIP: ambiguousIP,
		Epoch:       t.nodes.syncEpoch,
		Err:         t.nodes.errLocked(),
	}

	o.Node = node.liveName()
	o.addHistory(node)
	if o.Node != "" {
		return o
	}
	// Without a Node, an agent that still runs under the name keeps it alive.
	if member := t.members.find(name); member != nil {
		o.Member = member.live
		o.Epoch = max(o.Epoch, member.epoch)
	}
	return o
}

// addHistory advances o.Epoch to the last change of a Node. If the Node was deleted, addHistory also
// advances o.LastSeen to the time of the deletion. It does nothing if r is nil.
func (o *Observation) addHistory(r *record) {
	if r == nil {
		return
	}
	o.Epoch = max(o.Epoch, r.epoch)
	if !r.live && r.updated.After(o.LastSeen) {
		o.LastSeen = r.updated
	}
}

// liveName returns the name of the Node, or "" if it was deleted or r is nil.
func (r *record) liveName() string {
	if r == nil || !r.live {
		return ""
	}
	return r.ownName()
}

// nodesNamedByIPLocked reports whether the name of every live Node is an IP address. The caller must hold t.mu.
func (t *Tracker) nodesNamedByIPLocked() bool {
	for _, r := range t.nodes.index.records {
		if r.live && !isIP(r.ownName()) {
			return false
		}
	}
	return true
}

// WaitForSync blocks while the cache is being populated or a watch is resuming, for at most the client's timeout. It
// returns the error that Lookup would report.
func (t *Tracker) WaitForSync(ctx context.Context) error {
	var cacheErr error
	isSettled := func(context.Context) (bool, error) {
		t.mu.RLock()
		defer t.mu.RUnlock()
		cacheErr = t.nodes.errLocked()
		return !errors.Is(cacheErr, errNotSynced), nil
	}
	// After a timeout, cacheErr is errNotSynced, which is more useful than the error of the poll.
	_ = wait.PollUntilContextTimeout(ctx, syncPollInterval, t.client.Timeout(), true, isSettled)
	return cacheErr
}

// DeletedSince returns the names of the Nodes that were deleted after the given epoch, an earlier result of
// Epoch. The second result is false if the cache may have missed
// deletions, for example in a relist.
func (t *Tracker) DeletedSince(epoch uint64) (names []string, complete bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	for _, r := range t.nodes.index.records {
		if !r.live && r.epoch > epoch {
			names = append(names, r.names...)
		}
	}
	return names, t.nodes.syncEpoch <= epoch
}

// Epoch returns the current value of the counter that every event increments, for use with DeletedSince.
func (t *Tracker) Epoch() uint64 {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.epoch
}

// Confirmation is the result of a live read.
type Confirmation struct {
	// Time is when the request was sent, or zero if none was.
	Time time.Time
	// Err is nil only if the API server confirmed that the name is absent.
	Err error

	// epoch is the name's Observation.Epoch before the read. The result is reused only while that is unchanged.
	epoch uint64
}

// Confirm asks the API server, in parallel, whether each name is absent, and returns the results by name. It sends no
// request for a name in these cases:
//   - The name has a confirmation that is less than maxAge old. Confirm reuses that confirmation.
//   - maxConfirmFailures names have already failed. The name gets the first error.
//   - The budget is positive and has elapsed. The name is missing from the result.
func (t *Tracker) Confirm(ctx context.Context, names []string, maxAge, budget time.Duration) map[string]Confirmation {
	results := &confirmResults{byName: make(map[string]Confirmation, len(names))}
	start := time.Now()
	workqueue.ParallelizeUntil(ctx, confirmParallelism, len(names), func(i int) {
		name := names[i]
		if err := results.giveUpErr(); err != nil {
			results.add(name, Confirmation{Err: err})
			return
		}
		if budget > 0 && time.Since(start) > budget {
			return
		}
		results.add(name, t.confirmName(ctx, name, maxAge))
	})
	return results.byName
}

// confirmResults collects the results of the workers of one Confirm call.
type confirmResults struct {
	mu       sync.Mutex // guards the following fields
	byName   map[string]Confirmation
	failures []error
}

func (r *confirmResults) add(name string, result Confirmation) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.byName[name] = result
	if result.Err != nil {
		r.failures = append(r.failures, result.Err)
	}
}

// giveUpErr returns the first error once maxConfirmFailures names have failed, and nil until then.
func (r *confirmResults) giveUpErr() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.failures) < maxConfirmFailures {
		return nil
	}
	return r.failures[0]
}

// ConfirmMany is like Confirm, but checks a large number of Nodes with one consistent list. It falls back to Confirm
// for each name that the list does not prove absent. If the list fails or exceeds the budget, the fallback covers all
// names.
func (t *Tracker) ConfirmMany(ctx context.Context, names []string, maxAge, budget time.Duration) map[string]Confirmation {
	results := map[string]Confirmation{}
	pending := map[string]Confirmation{} // the result for each name if the list shows that it is absent
	for _, name := range names {
		result, cached := t.prepareConfirmation(name, maxAge)
		if cached {
			results[name] = result
		} else {
			pending[name] = result
		}
	}

	// A list pays off only for many names. Without a watch, nothing may be confirmed.
	if len(pending) > maxSingleReads && t.isWatching() {
		timeout := cmp.Or(budget, t.client.Timeout())
		listed := t.listNodes(ctx, timeout)
		for name, result := range pending {
			o := listed.Lookup(name)
			if o.Err == nil && !o.Exists() {
				results[name] = result
				t.nodes.confirmations.Add(name, result)
			}
		}
	}

	var unconfirmed []string
	for _, name := range names {
		if results[name].Time.IsZero() { // name has no result yet
			unconfirmed = append(unconfirmed, name)
		}
	}
	maps.Copy(results, t.Confirm(ctx, unconfirmed, maxAge, budget))
	return results
}

// listNodes returns a Tracker for a new, consistent list of Nodes, independent of the cache. If the list fails, the
// Tracker reports the error in every Observation.
func (t *Tracker) listNodes(ctx context.Context, timeout time.Duration) *Tracker {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	tracker := NewTracker(t.client, t.clock)
	tracker.Load(ctx)
	return tracker
}

// isWatching reports whether the cache is kept current by Run. If it was only populated by Load, nothing can be
// confirmed.
func (t *Tracker) isWatching() bool {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return !t.nodes.static
}

// prepareConfirmation must be called before asking the API server whether a name is absent. It returns one of:
//   - an earlier confirmation and true, if the confirmation is less than maxAge old and the name has shown no sign of
//     life since;
//   - a new Confirmation and false. The new Confirmation is valid only after a request finds the name absent.
func (t *Tracker) prepareConfirmation(name string, maxAge time.Duration) (result Confirmation, isCached bool) {
	result = Confirmation{Time: t.clock.Now(), epoch: t.Lookup(name).Epoch}
	value, _ := t.nodes.confirmations.Get(name)
	cached, ok := value.(Confirmation)
	if ok && cached.epoch == result.epoch && result.Time.Sub(cached.Time) < maxAge {
		return cached, true
	}
	return result, false
}

// confirmName asks the API server whether a name and its other forms (see namesToRead) are all absent. It reuses an
// earlier confirmation that is less than maxAge old. The result has an error if a request fails or one of the forms
// exists.
func (t *Tracker) confirmName(ctx context.Context, name string, maxAge time.Duration) Confirmation {
	result, cached := t.prepareConfirmation(name, maxAge)
	if cached {
		return result
	}
	objectNames := t.namesToRead(name)
	if !t.isWatching() {
		return Confirmation{Err: errNotSynced}
	}

	for _, objectName := range objectNames {
		exists, err := t.nodes.api.exists(ctx, objectName)
		if exists {
			t.recordMissedObject(objectName, name)
			err = fmt.Errorf("%s is alive, but the watch has not reported it yet", objectName)
		}
		if err != nil {
			return Confirmation{Time: result.Time, Err: err}
		}
	}
	t.nodes.confirmations.Add(name, result)
	return result
}

// namesToRead returns the names that a live read must check to confirm that a node is absent. The result starts with
// the given name, and may have more:
//   - If the name is an alias of a cached Node, the result includes the Node's own name.
//   - If the name matches no cached Node and is not an IP address, the result includes the short forms of the name. The
//     node could register under any short form.
func (t *Tracker) namesToRead(name string) []string {
	t.mu.RLock()
	defer t.mu.RUnlock()
	names := []string{name}
	node := t.nodes.index.find(name)
	switch {
	case node != nil && node.ownName() != name:
		names = append(names, node.ownName())
	case node == nil && !isIP(name):
		names = append(names, ShortNames(name)...)
	}
	return names
}

// recordMissedObject records that a live read found a Node that the watch has not reported yet. The read
// requested objectName in order to confirm the absence of the second name, which is objectName or an alias. The record
// restarts the grace periods for both names.
//
// The record is not marked as live, because nothing would ever mark it as deleted: the watch keys its records by name
// and UID, but this record's key is only the name.
func (t *Tracker) recordMissedObject(objectName, name string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.nodes.index.set(objectName, t.stampLocked(record{names: []string{objectName, name}}))
}
