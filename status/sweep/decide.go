package sweep

import (
	"cmp"
	"crypto/sha256"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
)

// maxGracePeriod caps the backoff for an item that is recreated after each removal.
const maxGracePeriod = 24 * time.Hour

var (
	neverSeen      = verdict.Keep.Because(verdict.UnknownName, "no Node has the name, but the target is not trusted to hold only node names")
	maybeShortened = verdict.Keep.Because(verdict.UnknownName, "never seen as a Node, and possibly shortened to fit a length limit")
)

// classify returns the class of an item, and the decision to remove it or the reason to keep it. o is what the cache
// knows about the item's node name. The first case that matches wins. The waits and the final check are left to the caller.
func classify(target *status.Target, item *status.Item, o liveness.Observation, now kube.Time) (v1alpha1.Class, verdict.Decision) {
	keep := verdict.Keep.Because
	named := slices.Contains(target.Nodes, item.Node) || (target.Trusted && slices.ContainsFunc(target.Nodes, item.IsTruncationOf))
	seenExactly := o.WasNode || o.Member
	seenInAnyForm := !o.DeletionTime.IsZero() || o.Member // also as an alias or a prefix
	unverified := func(decision verdict.Decision) (v1alpha1.Class, verdict.Decision) {
		if item.Protection.Reason == verdict.KeptByAnnotation { // somebody has reviewed the name
			decision = item.Protection
		}
		return v1alpha1.Unverified, decision
	}
	switch {
	case item.Node == "":
		return v1alpha1.Live, keep(verdict.NoNodeName, "the entry has no node name")
	case o.Node == item.Node:
		return v1alpha1.Live, keep(verdict.NodeExists, "the Node exists")
	case o.Node != "":
		return v1alpha1.Live, keep(verdict.NodeExists, "the name is an alias of the Node "+o.Node)
	case item.Protection.Reason == verdict.NotNodeLease:
		return v1alpha1.Live, item.Protection

	case !isValidNodeName(item.Node):
		return unverified(keep(verdict.UnknownName, "not a valid Node name"))
	case o.Err != nil:
		return v1alpha1.Unverified, unconfirmed(o.Err)
	case o.AmbiguousIP:
		return unverified(keep(verdict.UnknownName, "an IP address that may belong to an existing Node"))
	case o.PrefixOf != "" && (!o.WasNode || item.Truncated):
		return unverified(keep(verdict.UnknownName, "possibly a shortened name of the Node "+o.PrefixOf))
	case !seenInAnyForm && item.Truncated && !named:
		// This applies even to a trusted target, because the full name may be that of an existing Node.
		return unverified(maybeShortened)
	case !seenExactly && !target.Trusted && !named:
		return unverified(neverSeen)
	}
	return classifyDeleted(target, item, o, now)
}

// classifyDeleted continues classify for an item whose name is that of a deleted Node.
func classifyDeleted(target *status.Target, item *status.Item, o liveness.Observation, now kube.Time) (v1alpha1.Class, verdict.Decision) {
	keep := verdict.Keep.Because
	switch {
	case item.Protection.Verdict != "":
		return v1alpha1.Blocked, item.Protection
	case o.Member && now.Local.Sub(o.DeletionTime) < target.GracePeriod:
		// It is normal for an agent to outlive its Node briefly. Beyond a grace period, it needs attention.
		return v1alpha1.Blocked, keep(verdict.AgentRunning, "the node's agent is running")
	case o.Member:
		return v1alpha1.Blocked, keep(verdict.AgentWithoutNode,
			"the Node is gone, but its agent is running; if the Node was deleted by mistake, restart the kubelet; if several were, pause the agents first; "+
				"afterward, check its pod network") // this is also a heading in why, so only the reason's help has the link
	case target.ReportOnly:
		return v1alpha1.Blocked, keep(verdict.ReportOnly, "the Node is gone, but the target only reports")
	case now.Earlier().Before(item.LeaseExpiry):
		return v1alpha1.Blocked, keep(verdict.LeaseNotExpired, "the Lease expires at "+item.LeaseExpiry.UTC().Format(time.RFC3339))
	case target.Lock && o.WasControlPlane && len(target.Nodes) == 0: // with Nodes, a sweep drops the items of all other nodes
		return v1alpha1.Blocked, keep(verdict.ControlPlaneLock, "the Node belonged to the control plane, so only a sweep with --node releases its lock")
	}
	return v1alpha1.Stale, verdict.Remove.Because(verdict.NodeNotFound, status.NodeGone)
}

// ClassifyName returns the class that an untrusted target gives to an unprotected item of the named node.
func ClassifyName(name string, o liveness.Observation) v1alpha1.Class {
	class, _ := classify(&status.Target{}, &status.Item{Node: name}, o, kube.Time{})
	return class
}

// explainFinalizers takes the stale items of one resource, and says in their messages what cannot be undone.
func explainFinalizers(target *status.Target, stale []*item) {
	if len(stale) == 0 || !target.RemovesFinalizers() || !stale[0].Resource.Terminating() {
		return
	}
	resource := stale[0].Resource // shared by all items
	nodes := make([]string, len(stale))
	for i, it := range stale {
		nodes[i] = it.Node
	}
	message := "the Node is gone; the resource is terminating, so the finalizer cannot be restored"
	if resource.IsDeletedBy(target.Paths, resource.EntriesOf(nodes)) {
		message = status.CompletesDeletion
	}
	for _, it := range stale {
		if slices.Contains(it.Paths, document.FinalizersPath) {
			it.decision.Message = message
		}
	}
}

