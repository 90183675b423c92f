package scrub

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

var invariantSeeds = flag.Int("invariant-seeds", 100, "number of seeds per writer in TestEnforceIsNoWorseThanReport")

// simPod is a pod in the policy simulation. ip is empty while it has no sandbox.
type simPod struct{ uid, ip, namespace, app, tier string }

// selectors returns the selector terms that match the pod, named as NPM names its sets.
func (p simPod) selectors() []string {
	terms := []string{"ns-" + p.namespace, "podlabel-app", "podlabel-app:" + p.app}
	if p.tier != "" {
		terms = append(terms, "podlabel-tier", "podlabel-tier:"+p.tier)
	}
	return terms
}

func (p simPod) matches(term string) bool { return slices.Contains(p.selectors(), term) }

var simTerms = []string{"ns-a", "ns-b", "podlabel-app:web", "podlabel-app:db", "podlabel-tier", "podlabel-tier:front"}

// simPolicy isolates the pods that match target, and allows ingress from those that match peer but not except.
type simPolicy struct{ target, peer, except string }

// policySim runs one writer against two copies of the kernel. The Scrubber enforces one, and the other is the control.
type policySim struct {
	*fixture
	rand     *rand.Rand
	caching  bool // NPM if true, otherwise kube-router
	control  *fakeSets
	policies []simPolicy
	pods     []simPod // live pods
	nextUID  int

	writerState string               // "healthy", "lagging" or "dead"
	queue       []simPod             // updates that the writer has yet to process
	known       map[string]simPod    // the writer's view, by UID
	owners      map[[2]string]string // the caching writer's members and their pod UIDs
	holders     map[string][]simPod  // by IP, since the resyncing writer's last sync
}

// TestEnforceIsNoWorseThanReport checks on random workloads that a connection handled correctly without scrubbing is also
// handled correctly with it. See "Guarantees" in docs/concepts/kernel-tables.md.
func TestEnforceIsNoWorseThanReport(t *testing.T) {
	for _, tc := range []struct {
		name    string
		writer  Writer
		outages bool // if false, the writer misses only releases; if true, the writer and the agent can miss any update
	}{
		{"caching writer misses releases", npmWriter, false},
		{"caching writer with outages", npmWriter, true},
		{"resyncing writer with outages", resyncingWriter, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			stats := map[string]int{}
			for seed := range uint64(*invariantSeeds) {
				withSets(t, tc.writer, func(f *fixture) {
					sim := newPolicySim(f, seed)
					for range 4 {
						for range 15 {
							sim.step(tc.outages)
						}
						if !tc.outages {
							sim.recoverWriter()
						}
						f.wait(3 * f.gracePeriod)
						if err := sim.checkConnections(tc.outages, stats); err != nil {
							f.Fatalf("seed %d: %v; policies %v", seed, err, sim.policies)
						}
					}
				})
			}
			t.Logf("connections: %v", stats)
			if stats["fixed"] == 0 {
				t.Error("scrubbing fixed no connection")
			}
		})
	}
}

// pick returns a random element of items.
func pick[T any](r *rand.Rand, items ...T) T { return items[r.IntN(len(items))] }

func newPolicySim(f *fixture, seed uint64) *policySim {
	sim := &policySim{
		fixture: f, rand: rand.New(rand.NewPCG(seed, 0)), caching: f.targets[0].Writer.Behavior == Caching,
		control: newFakeSets(), writerState: "dead", holders: map[string][]simPod{},
	}
	for range 2 {
		policy := simPolicy{target: pick(sim.rand, simTerms...), peer: pick(sim.rand, simTerms...)}
		if sim.caching { // NPM compiles NotIn to a negated match, whereas kube-router's sets only allow
			policy.except = pick(sim.rand, "", pick(sim.rand, simTerms...))
		}
		sim.policies = append(sim.policies, policy)
	}
	sim.recoverWriter()
	return sim
}

