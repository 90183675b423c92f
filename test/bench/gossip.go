package main

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"time"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/test/framework/memnet"
)

const (
	// gossipPeers is the number of addresses that a new member receives, which is the capacity of one EndpointSlice.
	gossipPeers = 100
	// gossipTrafficWindow is the period over which idle traffic is measured.
	gossipTrafficWindow = 30 * time.Second
	gossipTimeout       = 10 * time.Minute
)

var gossipBenchmarks = []benchmark{
	gossipScenario{members: 100, probeSlowdown: 1}.toBenchmark(),
	gossipScenario{members: 300, probeSlowdown: 1}.toBenchmark(),
	gossipScenario{members: 1000, probeSlowdown: 4}.toBenchmark(),
}

// gossipScenario is a gossip cluster of a certain size.
type gossipScenario struct {
	members       int
	probeSlowdown int // factor by which failure detection is slowed down; 1 is normal speed
}

func (s gossipScenario) name() string { return fmt.Sprint("gossip-", s.members) }

func (s gossipScenario) hasSlowProbes() bool { return s.probeSlowdown > 1 }

// toBenchmark returns the benchmark for the scenario. One with slowed probes is not run by default.
func (s gossipScenario) toBenchmark() benchmark {
	description := fmt.Sprintf("%d gossip members in one process: traffic, memory, failure detection, graceful leave", s.members)
	if s.hasSlowProbes() {
		description += fmt.Sprintf("; probes are slowed down %dx", s.probeSlowdown)
	} else {
		description += ", partition"
	}
	return benchmark{name: s.name(), description: description, slow: s.hasSlowProbes(), run: s.run}
}

// gossipFixture runs gossip members, without agents, on an in-memory network.
type gossipFixture struct {
	*runner
	prefix  string // of the metric names
	network *memnet.Network
	members map[string]*gossip.Cluster // by name
	running sync.WaitGroup
}

// run starts the members and waits for them to converge. It then measures their idle traffic and memory, how quickly
// they detect departures and, unless probes are slowed down, how quickly they recover from a partition.
func (s gossipScenario) run(ctx context.Context, r *runner) error {
	f := &gossipFixture{
		runner:  r,
		prefix:  s.name(),
		network: &memnet.Network{Delay: time.Millisecond, ProbeSlowdown: s.probeSlowdown},
		members: map[string]*gossip.Cluster{},
	}
	if s.hasSlowProbes() {
		f.network.MaxInFlight = maxPacketsInFlight // see noFailureSlowdown for the overload that this prevents
	}
	defer f.close()

	memoryBefore := readLiveMemory()
	r.logf("starting %d members", s.members)
	if err := f.startMembers(ctx, s.members); err != nil {
		return err
	}
	elapsed, err := f.waitForConvergence(ctx, f.memberNames())
	if err != nil {
		return err
	}

	r.logf("converged after %s", elapsed.Round(time.Second))
	if err := f.waitForIdleNetwork(ctx); err != nil {
		return err
	}

	r.logf("measuring traffic for %s", gossipTrafficWindow)
	if err := f.measureIdleCost(ctx, memoryBefore); err != nil {
		return err
	}
	if err := f.measureDepartures(ctx); err != nil {
		return err
	}
	if s.hasSlowProbes() {
		return nil // detecting a partition would take many minutes
	}
	return f.measurePartition(ctx)
}

// waitForIdleNetwork waits until the members send little more than probes. After converging, they still retransmit the
// broadcasts of the cold start. That traffic can saturate the CPUs, and would distort every measurement.
func (f *gossipFixture) waitForIdleNetwork(ctx context.Context) error {
	// An idle member sends one ping and one ack per probe interval, which is one second without a slowdown.
	idleRate := 2 / float64(f.network.ProbeSlowdown)
	return pollUntil(ctx, "the network is idle", gossipTimeout, time.Millisecond, func() (bool, error) {
		sentBefore := f.network.PacketsSent()
		if err := sleep(ctx, progressInterval); err != nil {
			return false, err
		}
		rate := float64(f.network.PacketsSent()-sentBefore) / progressInterval.Seconds() / float64(len(f.members))
		f.logf("each member sends %.1f packets per second; probes account for %.1f", rate, idleRate)
		return rate < 1.5*idleRate, nil
	})
}

// measureIdleCost records the traffic per member over gossipTrafficWindow, and then the memory per member. It subtracts
// memoryBefore, so that only the members' memory counts. Pass the result of readLiveMemory from before the members
// started.
func (f *gossipFixture) measureIdleCost(ctx context.Context, memoryBefore int64) error {
	members := float64(len(f.members))
	sentBefore := f.network.BytesSent()
	if err := sleep(ctx, gossipTrafficWindow); err != nil {
		return err
	}
	bytesPerSecond := float64(f.network.BytesSent()-sentBefore) / gossipTrafficWindow.Seconds()
	f.addMetric(f.prefix+"/trafficPerMember", "bytes/s", bytesPerSecond/members)

	memory := float64(readLiveMemory() - memoryBefore)
	f.addMetric(f.prefix+"/memoryPerMember", "bytes", memory/members)
	return nil
}

