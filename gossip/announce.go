package gossip

import (
	"context"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/unstale/unstale/internal/sleep"
)

// runAnnouncer broadcasts metadata changes until ctx is canceled. For a while after a name conflict, it also
// re-announces this member, because peers accept a new address for a name only after reclaimTime.
func (c *Cluster) runAnnouncer(ctx context.Context, list *memberlist.Memberlist) {
	ticker := time.NewTicker(reclaimTime)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.dirty:
			// memberlist drops an update that races with a refutation, so repeat it until it shows in the cache.
			for {
				if local, ok := c.cache.getMember(c.config.Name); ok && local.Metadata == c.metadata() {
					break
				}
				c.broadcastAlive(list)
				if sleep.For(ctx, broadcastTime/20) != nil {
					return
				}
			}
		case <-ticker.C:
			if c.timeSinceConflict() < 12*reclaimTime {
				c.broadcastAlive(list)
			}
		}
	}
}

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

// HasNameConflict reports whether another address claimed this member's name in the last 30 seconds, which span three
// of its announcements.
func (c *Cluster) HasNameConflict() bool {
	return c.timeSinceConflict() < 3*reclaimTime
}

func (c *Cluster) timeSinceConflict() time.Duration {
	return time.Since(time.Unix(0, c.lastConflict.Load())) // since 1970 if there was none
}
