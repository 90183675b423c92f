package sweep

import (
	"cmp"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
)

const (
	// maxHoldsBytes keeps a SweepReport well within etcd's limit of 1.5 MiB. holdOverhead is the JSON size of a hold
	// without its name.
	maxHoldsBytes = 1 << 20
	holdOverhead  = 50
)

// holds gives a series of unattended plans the hour that an agent waits.
type holds struct {
	earlier  map[string]time.Time // when an earlier plan first held each node
	current  map[string]time.Time // the same for the nodes that this plan holds
	released sets.Set[string]     // the nodes whose hour is over
	// earlierNodes and nodes are the numbers of Nodes at the previous plan and at this one, or zero if unknown.
	earlierNodes, nodes int
	// nodesDropped is true if the difference exceeds the maxStale of a target that has a hold.
	nodesDropped bool
}

// SkipOverLimit leaves the items that exceed maxStale out of a plan that nobody is going to review, and makes targets in
// Report mode say what would be held. Call it before Add.
//
// earlier is empty, or the result of Holds for the previous plan. Items that it has held for HoldDuration are not left out.
func (p *Plan) SkipOverLimit(earlier v1alpha1.JobStatus) {
	p.holds = &holds{earlier: map[string]time.Time{}, current: map[string]time.Time{}, released: sets.New[string]()}
	now := time.Now()
	p.holds.earlierNodes = int(earlier.NodeCount)
	_, p.holds.nodes = p.tracker.CountNodes(now)
	for _, hold := range earlier.Holds {
		start := hold.StartTime.Time
		if start.IsZero() || start.After(now) {
			start = now
		}
		p.holds.earlier[hold.Name] = start
	}
}

// skipHeld returns the stale items that are not held, and the cause if any are.
func (h *holds) skipHeld(r *run, stale []*item) (rest []*item, cause string) {
	now := r.now()
	var pending []*item
	for _, it := range stale {
		// The grace period is part of the hour. Otherwise, an hourly run could miss the end of the hold by seconds.
		if start, ok := h.earlier[it.Node]; ok && now.Add(r.target.GracePeriod).Sub(start) >= HoldDuration {
			h.released.Insert(it.Node)
			r.snapshot.stale-- // it must not start a hold for the next few deletions
			rest = append(rest, it)
		} else {
			pending = append(pending, it)
		}
	}
	excess := r.overLimit(pending)
	for _, it := range pending {
		start, wasHeld := h.earlier[it.Node]
		if excess == "" && !wasHeld {
			rest = append(rest, it)
			continue
		}
		cause = cmp.Or(excess, "an earlier run found that maxStale was exceeded")
		it.decision = verdict.Keep.Because(verdict.NotApproved, cause)
		h.current[it.Node] = cmp.Or(start, now)
		h.nodesDropped = h.nodesDropped || exceedsMaxStale(&r.target, h.earlierNodes-h.nodes, h.nodes)
	}
	return rest, cause
}

// HoldsAreRoutine reports whether what this plan holds needs no attention: the plan also ends an earlier hold, and the number
// of Nodes has not dropped by more than maxStale since the previous plan. A cluster that replaces most of its Nodes every
// hour always has such holds. HoldsAreRoutine requires a call of SkipOverLimit.
func (p *Plan) HoldsAreRoutine() bool {
	return p.holds.released.Len() > 0 && p.holds.earlierNodes > 0 && !p.holds.nodesDropped
}

// Holds returns what the next plan needs to continue the holds of this one, oldest first, and as many as fit in a
// SweepReport. Store it before Execute, and again with swept set if Execute has removed everything, so that a hold neither
// restarts after a failure nor covers a later deletion. end is when the last hold of this plan ends, or zero if it holds
// nothing. Holds requires a call of SkipOverLimit.
func (p *Plan) Holds(swept bool) (record v1alpha1.JobStatus, end time.Time) {
	var list []v1alpha1.Hold
	add := func(name string, start time.Time) {
		// The API stores seconds. Rounding up keeps a hold from ending early.
		list = append(list, v1alpha1.Hold{Name: name, StartTime: metav1.NewTime(start.Add(time.Second - 1).Truncate(time.Second))})
	}
	for name, start := range p.holds.current {
		add(name, start)
		end = latest(end, list[len(list)-1].StartTime.Add(HoldDuration))
	}
	for name, start := range p.holds.earlier {
		_, isCurrent := p.holds.current[name]
		switch {
		case isCurrent:
		case p.holds.released.Has(name):
			if !swept {
				add(name, start)
			}
		case time.Since(start) < HoldDuration && p.tracker.Lookup(name).Node == "": // its target may have been unreadable
			add(name, start)
		}
	}
	slices.SortFunc(list, func(a, b v1alpha1.Hold) int {
		return cmp.Or(a.StartTime.Compare(b.StartTime.Time), strings.Compare(a.Name, b.Name))
	})
	size := 0
	for i, hold := range list {
		if size += holdOverhead + len(hold.Name); size > maxHoldsBytes {
			list = list[:i]
			break
		}
	}
	if len(list) == 0 {
		return v1alpha1.JobStatus{}, end
	}
	nodes := p.holds.nodes
	if !swept {
		nodes = max(nodes, p.holds.earlierNodes) // if this run is interrupted, the next one must see the drop
	}
	return v1alpha1.JobStatus{Holds: list, NodeCount: int64(nodes)}, end
}
