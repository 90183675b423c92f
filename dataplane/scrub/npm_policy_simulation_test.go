package scrub

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

var invariantSeeds = flag.Int("invariant-seeds", 100, "number of seeds per writer in TestEnforceIsNoWorseThanReport")

// simPod is a pod in the policy simulation. ip is empty while it has no sandbox.
type simPod struct {
	uid       string
	ip        string
	namespace string
	app       string // value of the label "app"
	tier      string // value of the label "tier"; empty if the pod does not have it
	padded    bool   // the pod has too many labels to cache
}

// selectors returns the selector terms that match the pod, named as NPM names its sets.
func (p simPod) selectors() []string {
	terms := []string{"ns-" + p.namespace, "podlabel-app", "podlabel-app:" + p.app}
	if p.tier != "" {
		terms = append(terms, "podlabel-tier", "podlabel-tier:"+p.tier)
	}
	return terms
}

// spec formats the pod for parsePodSpec, with the given phase.
func (p simPod) spec(phase string) string {
	spec := fmt.Sprintf("%s %s %s namespace=%s label=app:%s", p.uid, phase, p.ip, p.namespace, p.app)
	if p.tier != "" {
		spec += " label=tier:" + p.tier
	}
	if p.padded {
		spec += " " + oversizedLabel
	}
	return spec
}

func (p simPod) matches(term string) bool { return slices.Contains(p.selectors(), term) }

// simTerms are the selector terms that policies use. The writer keeps a set of the matching pods' IPs for each.
var simTerms = []string{"ns-a", "ns-b", "podlabel-app:web", "podlabel-app:db", "podlabel-tier", "podlabel-tier:front"}

// simPolicy isolates the pods that match target, and allows ingress from those that match peer but not except.
type simPolicy struct {
	target string
	peer   string
	except string // empty for no exception
}

// writerState is the condition of the simulated writer, which is the network policy agent that fills the sets.
type writerState string

const (
	writerHealthy writerState = "healthy" // processes each pod update immediately
	writerLagging writerState = "lagging" // queues pod updates
	writerDead    writerState = "dead"    // rebuilds all sets when it recovers
)

// ipsetMember is an IP in the set of a selector term.
type ipsetMember struct{ term, ip string }

// policySim runs one writer against two copies of the kernel's sets, and lets the Scrubber work on only one of them.
type policySim struct {
	*fixture
	scrubbed   *fakeSets // the Scrubber's target, which shows the result of Enforce mode
	unscrubbed *fakeSets // changed only by the writer, which shows the result of Report mode

	rand     *rand.Rand
	policies []simPolicy
	pods     []simPod // live pods
	nextUID  int
	// released has the pods that exist and have no IP, by UID, as they were when they last had one.
	released map[string]simPod

	// outages is true if the agent can be down while a pod changes, the writer can miss any update, and the writer can
	// still be down when connections are checked. Otherwise the writer misses only updates that release an IP.
	outages bool

	writerState   writerState
	queue         []simPod               // updates that the writer has yet to process
	writerPods    map[string]simPod      // the writer's view, by UID
	writerMembers map[ipsetMember]string // the members in the writer's cache, and the UID of the pod that owns each
	ipHistory     map[string][]simPod    // by IP, the pod versions that have had it since the writer last rebuilt its sets
}

// connectionStats counts connections by the effect that scrubbing had on them.
type connectionStats struct {
	unchanged            int
	fixed                int // handled correctly only with scrubbing
	correctByCoincidence int // only without scrubbing, because a stale entry happened to make up for an error of the writer
}

// TestEnforceIsNoWorseThanReport checks on random workloads that a connection handled correctly without scrubbing is also
// handled correctly with it. See "Azure NPM's sets" in docs/reference/guarantees.md.
func TestEnforceIsNoWorseThanReport(t *testing.T) {
	for _, tc := range []struct {
		name    string
		outages bool // see policySim
	}{
		{name: "writer misses releases"},
		{name: "writer with outages", outages: true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var stats connectionStats
			for seed := range uint64(*invariantSeeds) {
				withSets(t, func(f *fixture) {
					sim := newPolicySim(f, seed, tc.outages)
					if err := sim.run(&stats); err != nil {
						f.Fatalf("seed %d: %v; policies %v", seed, err, sim.policies)
					}
				})
			}
			t.Logf("connections: %+v", stats)
			if stats.fixed == 0 {
				t.Error("scrubbing fixed no connection")
			}
		})
	}
}

