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

// enqueueTask schedules f to run outside memberlist's lock. It never blocks, and drops f if the queue is full.
func (c *Cluster) enqueueTask(f func()) {
	select {
	case c.tasks <- f:
	default:
		c.stats.droppedLogs.Add(1)
	}
}

// runTasks runs queued tasks until stop is closed and the queue is empty.
func (c *Cluster) runTasks(stop <-chan struct{}) {
	for {
		select {
		case f := <-c.tasks:
			f()
		case <-stop:
			for {
				select {
				case f := <-c.tasks:
					f()
				default:
					return
				}
			}
		}
	}
}

// eventDelegate implements memberlist.EventDelegate. memberlist calls it under its lock, so it must not block. A
// suspicion timer can call it after shutdown.
type eventDelegate Cluster

func (e *eventDelegate) NotifyJoin(n *memberlist.Node) {
	m := (*Cluster)(e).toMember(n)
	e.cache.addMember(&m)
}

func (e *eventDelegate) NotifyUpdate(n *memberlist.Node) {
	m := (*Cluster)(e).toMember(n)
	e.cache.updateMember(&m)
}

func (e *eventDelegate) NotifyLeave(n *memberlist.Node) {
	// The local member stays in the cache while it leaves.
	if n.Name != e.config.Name {
		e.cache.removeMember(n.Name, time.Now())
	}
}

// toMember converts a memberlist node. A member with invalid metadata is live but not eligible.
func (c *Cluster) toMember(n *memberlist.Node) Member {
	ip, _ := netip.AddrFromSlice(n.Addr)
	m := Member{Name: n.Name, Address: netip.AddrPortFrom(ip.Unmap(), n.Port)}
	var err error
	if m.Metadata, err = decodeMetadata(n.Meta); err != nil {
		c.enqueueTask(func() {
			if c.problems.allowLog("metadata "+m.Name, warnInterval) {
				c.log.Warn("failed to decode member metadata; treating the member as live but not eligible",
					zap.String("member", m.Name), zap.Stringer("address", m.Address), zap.Error(err))
			}
		})
	}
	return m
}

// recordRejected counts and logs a message that the transport rejected.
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

// NotifyAlive rejects members with an invalid name or protocol version, and new members beyond maxKnownMembers.
func (d *aliveDelegate) NotifyAlive(member *memberlist.Node) error {
	// A single incompatible member would make every push/pull fail memberlist's protocol check.
	const version = memberlist.ProtocolVersion2Compatible
	speaksProtocol := member.PMin <= version && version <= member.PMax && member.PCur == version
	speaksDelegateProtocol := member.DMin == 0 && member.DCur == 0 // this package does not version its delegate
	if !speaksProtocol || !speaksDelegateProtocol {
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

// isValidName reports whether name is a DNS-1123 subdomain without too many dots. It avoids apimachinery's
// regexp, which took 7% of the CPU time of a cold start: memberlist calls NotifyAlive even for duplicate messages.
func isValidName(name string) bool {
	if len(name) > maxNameLength || strings.Count(name, ".") > maxNameDots {
		return false
	}
	for label := range strings.SplitSeq(name, ".") {
		if label == "" || label[0] == '-' || label[len(label)-1] == '-' {
			return false
		}
		for _, c := range []byte(label) {
			if (c < 'a' || c > 'z') && (c < '0' || c > '9') && c != '-' {
				return false
			}
		}
	}
	return true
}

// conflictDelegate implements memberlist.ConflictDelegate, which is called when two addresses claim one name.
type conflictDelegate Cluster

// NotifyConflict records the conflict, and remembers when the local name was last involved in one.
func (c *conflictDelegate) NotifyConflict(existing, other *memberlist.Node) {
	cluster := (*Cluster)(c)
	current, claimant := cluster.toMember(existing), cluster.toMember(other)
	if current.Name == c.config.Name {
		c.lastConflict.Store(time.Now().UnixNano())
	}
	cluster.enqueueTask(func() {
		c.problems.record(NameConflict, current.Name, zap.Stringer("address", current.Address),
			zap.Stringer("otherAddress", claimant.Address))
	})
}

// delegate implements memberlist.Delegate. It provides the local metadata and receives RPC messages.
type delegate Cluster

func (d *delegate) NodeMeta(int) []byte { return (*Cluster)(d).metadata().encode() }

func (d *delegate) NotifyMsg(data []byte) { (*Cluster)(d).handleMessage(data) }

func (d *delegate) GetBroadcasts(_, _ int) [][]byte { return nil }

func (d *delegate) LocalState(bool) []byte { return nil }

func (d *delegate) MergeRemoteState([]byte, bool) {}
