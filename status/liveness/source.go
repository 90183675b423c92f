package liveness

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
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

// Source reports whether the names in a target are alive. It is safe for concurrent use.
type Source struct {
	tracker  *Tracker
	informer *informer
}

// Observation is the cached state of a name.
type Observation struct {
	// Node is the name of the existing Node that keeps the name alive. It differs from the name for an alias.
	Node string
	// Pod is the name of the selected pod that keeps the name alive.
	Pod string
	// Member is true if an agent with the name is running.
	Member bool
	// AmbiguousIP is true for an IP address that could belong to any Node. The metadata of Nodes has no addresses.
	AmbiguousIP bool
	// Known is true if the name has identified a Node.
	Known bool
	// LastSeen is when the Node or pod was deleted, or zero if that was not observed.
	LastSeen time.Time
	// Epoch increases whenever the name may have been alive. If two observations of an absent name have the same
	// epoch, the name was absent in between.
	Epoch uint64
	// Err is set if the cache is not current, in which case absence is inconclusive.
	Err error
}

// Exists reports whether a Node or pod keeps the name alive.
func (o *Observation) Exists() bool { return o.Node != "" || o.Pod != "" }

// Lookup returns the cached state of name. It sends no requests.
func (s *Source) Lookup(name string) Observation {
	t := s.tracker
	t.mu.RLock()
	defer t.mu.RUnlock()
	o := Observation{Epoch: max(t.nodes.syncEpoch, s.informer.syncEpoch), Err: s.errLocked()}
	// observeRecord adds the epoch of r to the observation. It returns the name of r if r is live. Otherwise, it
	// records the time of the deletion and returns "".
	observeRecord := func(r *record) string {
		if r == nil {
			return ""
		}
		o.Epoch = max(o.Epoch, r.epoch)
		if r.live {
			return r.names[0]
		}
		if r.updated.After(o.LastSeen) {
			o.LastSeen = r.updated
		}
		return ""
	}

	node := t.nodes.index.find(name)
	o.Known = node != nil
	o.AmbiguousIP = (node == nil || !node.live) && isIP(name) && !t.nodesNamedByIPLocked()
	if s.informer != t.nodes {
		// Pods refer to a Node by its exact name, so an alias follows the Node.
		if node != nil && node.names[0] != name {
			o.Node = observeRecord(node)
		}
		o.Pod = observeRecord(s.informer.index.find(name))
		return o
	}
	o.Node = observeRecord(node)
	if o.Node == "" {
		if member := t.members.find(name); member != nil {
			o.Member, o.Epoch = member.live, max(o.Epoch, member.epoch)
		}
	}
	return o
}

// nodesNamedByIPLocked reports whether the name of every live Node is an IP address. The caller must hold t.mu.
func (t *Tracker) nodesNamedByIPLocked() bool {
	for _, r := range t.nodes.index.records {
		if r.live && !isIP(r.names[0]) {
			return false
		}
	}
	return true
}

// errLocked returns why absence from the cache is inconclusive, or nil. The caller must hold tracker.mu.
func (s *Source) errLocked() error {
	return cmp.Or(s.tracker.nodes.errLocked(), s.informer.errLocked())
}

// WaitForSync blocks while the cache is being populated or a watch is resuming, for at most the client's timeout. It
// returns the error that Lookup would report.
func (s *Source) WaitForSync(ctx context.Context) (err error) {
	_ = wait.PollUntilContextTimeout(ctx, syncPollInterval, s.tracker.client.Timeout(), true, func(context.Context) (bool, error) {
		s.tracker.mu.RLock()
		defer s.tracker.mu.RUnlock()
		err = s.errLocked()
		return !errors.Is(err, errNotSynced), nil
	})
	return err
}

// DeletedSince returns the names of the Nodes or pods that were deleted after epoch, and of those pods' nodes. It
// returns false if deletions may have been missed.
func (s *Source) DeletedSince(epoch uint64) ([]string, bool) {
	s.tracker.mu.RLock()
	defer s.tracker.mu.RUnlock()
	var names []string
	for _, r := range s.informer.index.records {
		if !r.live && r.epoch > epoch {
			names = append(names, r.names...)
		}
	}
	return names, s.informer.syncEpoch <= epoch
}

// Epoch returns the current epoch, for use with DeletedSince.
func (s *Source) Epoch() uint64 {
	s.tracker.mu.RLock()
	defer s.tracker.mu.RUnlock()
	return s.tracker.epoch
}

// Confirmation is the result of a live read.
type Confirmation struct {
	// Time is when the request was sent, or zero if none was.
	Time time.Time
	// Err is nil only if the API server confirmed that the name is absent.
	Err error

	epoch uint64
}

