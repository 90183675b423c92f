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
	"github.com/unstale/unstale/internal/sleep"
)

const (
	rejoinInterval = time.Minute
	// rejoinsPerInterval is the expected number of rejoin attempts per rejoinInterval in the whole cluster.
	rejoinsPerInterval = 3
	// maxJoinPeers limits the peers contacted per attempt. One success is sufficient.
	maxJoinPeers = 3
)

// runJoinLoop joins peers with backoff until it has seen another member, and then rejoins occasionally. memberlist alone
// cannot heal a partition, because it eventually forgets a dead member and never contacts it again.
func (c *Cluster) runJoinLoop(ctx context.Context) {
	markReady := sync.OnceFunc(func() { close(c.ready) })
	backoff := time.Second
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

		delay := rejoinInterval
		if !hasSeenPeer {
			delay = backoff
			backoff = min(2*backoff, rejoinInterval)
		}
		if sleep.For(ctx, delay*9/10+rand.N(delay/5)) != nil { // within 10% of delay
			return
		}
	}
}

// rejoinProbability keeps the rate of rejoins in the whole cluster constant.
func rejoinProbability(members int) float64 {
	return min(1, rejoinsPerInterval/float64(max(members, 1)))
}

// rejoin joins the same peers twice, because each side of a partition lists the other as dead. The first join makes the
// members announce that they are alive, which spreads only within each side. The second carries that to the other side.
func (c *Cluster) rejoin(ctx context.Context) {
	joined := c.joinPeers(ctx)
	if len(joined) == 0 || sleep.For(ctx, 2*broadcastTime) != nil {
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

// joinPeers tries to join a few random peers that are not members, and returns those that it has joined.
func (c *Cluster) joinPeers(ctx context.Context) (joined []string) {
	list, err := c.getMemberlist()
	if c.config.Peers == nil || err != nil {
		return nil
	}

	lookupCtx, cancel := context.WithTimeout(ctx, deadline.Of(5*tcpTimeout))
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
	rand.Shuffle(len(newPeers), func(i, j int) { newPeers[i], newPeers[j] = newPeers[j], newPeers[i] })
	for _, address := range newPeers[:min(len(newPeers), maxJoinPeers)] {
		if ctx.Err() != nil {
			return joined
		}
		if _, err := list.Join([]string{address.String()}); err != nil {
			lastErr = wrapJoinError(address, err)
			c.log.Debug("failed to join peer", zap.Error(lastErr))
			continue
		}
		joined = append(joined, address.String())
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

// resolveNewPeers resolves peers to distinct addresses that are not known. It returns the last error with a partial result.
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

// wrapJoinError adds the likely cause. It matches the error's text, because memberlist does not wrap errors.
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
