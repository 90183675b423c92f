package gossip

import (
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/hashicorp/memberlist"
	"go.uber.org/zap"

	"github.com/unstale/unstale/gossip/transport"
)

const (
	// maxQueuedTasks limits the work, mostly logging, that memberlist's callbacks have deferred.
	maxQueuedTasks = 1024
	// maxKnownMembers limits live plus departed members, because a key holder can forge members. It is four times
	// Kubernetes' limit of 5,000 nodes.
	maxKnownMembers = 20_000
	// maxNameDots limits the dots in a member name, because consumers track each shorter form of the name.
	maxNameDots = 16
)

// enqueueTask schedules f to run outside memberlist's lock. It never blocks, and drops f if the queue is full. Tasks
// only log and count problems.
func (c *Cluster) enqueueTask(f func()) {
	select {
	case c.tasks <- f:
	default:
	}
}

// runTasks runs queued tasks until stop is closed and the queue is empty.
func (c *Cluster) runTasks(stop <-chan struct{}) {
	for {
		select {
		case task := <-c.tasks:
			task()
		case <-stop:
			if len(c.tasks) == 0 {
				return
			}
		}
	}
}

// delegate keeps memberlist's callbacks out of Cluster's exported methods. memberlist calls them under its lock, so they
// must not block. A suspicion timer can call them after shutdown.
type delegate struct{ *Cluster }

func (d delegate) NodeMeta(int) []byte             { return d.metadata().encode() } // the limit is above MaxMetadataSize
func (d delegate) NotifyMsg(data []byte)           { d.handleMessage(data) }
func (d delegate) GetBroadcasts(_, _ int) [][]byte { return nil }
func (d delegate) LocalState(bool) []byte          { return nil }
func (d delegate) MergeRemoteState([]byte, bool)   {}

func (d delegate) NotifyJoin(n *memberlist.Node) { d.cache.addMember(d.toMember(n)) }

func (d delegate) NotifyUpdate(n *memberlist.Node) { d.cache.updateMember(d.toMember(n)) }

func (d delegate) NotifyLeave(n *memberlist.Node) {
	// The local member stays in the cache while it leaves.
	if n.Name != d.config.Name {
		d.cache.removeMember(n.Name, time.Now())
	}
}

// toMember leaves invalid metadata empty, so that the member counts as live, but is not eligible.
func (c *Cluster) toMember(node *memberlist.Node) *Member {
	ip, _ := netip.AddrFromSlice(node.Addr)
	metadata, err := decodeMetadata(node.Meta)
	age := max(time.Since(time.Unix(0, int64(min(metadata.Incarnation, math.MaxInt64)))), 0)
	member := &Member{Name: node.Name, Address: netip.AddrPortFrom(ip.Unmap(), node.Port), StartTime: time.Now().Add(-age), Metadata: metadata}
	if err != nil {
		c.enqueueTask(func() {
			if c.problems.allowLog("metadata") {
				c.log.Warn("failed to decode member metadata; treating the member as live but not eligible",
					zap.String("member", member.Name), zap.Stringer("address", member.Address), zap.Error(err))
			}
		})
	}
	return member
}

// recordRejected is the transport's callback for rejected messages, and must not block.
func (c *Cluster) recordRejected(from net.Addr, err error) {
	c.enqueueTask(func() {
		switch {
		case errors.Is(err, transport.ErrWrongKey):
			c.problems.record(KeyMismatch, from.String())
		case errors.Is(err, transport.ErrWrongLabel):
			c.problems.record(ClusterMismatch, from.String())
		default:
			if c.problems.allowLog("rejected") {
				c.log.Info("rejected invalid gossip message", zap.Stringer("from", from), zap.Error(err))
			}
		}
	})
}

// logFallback is the transport's callback for the start and the end of its fallback to TCP, and must not block. The fallback
// is not a Problem, because gossip works, and because it also starts when all other members have failed.
func (c *Cluster) logFallback(active bool) {
	c.enqueueTask(func() {
		switch {
		case active && c.problems.allowLog("fallback started"):
			c.log.Warn("no gossip arrives over UDP, so packets are also sent over TCP; " +
				"check that the gossip port is open for UDP in both directions")
		case !active && c.problems.allowLog("fallback ended"):
			c.log.Info("gossip arrives over UDP again, so packets are no longer sent over TCP")
		}
	})
}

// NotifyAlive makes memberlist ignore an announcement by returning an error.
func (d delegate) NotifyAlive(member *memberlist.Node) error {
	// A single incompatible member would make every push/pull fail memberlist's protocol check. The P versions are
	// memberlist's, and the D versions are the delegate's, which this package does not use.
	const version = memberlist.ProtocolVersion2Compatible
	speaksOurVersion := member.PMin <= version && version <= member.PMax && member.PCur == version
	usesDelegateVersion := member.DMin != 0 || member.DCur != 0
	if !speaksOurVersion || usesDelegateVersion {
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

// isValidName reports whether name is a DNS-1123 subdomain with at most maxNameDots dots. It must be fast, because
// memberlist calls NotifyAlive even for duplicate messages. apimachinery's regexp is too slow for that.
func isValidName(name string) bool {
	if len(name) > maxNameLength || strings.Count(name, ".") > maxNameDots {
		return false
	}
	for label := range strings.SplitSeq(name, ".") {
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
	}
	return true
}

// NotifyConflict is called when two addresses claim one name.
func (d delegate) NotifyConflict(existing, other *memberlist.Node) {
	current, claimant := d.toMember(existing), d.toMember(other)
	if current.Name == d.config.Name {
		d.lastConflict.Store(time.Now().UnixNano())
	}
	d.enqueueTask(func() {
		d.problems.record(NameConflict, current.Name,
			zap.Stringer("address", current.Address), zap.Stringer("otherAddress", claimant.Address))
	})
}
