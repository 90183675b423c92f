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
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/unstale/unstale/gossip/transport"
)

// postpone has f done soon, without memberlist's lock. It never blocks.
func (c *Cluster) postpone(f func()) {
	select {
	case c.later <- f:
	default:
		c.stats.dropped.Add(1)
	}
}

// drain does what was postponed.
func (c *Cluster) drain(stop <-chan struct{}) {
	for {
		select {
		case f := <-c.later:
			f()
		case <-stop:
			for {
				select {
				case f := <-c.later:
					f()
				default:
					return
				}
			}
		}
	}
}

// events are memberlist's callbacks about members. It calls them one at a time, under its lock; one may come even after
// the end, from a timer. They copy, signal, return.
type events Cluster

func (e *events) NotifyJoin(n *memberlist.Node)   { m := (*Cluster)(e).memberOf(n); e.dir.join(&m) }
func (e *events) NotifyUpdate(n *memberlist.Node) { m := (*Cluster)(e).memberOf(n); e.dir.update(&m) }

func (e *events) NotifyLeave(n *memberlist.Node) {
	// A member that leaves need not be told that it is gone.
	if n.Name != e.config.Name {
		e.dir.leave(n.Name, time.Now())
	}
}

// memberOf copies what memberlist says of a member. One whose metadata cannot be read is alive all the same; it owns
// nothing.
func (c *Cluster) memberOf(n *memberlist.Node) Member {
	ip, _ := netip.AddrFromSlice(n.Addr)
	m := Member{Name: n.Name, Address: netip.AddrPortFrom(ip.Unmap(), n.Port)}
	var err error
	if m.Metadata, err = decodeMetadata(n.Meta); err != nil {
		c.postpone(func() {
			if c.problems.due("metadata "+m.Name, warnEvery) {
				c.log.Warn("a member's metadata cannot be read; it counts as alive and owns nothing",
					zap.String("member", m.Name), zap.Stringer("address", m.Address), zap.Error(err))
			}
		})
	}
	return m
}

// refused is told of what came over the network and does not get to memberlist.
func (c *Cluster) refused(from net.Addr, why error) {
	c.postpone(func() {
		switch {
		case errors.Is(why, transport.ErrWrongKey):
			c.problems.met(WrongKey, from.String())
		case errors.Is(why, transport.ErrWrongLabel):
			c.problems.met(WrongLabel, from.String())
		default:
			c.stats.invalid.Add(1)
			if c.problems.due("refused", repeatEvery) {
				c.log.Info("what came to the gossip port was refused", zap.Stringer("from", from), zap.Error(why))
			}
		}
	})
}

// maxNames is how many members are taken in, with those that left or died within a day: four times the largest cluster
// that this program is made for. Whoever has a key can make up members.
const maxNames = 20_000

// maxDots is how many a member's name may have: each shorter form of it is remembered.
const maxDots = 16

// newcomers is memberlist's callback that may refuse a member.
type newcomers Cluster

// NotifyAlive refuses a member with an impossible name or version, and new ones once there are maxNames.
func (n *newcomers) NotifyAlive(member *memberlist.Node) error {
	// One of another version would keep all others from exchanging what they know.
	if v := uint8(memberlist.ProtocolVersion2Compatible); member.PMin > v || member.PMax < v || member.PCur != v ||
		member.DMin != 0 || member.DCur != 0 {
		return errors.New("it speaks another version")
	}
	// memberlist calls this under its lock for every alive message, before it discards duplicates. Validating known
	// names again would cost about as much as decoding the message.
	if _, known := n.dir.lastAddress(member.Name); known {
		return nil
	}
	if len(validation.IsDNS1123Subdomain(member.Name)) > 0 || strings.Count(member.Name, ".") > maxDots {
		return fmt.Errorf("%.50q is no Node's name", member.Name)
	}
	if n.dir.names() >= maxNames {
		return fmt.Errorf("more than %d members came within a day", maxNames)
	}
	return nil
}

// conflicts is memberlist's callback when one name is claimed from two addresses.
type conflicts Cluster

func (c *conflicts) NotifyConflict(existing, other *memberlist.Node) {
	cluster := (*Cluster)(c)
	was, is := cluster.memberOf(existing), cluster.memberOf(other)
	if was.Name == c.config.Name {
		c.lastConflict.Store(time.Now().UnixNano())
	}
	cluster.postpone(func() {
		c.problems.met(NameConflict, was.Name, zap.Stringer("address", was.Address),
			zap.Stringer("otherAddress", is.Address))
	})
}
