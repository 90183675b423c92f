package gossip

import (
	"context"
	"time"

	"github.com/hashicorp/memberlist"
)

// publishRetryInterval is the delay between attempts to publish changed metadata.
const publishRetryInterval = 50 * time.Millisecond

// runAnnouncer broadcasts metadata changes until ctx is canceled. For a while after a name conflict, it also
// re-announces this member once per reclaimTime (memberlist's DeadNodeReclaimTime). Peers accept a new address for a
// name only after the old address has been dead for that long.
func (c *Cluster) runAnnouncer(ctx context.Context, list *memberlist.Memberlist, reclaimTime time.Duration) {
	ticker := time.NewTicker(reclaimTime)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.dirty:
			c.publishMetadata(ctx, list)
		case <-ticker.C:
			if c.timeSinceConflict() < reannouncePeriods*reclaimTime {
				c.broadcastAlive(list)
			}
		}
	}
}

// publishMetadata announces the local metadata repeatedly, until memberlist accepts the update or ctx is canceled. One
// attempt is not enough, because memberlist drops an update that races with a refutation. A refutation is a member's
// announcement that it has not failed.
func (c *Cluster) publishMetadata(ctx context.Context, list *memberlist.Memberlist) {
	for {
		// The local member's entry in the cache changes only when memberlist has accepted the update.
		local, ok := c.cache.getMember(c.config.Name)
		if ok && local.Metadata == c.metadata() {
			return
		}

		c.broadcastAlive(list)
		if err := sleep(ctx, publishRetryInterval); err != nil {
			return
		}
	}
}

// broadcastAlive queues an alive message with the current metadata. It does nothing once shutdown has started.
func (c *Cluster) broadcastAlive(list *memberlist.Memberlist) {
	c.mu.Lock()
	running := c.state == stateRunning
	c.mu.Unlock()
	if !running {
		return // UpdateNode panics once memberlist has reaped the local member after a Leave
	}
	// The only error is a timeout waiting for the broadcast, which stays queued.
	_ = list.UpdateNode(time.Millisecond)
}

// HasNameConflict reports whether another address claimed this member's name in the last 30 seconds.
func (c *Cluster) HasNameConflict() bool {
	return c.timeSinceConflict() < conflictTTL
}

// timeSinceConflict returns how long ago another address last claimed this member's name. If that never happened, it
// returns the time since 1970, which exceeds any threshold.
func (c *Cluster) timeSinceConflict() time.Duration {
	return time.Since(time.Unix(0, c.lastConflict.Load()))
}
