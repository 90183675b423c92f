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

// History holds the facts that must survive when another agent takes over a resource: which stale names once identified
// a Node, and when their maxStale hold started. Agents exchange it through the SweepReport. Merging is commutative, so
// they need no coordination. The zero value is ready to use, and is safe for concurrent use.
type History struct {
	mu      sync.Mutex
	records map[string]v1alpha1.PendingNode
}

// timestamp truncates t to the precision of the API, so that records compare equal after a round trip.
func timestamp(t time.Time) metav1.Time { return metav1.NewTime(t.UTC().Truncate(time.Second)) }

// observe reports whether the cache or the History has ever seen a Node with the item's node name. o is what the cache
// knows about the name. observe updates the node's record only if another agent would need one of these facts:
//   - A name that is now absent once belonged to a Node.
//   - The node has existed since its maxStale hold started.
func (h *History) observe(target *status.Target, item *status.Item, o liveness.Observation, now time.Time) bool {
	update := v1alpha1.PendingNode{Name: item.Node}
	h.mu.Lock()
	defer h.mu.Unlock()
	current := h.records[update.Name]
	known := o.Known || current.Known

	// A trusted target assumes that every name is a node name, unless the name may be truncated.
	needsKnownName := !target.Trusted || item.Truncated
	update.Known = known && !o.Exists() && needsKnownName
	update.LastSeenTime = lastSeenAfterHoldStart(current.HoldStartTime, o, now)
	if update.Known || !update.LastSeenTime.IsZero() {
		h.updateLocked(update, now)
	}
	return known
}

// lastSeenAfterHoldStart detects a node that returned after its maxStale hold started, and returns when the node was
// last seen. Storing the result as LastSeenTime cancels the hold. The result is the zero time if there is no hold, or
// if the hold remains valid.
func lastSeenAfterHoldStart(holdStart metav1.Time, o liveness.Observation, now time.Time) metav1.Time {
	if holdStart.IsZero() {
		return metav1.Time{}
	}
	lastSeen := o.LastSeen
	existsNow := o.Exists() && o.Err == nil // the cache is current only if Err is nil
	if existsNow {
		lastSeen = now
	} else if lastSeen.Sub(holdStart.Time) <= writeWindow {
		// The node was last seen before the hold started, or only just after. A small delay does not mean that the node
		// returned, because agents observe the same deletion at slightly different times.
		return metav1.Time{}
	}
	// The result must be later than the start of the hold even after truncation to seconds.
	return timestamp(latest(lastSeen, holdStart.Add(time.Second)))
}

// AddKnown records that the names have identified Nodes.
func (h *History) AddKnown(names []string, now time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, name := range names {
		h.updateLocked(v1alpha1.PendingNode{Name: name, Known: true}, now)
	}
}

// recordHold records the start of a node's maxStale hold, and returns the start that applies:
//   - If the History already has an older hold that is still valid, the older start applies.
//   - Otherwise, the given start applies, or the time when the node was last seen if that is later.
func (h *History) recordHold(node string, start, now time.Time) time.Time {
	update := v1alpha1.PendingNode{Name: node}
	h.mu.Lock()
	defer h.mu.Unlock()

	// Timestamps have a precision of one second. Rounding up ensures that a hold is never shorter than HoldDuration.
	roundedUp := start.Add(time.Second - time.Nanosecond).Truncate(time.Second)
	lastSeen := h.records[update.Name].LastSeenTime.Time
	update.HoldStartTime = timestamp(latest(roundedUp, lastSeen))
	record := h.updateLocked(update, now)
	return record.HoldStartTime.Time
}

// isHeld reports whether a node has a maxStale hold that has not expired.
func (h *History) isHeld(node string, now time.Time) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	holdStart := h.records[node].HoldStartTime
	return !holdStart.IsZero() && now.Sub(holdStart.Time) < HoldDuration
}

