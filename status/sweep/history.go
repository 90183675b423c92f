package sweep

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/liveness"
)

const (
	// historyTTL is how long a record outlives its last update. Records in use are renewed every historyRenewal.
	historyTTL     = 3 * time.Hour
	historyRenewal = time.Hour
	// maxHistoryRecords bounds the records in memory.
	maxHistoryRecords = 20000
	// maxHistoryBytes bounds the records in a SweepReport, which shares etcd's 1.5 MiB limit with up to 5,000 agents.
	maxHistoryBytes = 512 << 10
	// maxClockSkew is how far in the future a persisted time may be. Later ones could prolong a hold indefinitely.
	maxClockSkew = 10 * time.Minute
	// recordOverhead is the approximate JSON size of a record without its names.
	recordOverhead = 120
)

// History holds the facts that must survive a change of owner: which stale names once identified a Node, and when
// their maxStale hold started. Agents exchange it through the SweepReport. Merging is commutative, so concurrent owners
// need no coordination. The zero value is ready to use, and is safe for concurrent use.
type History struct {
	mu      sync.Mutex
	records map[historyKey]v1alpha1.PendingNode
}

type historyKey struct{ target, node string }

// newRecord returns an empty record for a node. Only targets with a LivenessSource have records of their own.
func newRecord(target *status.Target, node string) v1alpha1.PendingNode {
	if target.LivenessSource != nil {
		return v1alpha1.PendingNode{Name: node, Target: target.Name}
	}
	return v1alpha1.PendingNode{Name: node}
}

func keyOf(record v1alpha1.PendingNode) historyKey { return historyKey{record.Target, record.Name} }

// timestamp truncates t to the precision of the API, so that records compare equal after a round trip.
func timestamp(t time.Time) metav1.Time { return metav1.NewTime(t.UTC().Truncate(time.Second)) }

// observe records an observation of the item's node, and reports whether its name is known to have identified a Node.
func (h *History) observe(target *status.Target, item *status.Item, o liveness.Observation, now time.Time) (known bool) {
	update := newRecord(target, item.Node)
	h.mu.Lock()
	defer h.mu.Unlock()
	current := h.records[keyOf(update)]
	known = o.Known || current.Known || h.records[historyKey{node: item.Node}].Known

	isAlive := o.Exists() && o.Err == nil
	lastSeen := o.LastSeen
	if isAlive {
		lastSeen = now
	}
	// A hold is invalidated if the node was seen after the hold started. Owners observe the same deletion at slightly
	// different times, so a difference of up to writeWindow is ignored.
	start := current.HoldStartTime
	if !start.IsZero() && (isAlive || lastSeen.Sub(start.Time) > writeWindow) {
		update.LastSeenTime = timestamp(latest(lastSeen, start.Add(time.Second)))
	}
	update.Known = known && !o.Exists() && (!target.Trusted || item.Truncated)
	if update.Known || !update.LastSeenTime.IsZero() {
		h.updateLocked(update, now)
	}
	return known
}

// AddKnown records that the names have identified Nodes.
func (h *History) AddKnown(names []string, now time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, name := range names {
		h.updateLocked(v1alpha1.PendingNode{Name: name, Known: true}, now)
	}
}

// recordHold records that a node's hold started no later than start, and returns the earliest valid start.
func (h *History) recordHold(target *status.Target, node string, start, now time.Time) time.Time {
	update := newRecord(target, node)
	h.mu.Lock()
	defer h.mu.Unlock()
	// Rounding up ensures that a hold is never shorter than HoldDuration.
	update.HoldStartTime = timestamp(latest(start.Add(time.Second-1), h.records[keyOf(update)].LastSeenTime.Time))
	return h.updateLocked(update, now).HoldStartTime.Time
}

// isHeld reports whether a node has a hold that has not expired.
func (h *History) isHeld(target *status.Target, node string, now time.Time) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return now.Sub(h.records[keyOf(newRecord(target, node))].HoldStartTime.Time) < HoldDuration
}

// updateLocked merges a local update, and renews the record if necessary. The caller must hold h.mu.
func (h *History) updateLocked(update v1alpha1.PendingNode, now time.Time) v1alpha1.PendingNode {
	current := h.records[keyOf(update)]
	record := mergeRecords(update, current)
	if record != current || now.Sub(record.LastUpdateTime.Time) >= historyRenewal {
		record.LastUpdateTime = timestamp(now)
		h.storeLocked(record)
	}
	return record
}

// storeLocked saves a record, unless it is new and the History is full. The caller must hold h.mu.
func (h *History) storeLocked(record v1alpha1.PendingNode) {
	if h.records == nil {
		h.records = map[historyKey]v1alpha1.PendingNode{}
	}
	if _, ok := h.records[keyOf(record)]; ok || len(h.records) < maxHistoryRecords {
		h.records[keyOf(record)] = record
	}
}

// Merge adds persisted records, except those with times too far in the future, and drops expired ones. It returns as
// many records as fit in a SweepReport, and whether it learned anything that can change a decision.
func (h *History) Merge(persisted []v1alpha1.PendingNode, now time.Time) (records []v1alpha1.PendingNode, learned bool) {
	expired := func(_ historyKey, r v1alpha1.PendingNode) bool {
		return now.Sub(r.LastUpdateTime.Time).Abs() >= historyTTL
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	maps.DeleteFunc(h.records, expired)
	for _, record := range persisted {
		plausible := latest(record.HoldStartTime.Time, record.LastSeenTime.Time).Sub(now) < maxClockSkew
		if key := keyOf(record); plausible && !expired(key, record) {
			before := h.records[key]
			h.storeLocked(mergeRecords(record, before))
			after := h.records[key]
			learned = learned || after.Known != before.Known || after.HoldStartTime != before.HoldStartTime
		}
	}

	records = slices.SortedFunc(maps.Values(h.records), func(a, b v1alpha1.PendingNode) int {
		// Holds come first, because losing one could remove entries early.
		return cmp.Or(
			b.HoldStartTime.Compare(a.HoldStartTime.Time),
			b.LastUpdateTime.Compare(a.LastUpdateTime.Time),
			strings.Compare(a.Name, b.Name),
			strings.Compare(a.Target, b.Target),
		)
	})
	size := 0
	for i, record := range records {
		size += recordOverhead + len(record.Name) + len(record.Target)
		if size > maxHistoryBytes {
			return records[:i], learned
		}
	}
	return records, learned
}

// mergeRecords combines two records for the same node. The earliest hold since the node was last seen wins.
func mergeRecords(a, b v1alpha1.PendingNode) v1alpha1.PendingNode {
	merged := v1alpha1.PendingNode{
		Name:           a.Name,
		Target:         a.Target,
		Known:          a.Known || b.Known,
		LastSeenTime:   timestamp(latest(a.LastSeenTime.Time, b.LastSeenTime.Time)),
		LastUpdateTime: timestamp(latest(a.LastUpdateTime.Time, b.LastUpdateTime.Time)),
	}
	for _, start := range []metav1.Time{a.HoldStartTime, b.HoldStartTime} {
		valid := !start.IsZero() && !start.Before(&merged.LastSeenTime)
		if valid && (merged.HoldStartTime.IsZero() || start.Before(&merged.HoldStartTime)) {
			merged.HoldStartTime = timestamp(start.Time)
		}
	}
	return merged
}

func latest(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
