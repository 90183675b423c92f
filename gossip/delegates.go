package gossip

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/hashicorp/memberlist"
	"go.uber.org/zap"

	"github.com/unstale/unstale/gossip/transport"
)

// maxQueuedTasks limits the work, mostly logging, that memberlist's callbacks have deferred.
const maxQueuedTasks = 1024

// enqueueTask schedules f to run outside memberlist's lock. It never blocks, and drops f if the queue is full. Tasks
// only log and count problems, so a dropped task is counted as a dropped log line.
func (c *Cluster) enqueueTask(f func()) {
	select {
	case c.tasks <- f:
	default:
		c.stats.droppedLogs.Add(1)
	}
}

// runTasks runs queued tasks. Once the stop channel is closed, runTasks finishes the remaining tasks and returns.
func (c *Cluster) runTasks(stop <-chan struct{}) {
	for {
		select {
		case task := <-c.tasks:
			task()
		case <-stop:
			c.drainTasks()
			return
		}
	}
}

// drainTasks runs queued tasks until the queue is empty. It does not wait for new ones.
func (c *Cluster) drainTasks() {
	for {
		select {
		case task := <-c.tasks:
			task()
		default:
			return
		}
	}
}

// eventDelegate implements memberlist.EventDelegate. memberlist calls it under its lock, so it must not block. A
// suspicion timer can call it after shutdown.
type eventDelegate Cluster

// NotifyJoin adds a new or returning member to the cache.
func (e *eventDelegate) NotifyJoin(n *memberlist.Node) {
	m := (*Cluster)(e).toMember(n)
	e.cache.addMember(&m)
}

// NotifyUpdate stores a member's changed metadata in the cache.
func (e *eventDelegate) NotifyUpdate(n *memberlist.Node) {
	m := (*Cluster)(e).toMember(n)
	e.cache.updateMember(&m)
}

// NotifyLeave records in the cache that a member has left or failed.
func (e *eventDelegate) NotifyLeave(n *memberlist.Node) {
	// The local member stays in the cache while it leaves.
	if n.Name != e.config.Name {
		e.cache.removeMember(n.Name, time.Now())
	}
}

// toMember converts a memberlist node to a Member. If the node's metadata is invalid, toMember logs a rate-limited
// warning and leaves Metadata empty. Such a member counts as live, but is not eligible to own keys.
func (c *Cluster) toMember(node *memberlist.Node) Member {
	ip, _ := netip.AddrFromSlice(node.Addr)
	metadata, err := decodeMetadata(node.Meta)
	member := Member{Name: node.Name, Address: netip.AddrPortFrom(ip.Unmap(), node.Port), Metadata: metadata}
	if err != nil {
		c.enqueueTask(func() {
			if c.problems.allowLog("metadata "+member.Name, warnInterval) {
				c.log.Warn("failed to decode member metadata; treating the member as live but not eligible",
					zap.String("member", member.Name), zap.Stringer("address", member.Address), zap.Error(err))
			}
		})
	}
	return member
}

// recordRejected counts and logs a message that the transport rejected. A wrong key or label is recorded as a Problem,
// because an operator can fix it. The work is queued, because the transport's callback must not block.
func (c *Cluster) recordRejected(from net.Addr, err error) {
	c.enqueueTask(func() {
		switch {
		case errors.Is(err, transport.ErrWrongKey):
			c.problems.record(KeyMismatch, from.String())
		case errors.Is(err, transport.ErrWrongLabel):
			c.problems.record(ClusterMismatch, from.String())
		default:
			c.stats.invalid.Add(1)
			if c.problems.allowLog("rejected", logInterval) {
				c.log.Info("rejected invalid gossip message", zap.Stringer("from", from), zap.Error(err))
			}
		}
	})
}

// maxKnownMembers limits live plus departed members, because a key holder can forge members. It is four times
// Kubernetes' limit of 5,000 nodes.
const maxKnownMembers = 20_000

// maxNameDots limits the dots in a member name, because consumers track each shorter form of the name.
const maxNameDots = 16

// aliveDelegate implements memberlist.AliveDelegate.
type aliveDelegate Cluster