// step makes one random change and lets up to two grace periods pass.
func (sim *policySim) step(outages bool) {
	action := sim.rand.IntN(12)
	switch {
	case action == 0:
		sim.recoverWriter()
	case action <= 2 && sim.writerState != "dead":
		sim.writerState = pick(sim.rand, "lagging", "dead")
	case action == 3: // restart the agent
		sim.shutDown()
		if outages {
			sim.changePod(outages)
		}
		sim.startAndSync(sim.rand.IntN(2) == 0)
	default:
		sim.changePod(outages)
	}
	sim.wait(pick(sim.rand, 0, time.Second, 2*sim.gracePeriod))
}

// changePod picks a random IP. If the IP is free, it assigns it to a new or waiting pod. Otherwise the pod that holds it is
// relabeled or releases it.
func (sim *policySim) changePod(outages bool) {
	ip := fmt.Sprint("10.0.0.", 1+sim.rand.IntN(4))
	fresh := simPod{
		uid: fmt.Sprint("P", sim.nextUID), ip: ip,
		namespace: pick(sim.rand, "a", "b"), app: pick(sim.rand, "web", "db"), tier: pick(sim.rand, "", "front", "back"),
	}
	sim.nextUID++
	i := slices.IndexFunc(sim.pods, func(p simPod) bool { return p.ip == ip })
	phase := "run"
	ipIsFree := i < 0
	waiting := slices.IndexFunc(sim.pods, func(p simPod) bool { return p.ip == "" })
	switch {
	case ipIsFree && waiting >= 0 && sim.rand.IntN(2) == 0: // a waiting pod gets the IP
		i = waiting
		sim.pods[i].ip = ip
	case ipIsFree: // a new pod gets the IP, sometimes with the namespace and labels of its predecessor
		if previous := sim.holders[ip]; len(previous) > 0 && sim.rand.IntN(2) == 0 {
			last := previous[len(previous)-1]
			fresh.namespace, fresh.app, fresh.tier = last.namespace, last.app, last.tier
		}
		i = len(sim.pods)
		sim.pods = append(sim.pods, fresh)
	case sim.rand.IntN(2) == 0: // the pod is relabeled
		sim.pods[i].app, sim.pods[i].tier = fresh.app, fresh.tier
	default: // the pod releases the IP
		sim.pods[i].ip = ""
		phase = pick(sim.rand, "run", "failed")
	}
	pod := sim.pods[i]
	spec := fmt.Sprintf("%s %s %s namespace=%s label=app:%s", pod.uid, phase, pod.ip, pod.namespace, pod.app)
	if pod.tier != "" {
		spec += " label=tier:" + pod.tier
	}
	sim.updatePods(spec)
	if phase == "failed" {
		sim.pods = slices.Delete(sim.pods, i, i+1)
		sim.deletePods(pod.uid)
	}
	sim.holders[pod.ip] = append(sim.holders[pod.ip], pod)
	if sim.rand.IntN(2) == 0 {
		sim.wait(0) // the agent reacts before the writer
	}
	canMiss := sim.caching && (outages || pod.ip == "")
	missed := canMiss && sim.rand.IntN(3) == 0
	if !missed {
		sim.queue = append(sim.queue, pod)
	}
	if sim.writerState == "healthy" {
		sim.recoverWriter()
	}
}

// recoverWriter restarts the writer if it is dead, and makes it process its queue.
func (sim *policySim) recoverWriter() {
	if sim.writerState == "dead" || !sim.caching {
		sim.wait(0) // a swap is atomic
		sim.sets.destroyAll()
		sim.control.destroyAll()
		for _, term := range simTerms {
			sim.writeMember(term, "10.0.0.1", false)
		}
		sim.known = map[string]simPod{}
		sim.owners = map[[2]string]string{}
		sim.queue = slices.Clone(sim.pods)
		clear(sim.holders)
		for _, pod := range sim.pods {
			sim.holders[pod.ip] = []simPod{pod}
		}
	}
	for _, pod := range sim.queue {
		sim.syncPod(pod)
	}
	sim.writerState, sim.queue = "healthy", nil
}

