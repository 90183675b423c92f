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
		outages bool // the writer and the agent can miss any update, not only the writer a release
	}{
		{"caching writer misses releases", npmWriter, false},
		{"caching writer with outages", npmWriter, true},
		{"resyncing writer with outages", resyncingWriter, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			stats := map[string]int{}
			for seed := range uint64(*invariantSeeds) {
				withSets(t, tc.writer, func(s *fixture) {
					sim := newPolicySim(s, seed)
					for range 4 {
						for range 15 {
							sim.step(tc.outages)
						}
						if !tc.outages {
							sim.recoverWriter()
						}
						s.wait(3 * s.grace)
						if err := sim.checkConnections(tc.outages, stats); err != nil {
							s.Fatalf("seed %d: %v; policies %v", seed, err, sim.policies)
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

func pick[T any](r *rand.Rand, items ...T) T { return items[r.IntN(len(items))] }

func newPolicySim(s *fixture, seed uint64) *policySim {
	sim := &policySim{
		fixture: s, rand: rand.New(rand.NewPCG(seed, 0)), caching: s.targets[0].Writer.Behavior == Caching,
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
func (s *policySim) step(outages bool) {
	action := s.rand.IntN(12)
	switch {
	case action == 0:
		s.recoverWriter()
	case action <= 2 && s.writerState != "dead":
		s.writerState = pick(s.rand, "lagging", "dead")
	case action == 3:
		s.shutDown()
		if outages {
			s.changePod(outages)
		}
		s.startAndSync(s.rand.IntN(2) == 0)
	default:
		s.changePod(outages)
	}
	s.wait(pick(s.rand, 0, time.Second, 2*s.grace))
}

// changePod assigns a random IP if it is free. Otherwise it relabels its pod or releases it.
func (s *policySim) changePod(outages bool) {
	ip := fmt.Sprint("10.0.0.", 1+s.rand.IntN(4))
	fresh := simPod{
		uid: fmt.Sprint("P", s.nextUID), ip: ip,
		namespace: pick(s.rand, "a", "b"), app: pick(s.rand, "web", "db"), tier: pick(s.rand, "", "front", "back"),
	}
	s.nextUID++
	i := slices.IndexFunc(s.pods, func(p simPod) bool { return p.ip == ip })
	phase := "run"
	switch waiting := slices.IndexFunc(s.pods, func(p simPod) bool { return p.ip == "" }); {
	case i < 0 && waiting >= 0 && s.rand.IntN(2) == 0:
		i, s.pods[waiting].ip = waiting, ip
	case i < 0:
		if previous := s.holders[ip]; len(previous) > 0 && s.rand.IntN(2) == 0 {
			last := previous[len(previous)-1]
			fresh.namespace, fresh.app, fresh.tier = last.namespace, last.app, last.tier
		}
		i, s.pods = len(s.pods), append(s.pods, fresh)
	case s.rand.IntN(2) == 0:
		s.pods[i].app, s.pods[i].tier = fresh.app, fresh.tier
	default:
		s.pods[i].ip, phase = "", pick(s.rand, "run", "failed")
	}
	pod := s.pods[i]
	spec := fmt.Sprintf("%s %s %s namespace=%s label=app:%s", pod.uid, phase, pod.ip, pod.namespace, pod.app)
	if pod.tier != "" {
		spec += " label=tier:" + pod.tier
	}
	s.updatePods(spec)
	if phase == "failed" {
		s.pods = slices.Delete(s.pods, i, i+1)
		s.deletePods(pod.uid)
	}
	s.holders[pod.ip] = append(s.holders[pod.ip], pod)
	if s.rand.IntN(2) == 0 {
		s.wait(0) // the agent reacts before the writer
	}
	if missed := s.caching && (outages || pod.ip == "") && s.rand.IntN(3) == 0; !missed {
		s.queue = append(s.queue, pod)
	}
	if s.writerState == "healthy" {
		s.recoverWriter()
	}
}

// recoverWriter restarts the writer if it is dead, and makes it process its queue.
func (s *policySim) recoverWriter() {
	if s.writerState == "dead" || !s.caching {
		s.wait(0) // a swap is atomic
		s.sets.destroyAll()
		s.control.destroyAll()
		for _, term := range simTerms {
			s.writeMember(term, "10.0.0.1", false)
		}
		s.known, s.owners, s.queue = map[string]simPod{}, map[[2]string]string{}, slices.Clone(s.pods)
		clear(s.holders)
		for _, pod := range s.pods {
			s.holders[pod.ip] = []simPod{pod}
		}
	}
	for _, pod := range s.queue {
		s.syncPod(pod)
	}
	s.writerState, s.queue = "healthy", nil
}

// syncPod applies a pod update as NPM does: adding a cached member only changes its owner, and only the owner deletes it.
func (s *policySim) syncPod(pod simPod) {
	old := s.known[pod.uid]
	s.known[pod.uid] = pod
	for _, term := range old.selectors() {
		if key := [2]string{term, old.ip}; s.owners[key] == pod.uid && (old.ip != pod.ip || !pod.matches(term)) {
			delete(s.owners, key)
			s.writeMember(term, old.ip, false)
		}
	}
	if pod.ip == "" {
		return
	}
	for _, term := range pod.selectors() {
		key := [2]string{term, pod.ip}
		if s.owners[key] == "" {
			s.writeMember(term, pod.ip, true)
		}
		s.owners[key] = pod.uid
	}
}

func (s *policySim) writeMember(term, ip string, present bool) {
	s.sets.setMember(npmSet(term), ip, present)
	s.control.setMember(npmSet(term), ip, present)
}

// allows evaluates the policies for a connection against kernel, or against the pods' labels if kernel is nil.
func (s *policySim) allows(kernel *fakeSets, src, dst simPod) bool {
	in := func(pod simPod, term string) bool {
		if kernel == nil {
			return pod.matches(term)
		}
		return kernel.has(npmSet(term), pod.ip)
	}
	isolated := false
	for _, p := range s.policies {
		if in(dst, p.target) && in(src, p.peer) && !in(src, p.except) {
			return true
		}
		if kernel == nil || s.caching {
			isolated = isolated || in(dst, p.target)
		} else { // kube-router isolates by IP, as of its last sync
			isolated = isolated || s.control.has(npmSet(p.target), dst.ip)
		}
	}
	return !isolated
}

// isMisprogrammed reports whether the writer got a membership of the pod wrong in a way that scrubbing does not fix. A
// stale entry may then have produced the right verdict by coincidence.
func (s *policySim) isMisprogrammed(pod simPod) bool {
	return slices.ContainsFunc(simTerms, func(term string) bool {
		want := pod.matches(term)
		return s.control.has(npmSet(term), pod.ip) != want && s.sets.has(npmSet(term), pod.ip) != want
	})
}

// hasUnlikePredecessor reports whether the IP had a holder with other labels since the writer's last sync.
func (s *policySim) hasUnlikePredecessor(pod simPod) bool {
	return slices.ContainsFunc(s.holders[pod.ip], func(p simPod) bool { return !slices.Equal(p.selectors(), pod.selectors()) })
}

func (s *policySim) checkConnections(outages bool, stats map[string]int) error {
	pods := slices.DeleteFunc(slices.Clone(s.pods), func(p simPod) bool { return p.ip == "" })
	for _, src := range pods {
		for _, term := range simTerms {
			want := src.matches(term)
			if s.caching && s.control.has(npmSet(term), src.ip) == want && s.sets.has(npmSet(term), src.ip) != want {
				return fmt.Errorf("membership of %v in %s is wrong only in Enforce", src, term)
			}
		}
		for _, dst := range pods {
			want := s.allows(nil, src, dst)
			reportOK, enforceOK := s.allows(s.control, src, dst) == want, s.allows(s.sets, src, dst) == want
			switch {
			case src == dst:
			case reportOK == enforceOK:
				stats["unchanged"]++
			case enforceOK:
				stats["fixed"]++
			case s.caching && outages && (s.isMisprogrammed(src) || s.isMisprogrammed(dst)):
				stats["correct in Report by coincidence"]++
			case !s.caching && want && (s.hasUnlikePredecessor(src) || s.hasUnlikePredecessor(dst)):
				stats["failed closed"]++
			default:
				return fmt.Errorf("%v -> %v: allowed = %v in Enforce, want %v", src, dst, !want, want)
			}
		}
	}
	return nil
}