// NotifyAlive vets each announcement that a member is alive. memberlist ignores the announcement if NotifyAlive returns
// an error. NotifyAlive rejects:
//   - a member with an invalid name or an incompatible protocol version
//   - a new member, if the cache already knows maxKnownMembers
func (d *aliveDelegate) NotifyAlive(member *memberlist.Node) error {
	// A single incompatible member would make every push/pull fail memberlist's protocol check.
	if !hasCompatibleProtocol(member) {
		return errors.New("incompatible protocol version")
	}
	if !isValidName(member.Name) {
		return fmt.Errorf("%.50q is not a valid node name", member.Name)
	}
	if d.cache.knownCount() >= maxKnownMembers {
		if _, known := d.cache.lastAddress(member.Name); !known {
			return fmt.Errorf("reached the limit of %d distinct members in 24 hours", maxKnownMembers)
		}
	}
	return nil
}

// hasCompatibleProtocol reports whether a member supports and currently uses the same protocol versions as this package.
// Members advertise a minimum, maximum and current version, for memberlist itself (P) and for its delegate (D).
func hasCompatibleProtocol(member *memberlist.Node) bool {
	const version = memberlist.ProtocolVersion2Compatible
	supportsVersion := member.PMin <= version && version <= member.PMax
	usesVersion := member.PCur == version
	usesUnversionedDelegate := member.DMin == 0 && member.DCur == 0 // this package does not version its delegate
	return supportsVersion && usesVersion && usesUnversionedDelegate
}

// isValidName reports whether name is a DNS-1123 subdomain with at most maxNameDots dots. It must be fast, because
// memberlist calls NotifyAlive even for duplicate messages. apimachinery's regexp took 7% of the CPU time of a cold
// start.
func isValidName(name string) bool {
	if len(name) > maxNameLength || strings.Count(name, ".") > maxNameDots {
		return false
	}
	for label := range strings.SplitSeq(name, ".") {
		if !isValidLabel(label) {
			return false
		}
	}
	return true
}

// isValidLabel reports whether one dot-separated part of a name consists of lowercase letters, digits and inner hyphens.
func isValidLabel(label string) bool {
	if label == "" || label[0] == '-' || label[len(label)-1] == '-' {
		return false
	}
	for _, c := range []byte(label) {
		isLetter := 'a' <= c && c <= 'z'
		isDigit := '0' <= c && c <= '9'
		if !isLetter && !isDigit && c != '-' {
			return false
		}
	}
	return true
}

// conflictDelegate implements memberlist.ConflictDelegate, which is called when two addresses claim one name.
type conflictDelegate Cluster

// NotifyConflict records a NameConflict problem when two addresses claim the same name. If that name is the local
// member's, NotifyConflict also stores the time of the conflict for HasNameConflict and runAnnouncer.
func (d *conflictDelegate) NotifyConflict(existing, other *memberlist.Node) {
	c := (*Cluster)(d)
	current := c.toMember(existing)
	claimant := c.toMember(other)
	if current.Name == c.config.Name {
		c.lastConflict.Store(time.Now().UnixNano())
	}
	c.enqueueTask(func() {
		c.problems.record(NameConflict, current.Name,
			zap.Stringer("address", current.Address), zap.Stringer("otherAddress", claimant.Address))
	})
}

// delegate implements memberlist.Delegate. It provides the local metadata and receives RPC messages.
type delegate Cluster

// NodeMeta returns the encoded local metadata. It ignores memberlist's size limit, which is above MaxMetadataSize.
func (d *delegate) NodeMeta(int) []byte { return (*Cluster)(d).metadata().encode() }

// NotifyMsg receives an RPC request or response.
func (d *delegate) NotifyMsg(data []byte) { (*Cluster)(d).handleMessage(data) }

// GetBroadcasts returns nothing, because this package does not broadcast user messages.
func (d *delegate) GetBroadcasts(_, _ int) [][]byte { return nil }

// LocalState returns nothing, because this package adds no state to memberlist's push/pull.
func (d *delegate) LocalState(bool) []byte { return nil }

// MergeRemoteState does nothing, because peers add no state to memberlist's push/pull.
func (d *delegate) MergeRemoteState([]byte, bool) {}