// measureDepartures measures how quickly the members detect a crash and a graceful leave. Each run removes two members.
func (f *gossipFixture) measureDepartures(ctx context.Context) error {
	var failureP50, failureP99, leaveP99 samples
	for run := range f.runs {
		f.logf("run %d of %d", run+1, f.runs)
		// Which members depart is arbitrary.
		crashing := f.memberNames()[run]
		times, err := f.timeDetection(ctx, crashing, func() { f.network.Kill(crashing) })
		if err != nil {
			return err
		}
		failureP50 = append(failureP50, times.quantile(0.5))
		failureP99 = append(failureP99, times.quantile(0.99))
		f.removeMember(crashing)

		leaving := f.memberNames()[run]
		// Leave blocks, so it runs in the background while the other members are polled.
		times, err = f.timeDetection(ctx, leaving, func() { go f.members[leaving].Leave(gossip.LeaveTimeout) })
		if err != nil {
			return err
		}
		leaveP99 = append(leaveP99, times.quantile(0.99))
		f.removeMember(leaving)
	}

	f.addMetric(f.prefix+"/failureDetectionP50", "s", failureP50...)
	f.addMetric(f.prefix+"/failureDetectionP99", "s", failureP99...)
	f.addMetric(f.prefix+"/leaveDetectionP99", "s", leaveP99...)
	return nil
}

// measurePartition isolates a third of the members until both sides have detected it. It then heals the partition, and
// measures the time until all members converge.
func (f *gossipFixture) measurePartition(ctx context.Context) error {
	all := f.memberNames()
	minority, majority := all[:len(all)/3], all[len(all)/3:]
	f.logf("partitioning %d of %d members", len(minority), len(all))
	f.network.Partition(minority...)
	for _, side := range [][]string{majority, minority} {
		elapsed, err := f.waitForConvergence(ctx, side)
		if err != nil {
			return err
		}
		f.logf("the side with %d members converged after another %s", len(side), elapsed.Round(time.Second))
	}

	f.network.Heal()
	elapsed, err := f.waitForConvergence(ctx, all)
	f.addMetric(f.prefix+"/convergenceAfterPartition", "s", elapsed.Seconds())
	return err
}

// startMembers starts n members at a rate of startsPerSecond. Each joins through the addresses of the first gossipPeers
// members, and runs until it is closed, even if ctx is canceled.
func (f *gossipFixture) startMembers(ctx context.Context, n int) error {
	memberIP := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)}) }
	var peers []string
	for i := range min(n, gossipPeers) {
		peers = append(peers, netip.AddrPortFrom(memberIP(i), gossipPort).String())
	}

	for i, name := range nodeNames(n) {
		member, err := gossip.New(gossip.Config{
			Name:        name,
			Label:       "bench",
			Role:        gossip.RoleAgent,
			BindAddress: memberIP(i).String(),
			Port:        gossipPort,
			Insecure:    true,
			Transport:   f.network.Transport,
			Peers:       func(context.Context) ([]string, error) { return peers, nil },
		})
		if err != nil {
			return err
		}
		f.members[name] = member
		f.running.Go(func() { _ = member.Run(context.WithoutCancel(ctx)) })
		if err := sleep(ctx, time.Second/startsPerSecond); err != nil {
			return err
		}
	}
	return nil
}

// close closes all members concurrently, and waits until they have stopped.
func (f *gossipFixture) close() {
	for _, member := range f.members {
		f.running.Go(member.Close) // f.running already tracks each member's Run, so Wait covers both
	}
	f.running.Wait()
}

func (f *gossipFixture) removeMember(name string) {
	f.members[name].Close()
	delete(f.members, name)
}

func (f *gossipFixture) memberNames() []string { return slices.Sorted(maps.Keys(f.members)) }

// waitForConvergence waits until each of the named members knows exactly len(names) members, and returns the elapsed
// time.
func (f *gossipFixture) waitForConvergence(ctx context.Context, names []string) (time.Duration, error) {
	start := time.Now()
	condition := fmt.Sprintf("%d members converge", len(names))
	lastLogged := start
	err := pollUntil(ctx, condition, gossipTimeout, 100*time.Millisecond, func() (bool, error) {
		if time.Since(lastLogged) >= progressInterval {
			f.logConvergence(names)
			lastLogged = time.Now()
		}
		for _, name := range names {
			if f.members[name].Stats().Members != len(names) {
				return false, nil
			}
		}
		return true, nil
	})
	return time.Since(start), err
}

// logConvergence logs how far the named members are from converging. Members that see a departure although all are
// running have timed out on probes, which indicates that the CPUs are overloaded.
func (f *gossipFixture) logConvergence(names []string) {
	var converged, withDepartures, unhealthy int
	smallestView := len(names)
	for _, name := range names {
		stats := f.members[name].Stats()
		smallestView = min(smallestView, stats.Members)
		if stats.Members == len(names) {
			converged++
		}
		if stats.Health > 0 {
			unhealthy++
		}
		if len(f.members[name].Departures()) > 0 {
			withDepartures++
		}
	}
	f.logf("%d of %d members have converged; the smallest view has %d members; %d see departures; %d have failed probes",
		converged, len(names), smallestView, withDepartures, unhealthy)
}

// timeDetection calls depart, which must make the named member crash or leave. It returns one sample per remaining
// member. A sample is the seconds until that member stops listing the departed member.
func (f *gossipFixture) timeDetection(ctx context.Context, name string, depart func()) (samples, error) {
	pending := sets.KeySet(f.members).Delete(name)
	var times samples
	start := time.Now()
	depart()
	err := pollUntil(ctx, "all members detect the departure of "+name, gossipTimeout, 10*time.Millisecond, func() (bool, error) {
		for observer := range pending {
			if _, ok := f.members[observer].Member(name); !ok {
				times = append(times, time.Since(start).Seconds())
				pending.Delete(observer)
			}
		}
		return len(pending) == 0, nil
	})
	return times, err
}

// readLiveMemory returns the bytes of heap and stack that this process uses after a garbage collection.
func readLiveMemory() int64 {
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapInuse + stats.StackInuse)
}
