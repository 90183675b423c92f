package sweep

import (
	"cmp"
	"fmt"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/liveness"
)

// A hold delays removals when too much looks stale at once, because the cause may be a mistake, such as Nodes that were
// deleted while their machines still run. It starts when a target's maxStale is exceeded, either by the share of stale items
// under one key, or by the share of Nodes that the cluster has lost within HoldDuration. An agent then waits for up to
// HoldDuration. A Plan does not wait. It lists the cause in OverLimit for the user to review, and leaves those items out if
// SkipOverLimit is set.

const (
	// HoldDuration is how long removals wait if maxStale is exceeded.
	HoldDuration = liveness.DropWindow
	// minHeld is the smallest number of stale items or deleted Nodes that can exceed maxStale, so that deleting a few
	// nodes of a small cluster causes no delay.
	minHeld = 5
	// unlimitedMaxStale is the value of MaxStale, in percent, that can never be exceeded.
	unlimitedMaxStale = 100
)

// HoldKind is the kind of a hold's cause. It serves only to group messages.
type HoldKind string

// Valid kinds.
const (
	StaleShare  HoldKind = "StaleShare"  // too many of the items under one key are stale
	NodeDrop    HoldKind = "NodeDrop"    // the cluster has lost too many Nodes within HoldDuration
	EarlierHold HoldKind = "EarlierHold" // neither is known now, but an agent has started a hold that continues
)

// exceedsMaxStale reports whether at least minHeld items or Nodes are gone, and more than target.MaxStale percent.
func exceedsMaxStale(target *status.Target, gone, live int) bool {
	return gone >= minHeld && gone*100 > target.MaxStale*(gone+live)
}

func (s *snapshot) countForMaxStale(it *item, target *status.Target) {
	switch {
	case it.observation.Exists():
		s.live++
	case it.class == v1alpha1.Stale || it.decision.Reason == verdict.Unconfirmed:
		// The cache may recover during the read and allow removals, so an unconfirmed item counts as stale.
		s.stale++
	case (it.decision == neverSeen || it.decision == maybeShortened) && len(target.Nodes) > 0:
		s.stale++ // otherwise, naming the nodes one at a time would never exceed maxStale
	}
}

// applyHold delays the removal of the stale items if their share, or a drop in the number of Nodes, exceeds maxStale. No item
// is held for more than HoldDuration after its Node was deleted or, if that time is unknown, after it was first found stale.
//
// An excess of stale items holds them all for that long, even if the share then falls. If the deletion time is known, the hold
// also survives a reload or a change of owner. A drop does the same for the Nodes that were deleted until then. It holds the other
// items for HoldDuration after the drop, because a mass deletion can go on while replacements join.
//
// It returns the cause if any item is held beyond its grace period, and otherwise "".
func (r *run) applyHold(stale []*item) string {
	if len(stale) == 0 || r.target.MaxStale >= unlimitedMaxStale {
		return ""
	}
	now := r.now()
	excess := r.maxStaleExcess()

	held := false
	for _, it := range stale {
		c := it.candidate
		start := cmp.Or(it.observation.DeletionTime, c.found)
		// Held does not say for which resource the hold started, so it counts only if the key had another owner then.
		inherited := it.observation.Held && (it.observation.Skewed || !it.observation.DeletionTime.After(r.state.ownedSince))
		isHeldAlready := inherited || now.Before(c.holdEnd)
		switch {
		case excess.kind == StaleShare || isHeldAlready || !start.After(excess.dropTime):
			c.holdEnd = start.Add(HoldDuration)
		case !excess.dropTime.IsZero():
			c.dropHoldEnd = excess.dropTime.Add(HoldDuration)
		}
		held = held || c.heldUntil().After(latest(now, c.graceEnd()))
	}
	if !held {
		return ""
	}
	return cmp.Or(excess.cause, fmt.Sprintf("a deletion of Nodes within the last hour exceeded maxStale: %d%%", r.target.MaxStale))
}

// excess describes what exceeds maxStale. It is zero if nothing does.
type excess struct {
	kind  HoldKind // StaleShare if both do
	cause string
	// dropTime is when the number of Nodes last dropped too far, or zero unless that was within HoldDuration.
	dropTime time.Time
}

func (r *run) maxStaleExcess() excess {
	staleItems, liveItems := r.snapshot.stale, r.snapshot.live
	drop, hasDropped := r.tracker.LastExcess(func(lost, left int) bool { return exceedsMaxStale(&r.target, lost, left) })
	var (
		kind  HoldKind
		share string
	)
	switch {
	case exceedsMaxStale(&r.target, staleItems, liveItems):
		kind = StaleShare
		items := "objects"
		if r.target.Kind() == status.KindEntries {
			items = "node names" // all entries under one name count as one item
		}
		share = fmt.Sprintf("%d of %d %s are stale", staleItems, staleItems+liveItems, items)
		if len(r.target.Nodes) > 0 {
			share = fmt.Sprintf("%d of all %d %s have no Node", staleItems, staleItems+liveItems, items)
		}
	case hasDropped:
		kind = NodeDrop
		share = fmt.Sprintf("%d of %d Nodes were deleted within an hour", drop.From-drop.To, drop.From)
	default:
		return excess{}
	}
	return excess{kind: kind, cause: fmt.Sprintf("%s, which exceeds maxStale: %d%%", share, r.target.MaxStale), dropTime: drop.Time}
}

// wouldHold returns what applyHold would return for items that were found just now. It starts no grace period and no hold.
func (r *run) wouldHold(stale []*item) string {
	now := r.now()
	trial := make([]*item, len(stale))
	for i, it := range stale {
		c := &candidate{found: now, start: now, gracePeriod: r.target.GracePeriod}
		trial[i] = &item{observation: it.observation, candidate: c}
	}
	return r.applyHold(trial)
}

// overLimit returns why the stale items need a review, or "". An excess counts however old the deletions seem, because the
// agents that recorded them may have stopped since. Without a cause, kind has no meaning.
func (r *run) overLimit(stale []*item) (cause string, kind HoldKind) {
	if len(stale) == 0 {
		return "", ""
	}
	if excess := r.maxStaleExcess(); excess.cause != "" {
		return excess.cause, excess.kind
	}
	return r.wouldHold(stale), EarlierHold
}