// updateLocked merges an update into the stored record of the same node, and returns the merged record. It sets
// LastUpdateTime if the record has changed. It also renews LastUpdateTime every historyRenewal, so that a record in use
// does not expire. The caller must hold h.mu.
func (h *History) updateLocked(update v1alpha1.PendingNode, now time.Time) v1alpha1.PendingNode {
	current := h.records[update.Name]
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
		h.records = map[string]v1alpha1.PendingNode{}
	}
	key := record.Name
	_, exists := h.records[key]
	if exists || len(h.records) < maxHistoryRecords {
		h.records[key] = record
	}
}

// Merge adds the persisted records of a SweepReport to the History. It ignores records with times too far in the
// future, and drops expired records.
//
// Merge returns the records to write back, limited to as many as fit in a SweepReport. The second result is true if a
// name became known or the start of a hold changed. Either can change a decision.
func (h *History) Merge(persisted []v1alpha1.PendingNode, now time.Time) (records []v1alpha1.PendingNode, learned bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	maps.DeleteFunc(h.records, func(_ string, record v1alpha1.PendingNode) bool { return isExpired(record, now) })

	for _, record := range persisted {
		if isExpired(record, now) || hasFutureTime(record, now) {
			continue
		}
		key := record.Name
		before := h.records[key]
		h.storeLocked(mergeRecords(record, before))
		after := h.records[key]
		if after.Known != before.Known || after.HoldStartTime != before.HoldStartTime {
			learned = true
		}
	}

	records = slices.SortedFunc(maps.Values(h.records), compareByPriority)
	return truncateRecords(records), learned
}

// isExpired reports whether the last update of a record is at least historyTTL in the past or in the future.
func isExpired(record v1alpha1.PendingNode, now time.Time) bool {
	return now.Sub(record.LastUpdateTime.Time).Abs() >= historyTTL
}

// hasFutureTime reports whether HoldStartTime or LastSeenTime is further in the future than clock skew can explain.
func hasFutureTime(record v1alpha1.PendingNode, now time.Time) bool {
	newest := latest(record.HoldStartTime.Time, record.LastSeenTime.Time)
	return newest.Sub(now) >= maxClockSkew
}

// compareByPriority sorts the records that are most important to persist first. The most recent holds come first,
// because losing a hold could remove entries early. The most recently updated records come next. Names break ties.
func compareByPriority(a, b v1alpha1.PendingNode) int {
	return cmp.Or(
		b.HoldStartTime.Compare(a.HoldStartTime.Time),
		b.LastUpdateTime.Compare(a.LastUpdateTime.Time),
		strings.Compare(a.Name, b.Name),
	)
}

// truncateRecords returns the longest prefix of records whose estimated JSON size is within maxHistoryBytes.
func truncateRecords(records []v1alpha1.PendingNode) []v1alpha1.PendingNode {
	size := 0
	for i, record := range records {
		size += recordOverhead + len(record.Name)
		if size > maxHistoryBytes {
			return records[:i]
		}
	}
	return records
}

// mergeRecords combines two records for the same node:
//   - Known is true if it is true in either record.
//   - The later LastSeenTime and the later LastUpdateTime win.
//   - The earlier HoldStartTime wins. A hold that started before the merged LastSeenTime is ignored.
func mergeRecords(a, b v1alpha1.PendingNode) v1alpha1.PendingNode {
	merged := v1alpha1.PendingNode{
		Name:           a.Name,
		Known:          a.Known || b.Known,
		LastSeenTime:   timestamp(latest(a.LastSeenTime.Time, b.LastSeenTime.Time)),
		LastUpdateTime: timestamp(latest(a.LastUpdateTime.Time, b.LastUpdateTime.Time)),
	}
	for _, start := range []metav1.Time{a.HoldStartTime, b.HoldStartTime} {
		if start.IsZero() || start.Before(&merged.LastSeenTime) {
			continue
		}
		if merged.HoldStartTime.IsZero() || start.Before(&merged.HoldStartTime) {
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
