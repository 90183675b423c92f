package sweep

import (
	"crypto/sha256"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/verdict"
)

const (
	// HoldDuration is how long removals wait if a resource exceeds maxStale. It gives an operator time to notice that
	// Nodes were deleted by mistake.
	HoldDuration = time.Hour
	// minHeldItems is the smallest number of stale items that can exceed maxStale.
	minHeldItems = 5
	// maxGracePeriod caps the backoff for an item that is recreated after each removal.
	maxGracePeriod = 24 * time.Hour
)

// classify returns Remove if the item is stale, and otherwise the reason to keep it. It ignores the grace period.
func classify(target *status.Target, item *status.Item, o liveness.Observation, now time.Time) verdict.Decision {
	keep := verdict.Keep.Because
	switch {
	case item.Node == "":
		return keep(verdict.NoNodeName, "the entry has no node name")
	case o.Node == item.Node:
		return keep(verdict.NodeExists, "the Node exists")
	case o.Node != "":
		return keep(verdict.NodeExists, "the name is an alias of the Node "+o.Node)
	case o.Pod != "":
		return keep(verdict.PodExists, "a pod of "+target.LivenessSource.LabelSelector+" is on the node or has this name")
	case !isValidNodeName(item.Node):
		return keep(verdict.UnknownName, "not a valid Node name")
	case item.Protection.Verdict != "":
		return item.Protection
	case o.Err != nil:
		return unconfirmed(o.Err)
	case o.AmbiguousIP:
		return keep(verdict.UnknownName, "an IP address that may belong to an existing Node")
	case o.Member && now.Sub(o.LastSeen) < target.GracePeriod:
		return keep(verdict.AgentRunning, "the node's agent is running")
	case o.Member:
		return keep(verdict.AgentWithoutNode, "the Node is gone, but its agent is running; restart the kubelet if the Node was deleted by mistake")
	case !o.Known && item.Truncated:
		return keep(verdict.UnknownName, "never seen as a Node, and possibly shortened to fit a length limit")
	case !o.Known && !target.Trusted:
		return keep(verdict.UnknownName, "never seen as a Node; if all names here are node names, set trusted: true or pass --trusted")
	case target.LivenessSource != nil:
		return verdict.Remove.Because(verdict.PodNotFound, "no pod of "+target.LivenessSource.LabelSelector+" is on the node")
	}
	return verdict.Remove.Because(verdict.NodeNotFound, "the Node is gone")
}

// guardLastFinalizer returns the stale items of one resource that may be removed, and updates their decisions. If removing
// all of them would delete the resource and the target does not allow that, it keeps one finalizer. The choice depends
// only on the order of the items, so a plan and every batch agree on it.
func guardLastFinalizer(target *status.Target, stale []*item) []*item {
	if len(stale) == 0 || !target.RemovesFinalizers() || !stale[0].Resource.Terminating() {
		return stale
	}
	last, nodes := 0, make([]string, len(stale))
	for i, it := range stale {
		if nodes[i] = it.Node; slices.Contains(it.Paths, document.FinalizersPath) {
			last = i
			it.decision.Message += "; the resource is terminating, so the finalizer cannot be restored"
		}
	}
	switch resource := stale[0].Resource; {
	case !resource.IsDeletedBy(target.Paths, resource.EntriesOf(nodes)):
		return stale
	case target.RemoveLastFinalizer:
		stale[last].decision.Message = "removing the last finalizer deletes the resource, which cannot be undone"
		return stale
	}
	stale[last].decision = verdict.Keep.Because(verdict.LastFinalizer, "removing the last finalizer would delete the resource; to allow that, set removeLastFinalizer: true")
	return slices.Delete(stale, last, last+1)
}

func isValidNodeName(name string) bool { return len(validation.IsDNS1123Subdomain(name)) == 0 }

func unconfirmed(err error) verdict.Decision {
	return verdict.Keep.Because(verdict.Unconfirmed, "cannot confirm that the entry is stale: "+err.Error())
}

var batchFull = verdict.Wait.Because(verdict.BatchFull, "deferred to a later batch")

// exceedsMaxStale reports whether so many items are stale that their removal must be held.
func exceedsMaxStale(target *status.Target, stale, live int) bool {
	return stale >= minHeldItems && stale*100 > target.MaxStale*(stale+live)
}

// gracePeriodAfter doubles the grace period for each recent removal of the same item, to avoid fighting its writer.
func gracePeriodAfter(base time.Duration, removals int) time.Duration {
	period := base
	for ; removals > 0 && period < maxGracePeriod; removals-- {
		period = min(2*period, maxGracePeriod)
	}
	return period
}

// candidate tracks the grace period of a stale item.
type candidate struct {
	hash        [sha256.Size]byte
	epoch       uint64
	start       time.Time // zero until a live read has confirmed the absence
	gracePeriod time.Duration
	holdEnd     time.Time // zero if the item was never held
	inherited   bool      // the item was already stale when this Reconciler first read the key
	changed     bool      // the last observation found the item modified
	lastFailure time.Time
}

// observe resets the grace period if the item has changed, or its node may have been alive, since the last call.
func (c *candidate) observe(hash [sha256.Size]byte, epoch uint64) {
	c.changed = !c.start.IsZero() && hash != c.hash
	if c.changed || epoch > c.epoch {
		c.start = time.Time{}
	}
	c.hash, c.epoch = hash, epoch
}

// check returns a decision to wait and the remaining time, or zero values if the item may be removed. The grace period
// must have started.
func (c *candidate) check(now time.Time) (verdict.Decision, time.Duration) {
	grace, hold := c.start.Add(c.gracePeriod).Sub(now), c.holdEnd.Sub(now)
	switch {
	case c.changed:
		return verdict.Wait.Because(verdict.Modified, "the entry was modified, which restarted the grace period"), max(grace, hold, retryDelay)
	case hold > max(grace, 0):
		return verdict.Wait.Because(verdict.GracePeriodActive, "held by maxStale until "+c.holdEnd.UTC().Format(time.RFC3339)), hold
	case grace > 0:
		return verdict.Wait.Because(verdict.GracePeriodActive, "the grace period of "+c.gracePeriod.String()+" has not expired"), grace
	}
	return verdict.Decision{}, 0
}
