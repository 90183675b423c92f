package main

import (
	"context"
	"fmt"
	"math"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/test/framework/memnet"
)

const (
	membersPeers   = 100              // whose addresses a member gets, as one EndpointSlice holds
	membersQuiet   = 30 * time.Second // for which the traffic is counted
	membersLimit   = 10 * time.Minute
	membersStarts  = 50 // a second
	membersRefresh = 10 * time.Millisecond
)

var (
	gossip100  = membersBenchmark("gossip-100", 100, 1)
	gossip300  = membersBenchmark("gossip-300", 300, 1)
	gossip1000 = membersBenchmark("gossip-1000", 1000, 4)
)

func membersBenchmark(name string, n, slower int) benchmark {
	about := fmt.Sprintf("%d members of memberlist in this process: traffic, memory, deaths, a leave", n)
	if slower > 1 {
		about += fmt.Sprintf("; probed %d times less often than usual, so that they fit", slower)
	} else {
		about += ", a split"
	}
	return benchmark{name: name, about: about, slow: slower > 1, run: func(ctx context.Context, s *session) error {
		return measureMembers(ctx, s, name, n, slower)
	}}
}

// A band is many members that gossip in this process.
type band struct {
	network *memnet.Network
	members map[string]*gossip.Cluster
	running sync.WaitGroup
}

func measureMembers(ctx context.Context, s *session, name string, n, slower int) (err error) {
	b := &band{
		network: &memnet.Network{Delay: time.Millisecond, Slower: slower},
		members: map[string]*gossip.Cluster{},
	}
	if slower > 1 {
		b.network.MaxInFlight = labMaxInFlight // see noFailureSlowdown for the overload that this prevents
	}
	defer b.close()
	before := memoryInUse()
	s.logf("start %d members", n)
	if err := b.start(ctx, n); err != nil {
		return err
	}
	settled, err := b.agree(ctx, b.names())
	if err != nil {
		return err
	}
	s.logf("they agree after %s; watch the traffic for %s", settled.Round(time.Second), membersQuiet)
	sent := b.network.Sent()
	if err := pause(ctx, membersQuiet); err != nil {
		return err
	}
	s.add(name+"/trafficPerMember", "bytes/s",
		samples{float64(b.network.Sent()-sent) / membersQuiet.Seconds() / float64(n)})
	s.add(name+"/memoryPerMember", "bytes", samples{float64(memoryInUse()-before) / float64(n)})

	var half, most, leave samples
	for run := range s.runs {
		s.logf("run %d of %d: one dies, one leaves", run+1, s.runs)
		dead := b.names()[run]
		took, err := b.missed(ctx, dead, func() { b.network.Kill(dead) })
		if err != nil {
			return err
		}
		half, most = append(half, quantile(took, 0.5)), append(most, quantile(took, 0.99))
		b.remove(dead)

		leaver := b.names()[run]
		if took, err = b.missed(ctx, leaver, func() { go b.members[leaver].Leave(gossip.LeaveTimeout) }); err != nil {
			return err
		}
		leave = append(leave, quantile(took, 0.99))
		b.remove(leaver)
	}
	s.add(name+"/deathKnownToHalf", "s", half)
	s.add(name+"/deathKnownTo99%", "s", most)
	s.add(name+"/leaveKnownTo99%", "s", leave)
	if slower > 1 {
		return nil // to miss a third of the others would take them many minutes
	}
	return b.split(ctx, s, name)
}

// split measures how long the members take to agree again when a third of them was apart, and knew it.
func (b *band) split(ctx context.Context, s *session, name string) error {
	all := b.names()
	few, many := all[:len(all)/3], all[len(all)/3:]
	s.logf("split %d of %d members from the others", len(few), len(all))
	b.network.Partition(few...)
	for _, side := range [][]string{many, few} {
		took, err := b.agree(ctx, side)
		if err != nil {
			return err
		}
		s.logf("%d have missed the others after %s more", len(side), took.Round(time.Second))
	}
	b.network.Heal()
	took, err := b.agree(ctx, all)
	s.add(name+"/agreeAfterSplit", "s", samples{took.Seconds()})
	return err
}

// start starts members, and notes nothing of what they log.
func (b *band) start(ctx context.Context, n int) error {
	address := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)}) }
	var peers []string
	for i := range min(n, membersPeers) {
		peers = append(peers, netip.AddrPortFrom(address(i), gossipPort).String())
	}
	for i, name := range nodeNames(n) {
		c, err := gossip.New(gossip.Config{
			Name: name, Label: "bench", Role: gossip.RoleAgent, BindAddress: address(i).String(), Port: gossipPort,
			Insecure: true, Transport: b.network.Transport,
			Peers: func(context.Context) ([]string, error) { return peers, nil },
		})
		if err != nil {
			return err
		}
		b.members[name] = c
		b.running.Go(func() { _ = c.Run(context.WithoutCancel(ctx)) }) // it ends with close
		if err := pause(ctx, time.Second/membersStarts); err != nil {
			return err
		}
	}
	return nil
}

func (b *band) close() {
	for _, c := range b.members {
		b.running.Go(c.Close)
	}
	b.running.Wait()
}

func (b *band) remove(name string) {
	b.members[name].Close()
	delete(b.members, name)
}

func (b *band) names() []string {
	var names []string
	for name := range b.members {
		names = append(names, name)
	}
	slices.Sort(names)
	return names
}

// agree waits until each of the members sees all of them and nobody else.
func (b *band) agree(ctx context.Context, names []string) (time.Duration, error) {
	begun := time.Now()
	err := await(ctx, fmt.Sprintf("%d members agree", len(names)), membersLimit, 100*time.Millisecond,
		func() (bool, error) {
			for _, name := range names {
				if b.members[name].Stats().Members != len(names) {
					return false, nil
				}
			}
			return true, nil
		})
	return time.Since(begun), err
}

// missed measures how many seconds each member takes to notice that one goes.
func (b *band) missed(ctx context.Context, name string, end func()) (samples, error) {
	waiting := map[string]bool{}
	for other := range b.members {
		if other != name {
			waiting[other] = true
		}
	}
	var took samples
	begun := time.Now()
	end()
	err := await(ctx, "all have missed "+name, membersLimit, membersRefresh, func() (bool, error) {
		for other := range waiting {
			if _, there := b.members[other].Member(name); !there {
				took = append(took, time.Since(begun).Seconds())
				delete(waiting, other)
			}
		}
		return len(waiting) == 0, nil
	})
	return took, err
}

// quantile is the value that so great a part of all does not exceed.
func quantile(s samples, part float64) float64 {
	sorted := slices.Sorted(slices.Values(s))
	return sorted[max(0, int(math.Ceil(part*float64(len(sorted))))-1)]
}

// memoryInUse is what this process holds, without what could be freed.
func memoryInUse() int64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapInuse + m.StackInuse)
}