// pick returns a random element of items.
func pick[T any](r *rand.Rand, items ...T) T { return items[r.IntN(len(items))] }

// newPolicySim returns a simulation with two random policies, no pods, and a healthy writer.
func newPolicySim(f *fixture, seed uint64, outages bool) *policySim {
	sim := &policySim{
		fixture:     f,
		rand:        rand.New(rand.NewPCG(seed, 0)),
		scrubbed:    f.sets,
		unscrubbed:  newFakeSets(),
		outages:     outages,
		writerState: writerDead, // makes recoverWriter create the sets
		ipHistory:   map[string][]simPod{},
		released:    map[string]simPod{},
	}
	for range 2 {
		policy := simPolicy{target: pick(sim.rand, simTerms...), peer: pick(sim.rand, simTerms...)}
		policy.except = pick(sim.rand, "", pick(sim.rand, simTerms...)) // NPM compiles NotIn to a negated match
		sim.policies = append(sim.policies, policy)
	}
	sim.recoverWriter()
	return sim
}

// oneIn returns true with a probability of 1/n.
func (sim *policySim) oneIn(n int) bool { return sim.rand.IntN(n) == 0 }

// run makes several rounds of random changes. After each round, it lets the Scrubber finish its work, and checks all
// connections. It adds the results to stats, and returns the first violation of the guarantees.
func (sim *policySim) run(stats *connectionStats) error {
	const (
		rounds        = 4
		stepsPerRound = 15
	)
	for range rounds {
		for range stepsPerRound {
			sim.step()
		}
		if err := sim.settleAndCheck(stats); err != nil {
			return err
		}
		if sim.oneIn(2) {
			continue
		}
		if err := sim.stopAndStartAgent(); err != nil {
			return err
		}
		if err := sim.settleAndCheck(stats); err != nil {
			return fmt.Errorf("after a stop and start: %w", err)
		}
	}
	return nil
}

func (sim *policySim) settleAndCheck(stats *connectionStats) error {
	if !sim.outages {
		sim.recoverWriter()
	}
	for _, release := range sim.Releases() {
		sim.wait(time.Until(release.NotBefore)) // a pod that vanished while the agent was down may have been force-deleted
	}
	sim.wait(3 * sim.gracePeriod)
	return sim.checkConnections(stats)
}

// step makes one random change and lets up to two grace periods pass. On average, out of 12 steps:
//   - One recovers the writer.
//   - Two make the writer lag or die, unless the writer is already dead.
//   - One restarts the agent.
//   - The rest change a pod.
func (sim *policySim) step() {
	action := sim.rand.IntN(12)
	switch {
	case action == 0:
		sim.recoverWriter()
	case action <= 2 && sim.writerState != writerDead:
		sim.writerState = pick(sim.rand, writerLagging, writerDead)
	case action == 3:
		sim.restartAgent()
	default:
		sim.changePod()
	}
	sim.wait(pick(sim.rand, 0, time.Second, 2*sim.gracePeriod))
}

