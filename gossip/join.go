package gossip

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/gossip/transport"
)

// runJoinLoop joins peers with backoff until a second member is known, and then rejoins at random. Rejoining heals
// partitions, because memberlist never contacts reaped members again.
func (c *Cluster) runJoinLoop(ctx context.Context) {
	backoff := min(initialJoinBackoff, c.config.RejoinInterval)
	alone := true // no other member has been seen yet
	for first := true; ; first = false {
		members := c.cache.liveCount()
		alone = alone && members <= 1
		if alone {
			c.joinPeers(ctx)
			alone = c.cache.liveCount() <= 1
		} else if rand.Float64() < c.rejoinProbability(members) {
			c.rejoin(ctx)
		}
		if first {
			close(c.ready)
		}
		c.cache.expireDepartures(time.Now())
		delay := c.config.RejoinInterval
		if alone { // back off only until the first member is seen
			delay = backoff
			backoff = min(2*backoff, c.config.RejoinInterval)
		}
		jitteredDelay := delay*9/10 + rand.N(delay/5+1) // delay ±10%
		if sleep(ctx, jitteredDelay) != nil {
			return
		}
	}
}

// rejoinProbability returns the probability that this member attempts a rejoin in one RejoinInterval.
func (c *Cluster) rejoinProbability(members int) float64 {
	if c.config.RejoinProbability > 0 {
		return c.config.RejoinProbability
	}
	return min(1, rejoinsPerInterval/float64(max(members, 1)))
}

// rejoin joins peers that are not members, and repeats the join after refuteDelay. After a partition, each side lists
// the other as dead. The first join makes members announce that they are alive, but those announcements spread only
// within each side. The second join carries them across.
func (c *Cluster) rejoin(ctx context.Context) {
	joined := c.joinPeers(ctx)
	if len(joined) == 0 || sleep(ctx, refuteDelay) != nil {
		return
	}
	if list, err := c.getMemberlist(); err == nil {
		if _, err := list.Join(joined); err != nil {
			c.log.Debug("failed to rejoin peer", zap.Error(err))
		}
	}
}

// joinPeers contacts a limited number of peers that are not members, and returns the addresses it joined.
func (c *Cluster) joinPeers(ctx context.Context) (joined []string) {
	list, err := c.getMemberlist()
	if c.config.Peers == nil || err != nil {
		return nil
	}
	lookupCtx, cancel := context.WithTimeout(ctx, peersTimeout)
	defer cancel()
	peers, err := c.config.Peers(lookupCtx)
	if err != nil {
		if ctx.Err() == nil {
			c.problems.record(JoinFailed, "", zap.Error(fmt.Errorf("find peers: %w", err)))
		}
		return nil
	}
	candidates, err := resolveNewPeers(lookupCtx, net.DefaultResolver, peers, c.cache.liveAddresses())
	rand.Shuffle(len(candidates), func(i, j int) { candidates[i], candidates[j] = candidates[j], candidates[i] })
	for _, address := range candidates[:min(len(candidates), maxJoinPeers)] {
		if ctx.Err() != nil {
			return joined
		}
		if _, joinErr := list.Join([]string{address.String()}); joinErr != nil {
			err = wrapJoinError(address, joinErr)
			c.log.Debug("failed to join peer", zap.Error(err))
			continue
		}
		joined = append(joined, address.String())
		c.stats.rejoins.Add(1)
		c.log.Info("joined a peer", zap.Stringer("peer", address), zap.Int("members", c.cache.liveCount()))
	}
	// If other members are known, an unreachable peer is probably starting or stopping.
	if len(joined) == 0 && err != nil && c.cache.liveCount() <= 1 && ctx.Err() == nil {
		c.problems.record(JoinFailed, "", zap.Error(err))
	}
	return joined
}

// resolveNewPeers resolves host:port peers and returns the distinct addresses that are not in known. It skips peers
// that fail to parse or resolve, and returns the last such error with the partial result.
func resolveNewPeers(ctx context.Context, resolver *net.Resolver, peers []string,
	known map[netip.AddrPort]bool) ([]netip.AddrPort, error) {
	var found []netip.AddrPort
	var lastErr error
	addIfNew := func(address netip.AddrPort) {
		address = netip.AddrPortFrom(address.Addr().Unmap(), address.Port())
		if !known[address] && !slices.Contains(found, address) {
			found = append(found, address)
		}
	}
	for _, peer := range peers {
		if address, err := netip.ParseAddrPort(peer); err == nil {
			addIfNew(address)
			continue
		}
		host, portText, err := net.SplitHostPort(peer)
		port, portErr := strconv.ParseUint(portText, 10, 16)
		if err != nil || portErr != nil {
			lastErr = fmt.Errorf("peer %q is not host:port", peer)
			continue
		}
		// memberlist's own resolver sends ANY queries, which few DNS servers support.
		ips, err := resolver.LookupNetIP(ctx, "ip", host)
		if err != nil {
			lastErr = fmt.Errorf("look up peer %q: %w", peer, err)
			continue
		}
		for _, ip := range ips {
			addIfNew(netip.AddrPortFrom(ip, uint16(port)))
		}
	}
	return found, lastErr
}

// wrapJoinError adds the likely cause to a join error.
func wrapJoinError(address netip.AddrPort, err error) error {
	text := err.Error()
	hint := ""
	switch {
	case strings.Contains(text, transport.ErrWrongKey.Error()), strings.Contains(text, transport.ErrWrongLabel.Error()):
	case strings.Contains(text, "EOF"), strings.Contains(text, "reset by peer"),
		strings.Contains(text, "forcibly closed"):
		hint = ": the peer closed the connection and may not be a compatible agent"
	case strings.Contains(text, "refused"):
		hint = ": no agent is listening"
	case strings.Contains(text, "timeout"), strings.Contains(text, "no route"), strings.Contains(text, "unreachable"):
		hint = ": no response over TCP; the host is down, or a firewall blocks the gossip port"
	}
	return fmt.Errorf("join %s%s: %w", address, hint, err)
}