func isValidNodeName(name string) bool { return len(validation.IsDNS1123Subdomain(name)) == 0 }

// unconfirmed returns the decision to keep an item whose node could not be checked because of err.
func unconfirmed(err error) verdict.Decision {
	return verdict.Keep.Because(verdict.Unconfirmed, "cannot confirm that the entry is stale: "+err.Error())
}

var deferral = verdict.Wait.Because(verdict.Deferred, "deferred to a later batch")

// gracePeriodAfter returns the grace period of an item that was removed and recreated the given number of times. Each
// removal doubles the base period, up to maxGracePeriod, to avoid fighting the component that writes the item.
func gracePeriodAfter(base time.Duration, removals int) time.Duration {
	period := base
	for range removals {
		if period >= maxGracePeriod {
			break
		}
		period = min(2*period, maxGracePeriod)
	}
	return period
}

// candidate tracks how long a stale item must wait before it is removed. It persists between reconciles.
type candidate struct {
	hash        [sha256.Size]byte // hash of the item at the last reconcile
	epoch       uint64            // liveness.Observation.Epoch of the item's node at the last reconcile
	found       time.Time         // when the item was first found stale
	start       time.Time         // start of the grace period
	gracePeriod time.Duration
	holdEnd     time.Time // end of a maxStale hold that lasts a whole HoldDuration, or zero if the item never had one
	dropHoldEnd time.Time // end of the shorter hold after a drop that came before the item's own deletion
	changed     bool      // the last reconcile found that the item was modified during its grace period
	lastFailure time.Time // when a removal last failed, or zero if none has
	// A series of restarts lasts from firstRestart to lastRestart. Since firstGap, only the watch has caused them. Each is
	// zero if there is none.
	firstRestart, firstGap, lastRestart time.Time
	restartCause                        string // of the latest restart
}

func (c *candidate) graceEnd() time.Time { return c.start.Add(c.gracePeriod) }

func (c *candidate) heldUntil() time.Time { return latest(c.holdEnd, c.dropHoldEnd) }

// observe records the current hash of the item and the current epoch of its node. It restarts the grace period if the
// item was modified since the last call, or if the epoch has increased, which means that the node may have existed.
func (c *candidate) observe(hash [sha256.Size]byte, epoch uint64, now time.Time) (restarted bool) {
	c.found = cmp.Or(c.found, now)
	isNew := c.start.IsZero()
	c.changed = !isNew && hash != c.hash
	restarted = !isNew && (c.changed || epoch > c.epoch)
	if isNew || restarted {
		c.start = now
	}
	c.hash = hash
	c.epoch = epoch
	return restarted
}

// recordRestart notes why observe has restarted the grace period. gap is liveness.Observation.Gap.
func (c *candidate) recordRestart(gap error, now time.Time) {
	// A series ends if the item would have waited anyway, or had the time to be removed.
	if now.Before(c.heldUntil()) || now.Sub(c.lastRestart) > c.gracePeriod+kube.RequestTimeout {
		c.firstRestart, c.firstGap = now, time.Time{}
	}
	c.lastRestart = now
	switch {
	case c.changed:
		c.firstGap, c.restartCause = time.Time{}, "another component keeps rewriting it; its managedFields name that component"
	case gap == nil:
		c.firstGap, c.restartCause = time.Time{}, "its Node or agent keeps coming back"
	default:
		c.firstGap = cmp.Or(c.firstGap, now)
		c.restartCause = "the watch of Nodes cannot be resumed (" + gap.Error() + "); check any proxy in front of the API server"
	}
}

// standstill returns the cause if the grace period has kept restarting for as long as it lasts, and otherwise "". That is a
// failure only if the watch is to blame.
func (c *candidate) standstill(now time.Time) (status.State, string) {
	persists := func(first time.Time) bool { return !first.IsZero() && c.start.Sub(first) >= c.gracePeriod }
	switch {
	case now.Before(c.heldUntil()):
	case persists(c.firstGap):
		return status.Unavailable, c.restartCause
	case persists(c.firstRestart) && c.firstGap.IsZero():
		return status.OK, c.restartCause
	}
	return status.OK, ""
}

// remainingWait returns how long the item must still wait for its grace period and any maxStale hold, along with a Wait
// decision that names the cause. The duration is zero if the item may be removed.
func (c *candidate) remainingWait(now time.Time) (verdict.Decision, time.Duration) {
	graceLeft := c.graceEnd().Sub(now)
	holdLeft := c.heldUntil().Sub(now)
	switch {
	case c.changed:
		// retryDelay keeps the duration positive, so the reconcile that finds a modification never removes the item.
		message := "the entry was modified, which restarted the grace period"
		return verdict.Wait.Because(verdict.Modified, message), max(graceLeft, holdLeft, retryDelay)
	case holdLeft > 0 && holdLeft > graceLeft:
		message := "held by maxStale until " + c.heldUntil().UTC().Format(time.RFC3339)
		return verdict.Wait.Because(verdict.GracePeriodActive, message), holdLeft
	case graceLeft > 0:
		message := "the grace period of " + c.gracePeriod.String() + " has not expired"
		return verdict.Wait.Because(verdict.GracePeriodActive, message), graceLeft
	}
	return verdict.Decision{}, 0
}