// stopAndStartAgent stops the Scrubber gracefully, gives the unused IPs to new pods while the writer may catch up, and starts it
// again. It returns an error if the stop restored a member of a pod that is deleted or has another IP, or if a new pod is
// missing from a set because the writer still counts on the member of a pod that is neither.
func (sim *policySim) stopAndStartAgent() error {
	sim.shutDown()
	var missing []ipsetMember
	for i := range simIPs {
		for _, term := range simTerms {
			if !sim.scrubbed.has(npmSet(term), simIP(i)) {
				missing = append(missing, ipsetMember{term: term, ip: simIP(i)})
			}
		}
	}
	sim.RestoreUnheld(sim.Context())
	released := slices.Collect(maps.Values(sim.released))
	needed := map[ipsetMember]bool{}
	for _, m := range missing {
		if sim.scrubbed.has(npmSet(m.term), m.ip) && !slices.ContainsFunc(released, func(p simPod) bool { return p.ip == m.ip }) {
			return fmt.Errorf("the stop restored %v, although no pod without an IP has released it", m)
		}
		owner := sim.released[sim.writerMembers[m]]
		needed[m] = owner.ip == m.ip
		if history := sim.ipHistory[m.ip]; sim.outages && needed[m] {
			// The writer has missed no change of owner or labels, and the agent knows the owner's sets.
			needed[m] = history[len(history)-1] == owner && owner.matches(m.term) && !owner.padded
		}
	}

	for i := range simIPs {
		if sim.oneIn(4) {
			sim.recoverWriter()
		}
		ip := simIP(i)
		if sim.indexOfPodWithIP(ip) >= 0 || sim.oneIn(4) {
			continue
		}
		sim.changePodWithIP(ip)
		pod := sim.pods[sim.indexOfPodWithIP(ip)]
		for _, term := range pod.selectors() {
			if needed[ipsetMember{term: term, ip: ip}] && sim.unscrubbed.matchesTerm(pod, term) && !sim.scrubbed.matchesTerm(pod, term) {
				return fmt.Errorf("%v is missing from %s while the agent is stopped", pod, term)
			}
		}
	}
	sim.startAndSync()
	return nil
}

// restartAgent stops or kills the Scrubber, starts it, and delivers the initial pod list in either order. With outages, a pod
// changes while the Scrubber is down.
func (sim *policySim) restartAgent() {
	pick(sim.rand, sim.stop, sim.shutDown)()
	if sim.outages {
		sim.changePod()
	}
	if sim.oneIn(2) {
		sim.startAndSyncReversed()
	} else {
		sim.startAndSync()
	}
}

const simIPs = 4

func simIP(i int) string { return fmt.Sprint("10.0.0.", 1+i) }

func (sim *policySim) changePod() { sim.changePodWithIP(simIP(sim.rand.IntN(simIPs))) }

// changePodWithIP makes a random change to an IP. A free IP goes to a new or waiting pod. If a pod holds the IP, that
// pod changes its labels or releases the IP. It then notifies the Scrubber and the writer.
func (sim *policySim) changePodWithIP(ip string) {
	randomPod := simPod{
		uid:       fmt.Sprint("P", sim.nextUID),
		ip:        ip,
		namespace: pick(sim.rand, "a", "b"),
		app:       pick(sim.rand, "web", "db"),
		tier:      pick(sim.rand, "", "front", "back"),
		padded:    sim.outages && sim.oneIn(5), // the members that such a pod leaves are kept, as if by an outage
	}
	sim.nextUID++

	i := sim.indexOfPodWithIP(ip)
	phase := "run"
	switch {
	case i < 0:
		i = sim.assignFreeIP(randomPod)
		delete(sim.released, sim.pods[i].uid)
	case sim.oneIn(2): // the pod is relabeled
		sim.pods[i].app = randomPod.app
		sim.pods[i].tier = randomPod.tier
		sim.pods[i].padded = randomPod.padded
	case sim.oneIn(3): // the pod loses its sandbox; its status keeps the IP, so the writer sees no change
		sim.updatePods(sim.pods[i].spec("run sandboxlost"))
		sim.released[sim.pods[i].uid] = sim.pods[i]
		sim.pods[i].ip = ""
		return
	default: // the pod releases the IP, and either waits for another or fails
		sim.released[sim.pods[i].uid] = sim.pods[i]
		sim.pods[i].ip = ""
		phase = pick(sim.rand, "run", "failed")
	}

	pod := sim.pods[i]
	sim.updatePods(pod.spec(phase))
	if phase == "failed" {
		sim.pods = slices.Delete(sim.pods, i, i+1)
		sim.deletePods(pod.uid)
		delete(sim.released, pod.uid)
	}
	sim.ipHistory[pod.ip] = append(sim.ipHistory[pod.ip], pod)
	sim.notifyWriter(pod)
}

