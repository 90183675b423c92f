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
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/gossip/transport"
	"github.com/unstale/unstale/internal/deadline"
)

// runJoinLoop joins peers until ctx is canceled. It has two phases:
//   - Until it has seen another member, it retries with exponential backoff.
//   - From then on, it may attempt a rejoin once per RejoinInterval; see rejoinProbability.
//
// Rejoins heal partitions. memberlist alone cannot, because it eventually forgets a dead member and never contacts that
// member again.
//
// The loop also closes c.ready after the first attempt, and expires old departures.
func (c *Cluster) runJoinLoop(ctx context.Context) {
	markReady := sync.OnceFunc(func() { close(c.ready) })
	backoff := min(initialJoinBackoff, c.config.RejoinInterval)
	hasSeenPeer := false
	for {
		// The count includes the local member. A peer may have joined this member since the last attempt.
		members := c.cache.liveCount()
		if members > 1 {
			hasSeenPeer = true
		}
		if !hasSeenPeer {
			c.joinPeers(ctx)
			hasSeenPeer = c.cache.liveCount() > 1
		} else if rand.Float64() < rejoinProbability(members) {
			c.rejoin(ctx)
		}
		markReady()
		c.cache.expireDepartures(time.Now())

		delay := c.config.RejoinInterval
		if !hasSeenPeer {
			delay = backoff
			backoff = min(2*backoff, c.config.RejoinInterval)
		}
		if err := sleep(ctx, addJitter(delay)); err != nil {
			return
		}
	}
}

// addJitter returns a random duration within 10% of d.
func addJitter(d time.Duration) time.Duration {
	shortest, spread := d*9/10, d/5
	return shortest + rand.N(spread+1) // rand.N panics on 0
}

// rejoinProbability returns the probability that this member attempts a rejoin in one RejoinInterval. It shrinks as
// the number of members grows, so that the whole cluster makes about rejoinsPerInterval attempts per interval.
func rejoinProbability(members int) float64 {
	return min(1, rejoinsPerInterval/float64(max(members, 1)))
}

// rejoin heals a partition. It joins peers that are not members, waits for refuteDelay, and joins the same peers again.
// Two joins are needed, because each side of a partition lists the other side as dead. The first join makes the members
// announce that they are alive. Those announcements spread only within each side. The second join carries the
// announcements to the other side.
func (c *Cluster) rejoin(ctx context.Context) {
	joined := c.joinPeers(ctx)
	if len(joined) == 0 {
		return
	}
	if err := sleep(ctx, refuteDelay); err != nil {
		return
	}

	list, err := c.getMemberlist()
	if err != nil {
		return // stopped in the meantime
	}
	if _, err := list.Join(joined); err != nil {
		c.log.Debug("failed to rejoin peer", zap.Error(err))
	}
}

// joinPeers tries to join up to maxJoinPeers random peers that are not members yet. It returns the addresses of the
// successful joins. Unless ctx is canceled, it records a JoinFailed problem in two cases:
//   - The lookup of the peers fails.
//   - Every attempt fails, and this member knows no other live member.
func (c *Cluster) joinPeers(ctx context.Context) (joined []string) {
	list, err := c.getMemberlist()
	if c.config.Peers == nil || err != nil {
		return nil
	}

	lookupCtx, cancel := context.WithTimeout(ctx, deadline.Of(peersTimeout))
	defer cancel()
	peers, err := c.config.Peers(lookupCtx)
	if err != nil {
		if ctx.Err() == nil {
			c.problems.record(JoinFailed, "", zap.Error(fmt.Errorf("find peers: %w", err)))
		}
		return nil
	}

	// Even if some peers do not resolve, the rest are worth trying.
	newPeers, lastErr := resolveNewPeers(lookupCtx, net.DefaultResolver, peers, c.cache.liveAddresses())
	for _, address := range pickRandomPeers(newPeers, maxJoinPeers) {
		if ctx.Err() != nil {
			return joined
		}
		if _, err := list.Join([]string{address.String()}); err != nil {
			lastErr = wrapJoinError(address, err)
			c.log.Debug("failed to join peer", zap.Error(lastErr))
			continue
		}
		joined = append(joined, address.String())
		c.stats.rejoins.Add(1)
		c.log.Info("joined a peer", zap.Stringer("peer", address), zap.Int("members", c.cache.liveCount()))
	}

	// If other members are known, an unreachable peer is probably starting or stopping, which is not a problem.
	allFailed := len(joined) == 0 && lastErr != nil
	alone := c.cache.liveCount() <= 1
	if allFailed && alone && ctx.Err() == nil {
		c.problems.record(JoinFailed, "", zap.Error(lastErr))
	}
	return joined
}

// pickRandomPeers shuffles peers in place, and returns at most n of them.
func pickRandomPeers(peers []netip.AddrPort, n int) []netip.AddrPort {
	rand.Shuffle(len(peers), func(i, j int) { peers[i], peers[j] = peers[j], peers[i] })
	return peers[:min(len(peers), n)]
}

// resolveNewPeers resolves host:port peers to distinct addresses. The result omits the addresses in the set named
// known. If a peer fails to parse or resolve, resolveNewPeers continues with the other peers. It returns the last such
// error together with the partial result.
func resolveNewPeers(ctx context.Context, resolver *net.Resolver, peers []string,
	known map[netip.AddrPort]bool) ([]netip.AddrPort, error) {
	var found []netip.AddrPort
	var lastErr error
	for _, peer := range peers {
		addresses, err := ResolvePeer(ctx, resolver, peer)
		if err != nil {
			lastErr = err
			continue
		}
		for _, address := range addresses {
			if !known[address] && !slices.Contains(found, address) {
				found = append(found, address)
			}
		}
	}
	return found, lastErr
}

// ResolvePeer returns the addresses of a host:port peer, in the form of Member.Address. It queries DNS unless the host
// is an IP.
func ResolvePeer(ctx context.Context, resolver *net.Resolver, peer string) ([]netip.AddrPort, error) {
	if address, err := netip.ParseAddrPort(peer); err == nil {
		return []netip.AddrPort{netip.AddrPortFrom(address.Addr().Unmap(), address.Port())}, nil
	}

	host, portText, splitErr := net.SplitHostPort(peer)
	port, portErr := strconv.ParseUint(portText, 10, 16)
	if splitErr != nil || portErr != nil {
		return nil, fmt.Errorf("peer %q is not host:port", peer)
	}

	// Resolve the name here, because memberlist's own resolver sends ANY queries, which few DNS servers support.
	ips, err := resolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return nil, fmt.Errorf("look up peer %q: %w", peer, err)
	}
	var addresses []netip.AddrPort
	for _, ip := range ips {
		addresses = append(addresses, netip.AddrPortFrom(ip.Unmap(), uint16(port)))
	}
	return addresses, nil
}

// wrapJoinError wraps a join error with the peer's address and the likely cause. It matches the error's text, because
// memberlist does not wrap errors.
func wrapJoinError(address netip.AddrPort, err error) error {
	hint := ""
	switch text := err.Error(); {
	case containsAny(text, transport.ErrWrongKey.Error(), transport.ErrWrongLabel.Error()):
		// These errors already name the cause.
	case containsAny(text, "EOF", "reset by peer", "forcibly closed"):
		hint = ": the peer closed the connection and may not be a compatible agent"
	case strings.Contains(text, "refused"):
		hint = ": no agent is listening"
	case containsAny(text, "timeout", "no route", "unreachable"):
		hint = ": no response over TCP; the host is down, or a firewall blocks the gossip port"
	}
	return fmt.Errorf("join %s%s: %w", address, hint, err)
}