// syncPod applies a pod update as NPM does: adding a cached member only changes its owner, and only the owner deletes it.
func (sim *policySim) syncPod(pod simPod) {
	old := sim.known[pod.uid]
	sim.known[pod.uid] = pod
	for _, term := range old.selectors() {
		key := [2]string{term, old.ip}
		leftSet := old.ip != pod.ip || !pod.matches(term)
		if sim.owners[key] == pod.uid && leftSet {
			delete(sim.owners, key)
			sim.writeMember(term, old.ip, false)
		}
	}
	if pod.ip == "" {
		return
	}
	for _, term := range pod.selectors() {
		key := [2]string{term, pod.ip}
		if sim.owners[key] == "" {
			sim.writeMember(term, pod.ip, true)
		}
		sim.owners[key] = pod.uid
	}
}

// writeMember applies a write of the simulated writer to both copies of the kernel.
func (sim *policySim) writeMember(term, ip string, present bool) {
	sim.sets.setMember(npmSet(term), ip, present)
	sim.control.setMember(npmSet(term), ip, present)
}

// allows evaluates the policies for a connection against kernel, or against the pods' labels if kernel is nil.
func (sim *policySim) allows(kernel *fakeSets, src, dst simPod) bool {
	inSet := func(pod simPod, term string) bool {
		if kernel == nil {
			return pod.matches(term)
		}
		return kernel.has(npmSet(term), pod.ip)
	}
	isolated := false
	for _, p := range sim.policies {
		if inSet(dst, p.target) && inSet(src, p.peer) && !inSet(src, p.except) {
			return true
		}
		if kernel == nil || sim.caching {
			isolated = isolated || inSet(dst, p.target)
		} else { // kube-router isolates by IP, as of its last sync
			isolated = isolated || sim.control.has(npmSet(p.target), dst.ip)
		}
	}
	return !isolated
}

// isMisprogrammed reports whether one of the pod's set memberships is wrong both with and without scrubbing. A stale entry
// may then produce the right verdict by coincidence.
func (sim *policySim) isMisprogrammed(pod simPod) bool {
	return slices.ContainsFunc(simTerms, func(term string) bool {
		want := pod.matches(term)
		return sim.control.has(npmSet(term), pod.ip) != want && sim.sets.has(npmSet(term), pod.ip) != want
	})
}

// hasDifferentPredecessor reports whether a pod with other labels has held the pod's IP since the writer's last sync.
func (sim *policySim) hasDifferentPredecessor(pod simPod) bool {
	return slices.ContainsFunc(sim.holders[pod.ip], func(p simPod) bool { return !slices.Equal(p.selectors(), pod.selectors()) })
}

// checkConnections evaluates every pair of pods with and without scrubbing, and counts the results in stats. It returns an
// error if scrubbing breaks a connection in a way that the guarantees do not allow.
func (sim *policySim) checkConnections(outages bool, stats map[string]int) error {
	pods := slices.DeleteFunc(slices.Clone(sim.pods), func(p simPod) bool { return p.ip == "" })
	for _, src := range pods {
		for _, term := range simTerms {
			want := src.matches(term)
			if sim.caching && sim.control.has(npmSet(term), src.ip) == want && sim.sets.has(npmSet(term), src.ip) != want {
				return fmt.Errorf("membership of %v in %s is wrong only in Enforce", src, term)
			}
		}
		for _, dst := range pods {
			want := sim.allows(nil, src, dst)
			reportOK := sim.allows(sim.control, src, dst) == want
			enforceOK := sim.allows(sim.sets, src, dst) == want
			switch {
			case src == dst:
			case reportOK == enforceOK:
				stats["unchanged"]++
			case enforceOK:
				stats["fixed"]++
			case sim.caching && outages && (sim.isMisprogrammed(src) || sim.isMisprogrammed(dst)):
				stats["correct in Report by coincidence"]++
			case !sim.caching && want && (sim.hasDifferentPredecessor(src) || sim.hasDifferentPredecessor(dst)):
				stats["failed closed"]++
			default:
				return fmt.Errorf("%v -> %v: allowed = %v in Enforce, want %v", src, dst, !want, want)
			}
		}
	}
	return nil
}