// indexOfPodWithIP returns the index in sim.pods of the first pod with the given IP, or -1. An empty ip finds a pod that is
// waiting for one.
func (sim *policySim) indexOfPodWithIP(ip string) int {
	return slices.IndexFunc(sim.pods, func(p simPod) bool { return p.ip == ip })
}

// assignFreeIP either gives the IP of newPod to a pod that is waiting for one, or adds newPod. A new pod sometimes takes the
// namespace and labels of the IP's previous pod, as a replica would. It returns the index of the pod that got the IP.
func (sim *policySim) assignFreeIP(newPod simPod) int {
	waiting := sim.indexOfPodWithIP("")
	if waiting >= 0 && sim.oneIn(2) {
		sim.pods[waiting].ip = newPod.ip
		return waiting
	}

	history := sim.ipHistory[newPod.ip]
	if len(history) > 0 && sim.oneIn(2) {
		previous := history[len(history)-1]
		newPod.namespace = previous.namespace
		newPod.app = previous.app
		newPod.tier = previous.tier
	}
	sim.pods = append(sim.pods, newPod)
	return len(sim.pods) - 1
}

// notifyWriter queues a pod update for the writer, which processes it immediately if it is healthy. The writer misses
// some updates altogether.
func (sim *policySim) notifyWriter(pod simPod) {
	if sim.oneIn(2) {
		sim.wait(0) // the agent reacts before the writer
	}

	// Without outages, the writer can miss only an update in which a pod releases its IP.
	canMiss := sim.outages || pod.ip == ""
	missed := canMiss && sim.oneIn(3)
	if !missed {
		sim.queue = append(sim.queue, pod)
	}
	if sim.writerState == writerHealthy {
		sim.recoverWriter() // processes the queue
	}
}

// recoverWriter makes the writer healthy and processes the writer's queue. If the writer was dead, recoverWriter
// rebuilds the sets first.
func (sim *policySim) recoverWriter() {
	if sim.writerState == writerDead {
		sim.resetWriter()
	}
	for _, pod := range sim.queue {
		sim.syncPod(pod)
	}
	sim.queue = nil
	sim.writerState = writerHealthy
}

// resetWriter replaces all sets with empty ones, clears the writer's cache, and queues every live pod.
func (sim *policySim) resetWriter() {
	sim.wait(0) // a real writer swaps its sets atomically, so let the Scrubber finish its current work first
	sim.scrubbed.destroyAll()
	sim.unscrubbed.destroyAll()
	for _, term := range simTerms {
		sim.scrubbed.createSet(npmSet(term))
		sim.unscrubbed.createSet(npmSet(term))
	}

	sim.writerPods = map[string]simPod{}
	sim.writerMembers = map[ipsetMember]string{}
	sim.queue = slices.Clone(sim.pods)
	clear(sim.ipHistory)
	for _, pod := range sim.pods {
		sim.ipHistory[pod.ip] = []simPod{pod}
	}
}

// syncPod applies a pod update to the sets as Azure NPM does. NPM's cache records one owning pod for each member. If a
// pod needs a member that is already cached, NPM changes the owner but does not update the kernel. NPM deletes a member
// only when the owner leaves the set.
func (sim *policySim) syncPod(pod simPod) {
	old := sim.writerPods[pod.uid]
	sim.writerPods[pod.uid] = pod
	for _, term := range old.selectors() {
		member := ipsetMember{term: term, ip: old.ip}
		leftSet := old.ip != pod.ip || !pod.matches(term)
		if leftSet && sim.writerMembers[member] == pod.uid {
			delete(sim.writerMembers, member)
			sim.deleteMember(member)
		}
	}

	if pod.ip == "" {
		return
	}
	for _, term := range pod.selectors() {
		member := ipsetMember{term: term, ip: pod.ip}
		if _, cached := sim.writerMembers[member]; !cached {
			sim.addMember(member)
		}
		sim.writerMembers[member] = pod.uid
	}
}