// Confirm verifies with live reads that the names are absent, reusing results up to maxAge old. If budget is positive,
// it starts no request after that much time, and the remaining names are missing from the result.
func (s *Source) Confirm(ctx context.Context, names []string, maxAge, budget time.Duration) map[string]Confirmation {
	var (
		mu       sync.Mutex // guards results and failures
		results  = make(map[string]Confirmation, len(names))
		failures []error
		start    = time.Now()
	)
	workqueue.ParallelizeUntil(ctx, confirmParallelism, len(names), func(i int) {
		var result Confirmation
		mu.Lock()
		if len(failures) >= maxConfirmFailures {
			result.Err = failures[0]
		}
		mu.Unlock()
		if result.Err == nil {
			if budget > 0 && time.Since(start) > budget {
				return
			}
			result = s.confirmName(ctx, names[i], maxAge)
		}
		mu.Lock()
		defer mu.Unlock()
		results[names[i]] = result
		if result.Err != nil {
			failures = append(failures, result.Err)
		}
	})
	return results
}

// ConfirmMany is like Confirm, but verifies a large number of Nodes with one consistent list. Names that the list does
// not show to be absent, including all of them if it fails or exceeds the budget, are passed to Confirm.
func (s *Source) ConfirmMany(ctx context.Context, names []string, maxAge, budget time.Duration) map[string]Confirmation {
	results := map[string]Confirmation{}
	pending := map[string]Confirmation{}
	for _, name := range names {
		if result, cached := s.newConfirmation(name, maxAge); cached {
			results[name] = result
		} else {
			pending[name] = result
		}
	}
	if s.informer == s.tracker.nodes && len(pending) > maxSingleReads && s.isWatching() {
		listCtx, cancel := context.WithTimeout(ctx, cmp.Or(budget, s.tracker.client.Timeout()))
		defer cancel()
		live := NewTracker(s.tracker.client, s.tracker.clock)
		live.Load(listCtx)
		for name, result := range pending {
			if o := live.Source(nil).Lookup(name); o.Err == nil && !o.Exists() {
				results[name] = result
				s.informer.confirmations.Add(name, result)
			}
		}
	}
	rest := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !results[name].Time.IsZero() })
	maps.Copy(results, s.Confirm(ctx, rest, maxAge, budget))
	return results
}

// isWatching reports whether the cache is kept current by Run. If it was only populated by Load, nothing can be
// confirmed.
func (s *Source) isWatching() bool {
	s.tracker.mu.RLock()
	defer s.tracker.mu.RUnlock()
	return !s.informer.static
}

// newConfirmation returns a cached result up to maxAge old, or else the result for a successful read that starts now.
func (s *Source) newConfirmation(name string, maxAge time.Duration) (_ Confirmation, cached bool) {
	result := Confirmation{Time: s.tracker.clock.Now(), epoch: s.Lookup(name).Epoch}
	value, _ := s.informer.confirmations.Get(name)
	if cached, ok := value.(Confirmation); ok && cached.epoch == result.epoch && result.Time.Sub(cached.Time) < maxAge {
		return cached, true
	}
	return result, false
}

// confirmName verifies with live reads that one name is absent. If the name is an alias, it also reads the Node that the
// alias belongs to. If the cache has no Node for the name, it also reads each short form of the name.
func (s *Source) confirmName(ctx context.Context, name string, maxAge time.Duration) Confirmation {
	t, inf := s.tracker, s.informer
	result, cached := s.newConfirmation(name, maxAge)
	if cached {
		return result
	}

	names := []string{name}
	t.mu.RLock()
	if node := t.nodes.index.find(name); node != nil && node.names[0] != name {
		names = append(names, node.names[0])
	} else if node == nil && !isIP(name) {
		names = append(names, ShortNames(name)...) // it is unknown which form the Node would register with
	}
	t.mu.RUnlock()
	if !s.isWatching() {
		return Confirmation{Err: errNotSynced}
	}
	for _, objectName := range names {
		exists, err := inf.api.exists(ctx, objectName)
		if exists {
			// The watch lags. Recording the observation restarts the name's grace periods.
			t.mu.Lock()
			inf.index.set(objectName, t.stampLocked(record{names: []string{objectName, name}}))
			t.mu.Unlock()
			err = fmt.Errorf("%s is alive, but the watch has not reported it yet", objectName)
		}
		if err != nil {
			return Confirmation{Time: result.Time, Err: err}
		}
	}
	inf.confirmations.Add(name, result)
	return result
}