// addMember adds a member to both copies of the sets.
func (sim *policySim) addMember(member ipsetMember) {
	sim.scrubbed.addMember(npmSet(member.term), member.ip)
	sim.unscrubbed.addMember(npmSet(member.term), member.ip)
}

// deleteMember deletes a member from both copies of the sets.
func (sim *policySim) deleteMember(member ipsetMember) {
	sim.scrubbed.deleteMember(npmSet(member.term), member.ip)
	sim.unscrubbed.deleteMember(npmSet(member.term), member.ip)
}

// termMatcher reports whether a pod counts as matching a selector term.
type termMatcher func(pod simPod, term string) bool

// matchesTerm is a termMatcher that looks up the pod's IP in the term's set, as the kernel does.
func (f *fakeSets) matchesTerm(pod simPod, term string) bool { return f.has(npmSet(term), pod.ip) }

// allows reports whether the policies allow a connection from src to dst: either no policy targets dst, or one that does admits
// src. No pod matches an empty exception.
func (sim *policySim) allows(src, dst simPod, matches termMatcher) bool {
	isolated := false
	for _, p := range sim.policies {
		if !matches(dst, p.target) {
			continue
		}
		if matches(src, p.peer) && !matches(src, p.except) {
			return true
		}
		isolated = true
	}
	return !isolated
}

// isMisprogrammed reports whether the pod is missing from a set, or wrongly in a set, both with and without scrubbing.
// That is the writer's error, but a stale entry can hide it. For example, the writer has not added the pod to the set
// that isolates it, but the IP is still in a set that isolated its previous pod. Scrubbing then exposes the error.
func (sim *policySim) isMisprogrammed(pod simPod) bool {
	return slices.ContainsFunc(simTerms, func(term string) bool {
		want := pod.matches(term)
		return sim.unscrubbed.matchesTerm(pod, term) != want && sim.scrubbed.matchesTerm(pod, term) != want
	})
}

// checkConnections evaluates every pair of pods with and without scrubbing, and counts the results in stats. It returns an
// error if scrubbing breaks a connection in a way that the guarantees do not allow.
func (sim *policySim) checkConnections(stats *connectionStats) error {
	pods := slices.DeleteFunc(slices.Clone(sim.pods), func(p simPod) bool { return p.ip == "" })
	for _, src := range pods {
		if err := sim.checkMemberships(src); err != nil {
			return err
		}
		for _, dst := range pods {
			if src == dst {
				continue
			}
			if err := sim.checkConnection(src, dst, stats); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkMemberships returns an error if the pod's membership in a set is correct without scrubbing, but wrong with it.
func (sim *policySim) checkMemberships(pod simPod) error {
	for _, term := range simTerms {
		want := pod.matches(term)
		if sim.unscrubbed.matchesTerm(pod, term) == want && sim.scrubbed.matchesTerm(pod, term) != want {
			return fmt.Errorf("membership of %v in %s is wrong only in Enforce", pod, term)
		}
	}
	return nil
}

// checkConnection evaluates one connection with and without scrubbing, and counts the result in stats. It returns an error if
// the connection is handled correctly only without scrubbing, and the exception in the guarantees does not apply.
func (sim *policySim) checkConnection(src, dst simPod, stats *connectionStats) error {
	wantAllowed := sim.allows(src, dst, simPod.matches)
	correctUnscrubbed := sim.allows(src, dst, sim.unscrubbed.matchesTerm) == wantAllowed
	correctScrubbed := sim.allows(src, dst, sim.scrubbed.matchesTerm) == wantAllowed
	if correctUnscrubbed == correctScrubbed {
		stats.unchanged++
		return nil
	}
	if correctScrubbed {
		stats.fixed++
		return nil
	}

	// Scrubbing made the result wrong. That is allowed only if the writer made an error during an outage, which a stale entry hid.
	if sim.outages && (sim.isMisprogrammed(src) || sim.isMisprogrammed(dst)) {
		stats.correctByCoincidence++
		return nil
	}
	return fmt.Errorf("%v -> %v: allowed = %v in Enforce, want %v", src, dst, !wantAllowed, wantAllowed)
}
