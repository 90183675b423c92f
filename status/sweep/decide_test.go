package sweep

import (
	"crypto/sha256"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
)

// TestClassify verifies the class and reason for each rule, and which rule wins when two apply.
func TestClassify(t *testing.T) {
	var (
		trusted   = status.Target{Trusted: true, GracePeriod: time.Minute}
		untrusted = status.Target{}
		plain     = status.Item{Node: "n1"}
		truncated = status.Item{Node: "n1", Truncated: true}
		protected = status.Item{Node: "n1", Protection: verdict.Keep.Because(verdict.KeptByAnnotation, "annotated")}
		errWatch  = errors.New("watch failed")
	)
	tests := map[string]struct {
		target      status.Target
		item        status.Item
		observation liveness.Observation // the zero value means that no Node or agent has the name
		wantClass   v1alpha1.Class
		wantReason  verdict.Reason
	}{
		"deleted Node": {
			target:     trusted,
			item:       plain,
			wantClass:  v1alpha1.Stale,
			wantReason: verdict.NodeNotFound,
		},
		"existing Node": {
			target:      trusted,
			item:        plain,
			observation: liveness.Observation{Node: "n1"},
			wantClass:   v1alpha1.Live,
			wantReason:  verdict.NodeExists,
		},
		"alias": {
			target:      trusted,
			item:        plain,
			observation: liveness.Observation{Node: "n1.example"},
			wantClass:   v1alpha1.Live,
			wantReason:  verdict.NodeExists,
		},
		// A member is a running agent. Here, its Node was deleted just now.
		"member": {
			target:      trusted,
			item:        plain,
			observation: liveness.Observation{Member: true, DeletionTime: startTime},
			wantClass:   v1alpha1.Blocked,
			wantReason:  verdict.AgentRunning,
		},
		// A zero DeletionTime means that the Node has been absent for longer than the grace period.
		"member without Node": {
			target:      trusted,
			item:        plain,
			observation: liveness.Observation{Member: true},
			wantClass:   v1alpha1.Blocked,
			wantReason:  verdict.AgentWithoutNode,
		},
		"failed watch": {
			target:      trusted,
			item:        plain,
			observation: liveness.Observation{Err: errWatch},
			wantClass:   v1alpha1.Unverified,
			wantReason:  verdict.Unconfirmed,
		},
		"ambiguous IP": {
			target:      trusted,
			item:        plain,
			observation: liveness.Observation{AmbiguousIP: true},
			wantClass:   v1alpha1.Unverified,
			wantReason:  verdict.UnknownName,
		},
		"untrusted": {
			target:     untrusted,
			item:       plain,
			wantClass:  v1alpha1.Unverified,
			wantReason: verdict.UnknownName,
		},
		"untrusted but known": {
			target:      untrusted,
			item:        plain,
			observation: liveness.Observation{WasNode: true, DeletionTime: startTime},
			wantClass:   v1alpha1.Stale,
			wantReason:  verdict.NodeNotFound,
		},
		"truncated": {
			target:     trusted,
			item:       truncated,
			wantClass:  v1alpha1.Unverified,
			wantReason: verdict.UnknownName,
		},
		"truncated but known": {
			target:      trusted,
			item:        truncated,
			observation: liveness.Observation{DeletionTime: startTime},
			wantClass:   v1alpha1.Stale,
			wantReason:  verdict.NodeNotFound,
		},
		"prefix": {
			target:      trusted,
			item:        plain,
			observation: liveness.Observation{PrefixOf: "n10"},
			wantClass:   v1alpha1.Unverified,
			wantReason:  verdict.UnknownName,
		},
		"prefix but known": {
			target:      untrusted,
			item:        plain,
			observation: liveness.Observation{PrefixOf: "n10", WasNode: true, DeletionTime: startTime},
			wantClass:   v1alpha1.Stale,
			wantReason:  verdict.NodeNotFound,
		},
		"truncated prefix": {
			target:      trusted,
			item:        truncated,
			observation: liveness.Observation{PrefixOf: "n10", WasNode: true, DeletionTime: startTime},
			wantClass:   v1alpha1.Unverified,
			wantReason:  verdict.UnknownName,
		},
		"report-only": {
			target:     status.Target{Trusted: true, ReportOnly: true},
			item:       plain,
			wantClass:  v1alpha1.Blocked,
			wantReason: verdict.ReportOnly,
		},
		"Lease of no node": {
			target:     trusted,
			item:       status.Item{Node: "n1", Protection: verdict.Keep.Because(verdict.NotNodeLease, "another holder")},
			wantClass:  v1alpha1.Live,
			wantReason: verdict.NotNodeLease,
		},
		"trust precedes protection": {
			target:     untrusted,
			item:       status.Item{Node: "n1", Protection: verdict.Keep.Because(verdict.HasFinalizers, "held")},
			wantClass:  v1alpha1.Unverified,
			wantReason: verdict.UnknownName,
		},
		"a reviewed name stays unverified": {
			target:     untrusted,
			item:       protected,
			wantClass:  v1alpha1.Unverified,
			wantReason: verdict.KeptByAnnotation,
		},
		"protected": {
			target:     trusted,
			item:       protected,
			wantClass:  v1alpha1.Blocked,
			wantReason: verdict.KeptByAnnotation,
		},
		"no name": {
			target:     trusted,
			item:       status.Item{},
			wantClass:  v1alpha1.Live,
			wantReason: verdict.NoNodeName,
		},
		"uppercase": {
			target:     trusted,
			item:       status.Item{Node: "N1"},
			wantClass:  v1alpha1.Unverified,
			wantReason: verdict.UnknownName,
		},
		"path": {
			target:     trusted,
			item:       status.Item{Node: "../pods"},
			wantClass:  v1alpha1.Unverified,
			wantReason: verdict.UnknownName,
		},
		// A Node name has at most 253 characters.
		"too long": {
			target:     trusted,
			item:       status.Item{Node: strings.Repeat("n", 254)},
			wantClass:  v1alpha1.Unverified,
			wantReason: verdict.UnknownName,
		},
		"Node precedes protection": {
			target:      trusted,
			item:        protected,
			observation: liveness.Observation{Node: "n1"},
			wantClass:   v1alpha1.Live,
			wantReason:  verdict.NodeExists,
		},
		"error precedes protection": {
			target:      trusted,
			item:        protected,
			observation: liveness.Observation{Err: errWatch},
			wantClass:   v1alpha1.Unverified,
			wantReason:  verdict.Unconfirmed,
		},
		"error precedes member": {
			target:      trusted,
			item:        plain,
			observation: liveness.Observation{Err: errWatch, Member: true},
			wantClass:   v1alpha1.Unverified,
			wantReason:  verdict.Unconfirmed,
		},
		"member precedes trust": {
			target:      untrusted,
			item:        plain,
			observation: liveness.Observation{Member: true},
			wantClass:   v1alpha1.Blocked,
			wantReason:  verdict.AgentWithoutNode,
		},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			class, got := classify(&tc.target, &tc.item, tc.observation, kube.Time{Local: startTime})
			expectEqual(t, "class", class, tc.wantClass)
			expectEqual(t, "removal", got.Verdict == verdict.Remove, class == v1alpha1.Stale)
			expectEqual(t, "reason", got.Reason, tc.wantReason)
			if got.Message == "" {
				t.Error("the decision has no message")
			}
			if got.Reason == verdict.Unconfirmed && !strings.Contains(got.Message, errWatch.Error()) {
				t.Errorf("message %q does not include the error", got.Message)
			}
			if strings.Contains(got.Message, "restart the kubelet") != strings.Contains(got.Message, "pod network") {
				t.Errorf("message %q must advise both the restart and the check of the pod network, or neither", got.Message)
			}
		})
	}
}

// TestClassifyMatchesModel verifies, for every combination of inputs, that classify removes an item exactly when its
// name is a node name, the node is absent, and the item is not protected, and that its class says which of these fails.
func TestClassifyMatchesModel(t *testing.T) {
	type input struct {
		target      status.Target
		item        status.Item
		observation liveness.Observation
	}
	// Each variation changes one input of the base case: the item n1 of an untrusted target, about which nothing is known.
	variations := []func(*input){
		func(in *input) { in.target.Trusted = true },
		func(in *input) { in.item.Truncated = true },
		func(in *input) { in.item.Node = "Not_a_node" },
		func(in *input) { in.item.Protection.Verdict = verdict.Keep },
		func(in *input) { in.observation.DeletionTime = startTime }, // an alias of a deleted Node
		func(in *input) { in.observation.DeletionTime, in.observation.WasNode = startTime, true },
		func(in *input) { in.observation.PrefixOf = "n10" },
		func(in *input) { in.target.ReportOnly = true },
		func(in *input) { in.observation.Member = true },
		func(in *input) { in.observation.AmbiguousIP = true },
		func(in *input) { in.observation.Node = "n1" },
		func(in *input) { in.observation.Err = errors.New("watch failed") },
	}
	// Each bit of subset selects one variation.
	for subset := range 1 << len(variations) {
		in := input{item: status.Item{Node: "n1"}}
		for i, vary := range variations {
			if subset&(1<<i) != 0 {
				vary(&in)
			}
		}

		o := in.observation
		// The model. A trusted target takes any valid, complete name for a node name, even if no such Node was ever seen.
		wasNode := o.WasNode
		isTrustedName := in.target.Trusted && (!in.item.Truncated || !o.DeletionTime.IsZero())
		mayBeAlias := o.AmbiguousIP || (o.PrefixOf != "" && (in.item.Truncated || !wasNode))
		isNodeName := in.item.Node == "n1" && !mayBeAlias && (wasNode || o.Member || isTrustedName)
		want := v1alpha1.Stale
		switch {
		case o.Node != "":
			want = v1alpha1.Live
		case !isNodeName || o.Err != nil:
			want = v1alpha1.Unverified
		case o.Member || in.item.Protection.Verdict != "" || in.target.ReportOnly:
			want = v1alpha1.Blocked
		}

		class, decision := classify(&in.target, &in.item, o, kube.Time{Local: startTime})
		if class != want || (decision.Verdict == verdict.Remove) != (want == v1alpha1.Stale) {
			t.Fatalf("classify(%+v) = %s, %v, want %s", in, class, decision, want)
		}
	}
}

// reconcileStep is what one reconcile observes about a stale item.
type reconcileStep struct {
	time  time.Time
	hash  byte
	epoch uint64
}

// randomNext returns a random step that follows s by less than 40s. With a probability of 1/12 each,
// the item is modified (new hash) or the node has briefly existed (new epoch).
func (s reconcileStep) randomNext(rng *rand.Rand) reconcileStep {
	s.time = s.time.Add(time.Duration(rng.IntN(40)) * time.Second)
	switch rng.IntN(12) {
	case 0:
		s.hash ^= 1 // alternate, so that the item can also change back
	case 1:
		s.epoch++
	}
	return s
}

// expiredInModel reports whether an item may be removed at the last step. All of these must be true:
//   - The maxStale hold has ended.
//   - A reconcile found the item stale at least a grace period ago.
//   - The hash and the epoch have not changed since that reconcile.
func expiredInModel(steps []reconcileStep, holdEnd time.Time) bool {
	current := steps[len(steps)-1]
	if current.time.Before(holdEnd) {
		return false
	}
	for _, step := range slices.Backward(steps) {
		if step.hash != current.hash || step.epoch != current.epoch {
			return false
		}
		if current.time.Sub(step.time) >= gracePeriod {
			return true
		}
	}
	return false
}

// TestCandidateMatchesModel verifies, on random sequences of reconciles, that a candidate allows the removal of its
// item exactly when expiredInModel does.
func TestCandidateMatchesModel(t *testing.T) {
	const sequences, stepsPerSequence, minExpirations = 5000, 12, 1000
	rng := rand.New(rand.NewPCG(3, 4))
	expirations := 0
	for range sequences {
		// The hold ends within 150s before or after the start, so it affects about half of the sequences.
		holdEnd := startTime.Add(time.Duration(rng.IntN(300)-150) * time.Second)
		c := candidate{gracePeriod: gracePeriod, holdEnd: holdEnd}
		step := reconcileStep{time: startTime}
		var steps []reconcileStep
		for range stepsPerSequence {
			step = step.randomNext(rng)
			steps = append(steps, step)

			// Drive the candidate as Reconcile does.
			c.observe([sha256.Size]byte{step.hash}, step.epoch, step.time)
			_, remaining := c.remainingWait(step.time)
			got := remaining == 0

			want := expiredInModel(steps, holdEnd)
			if got != want {
				t.Fatalf("expired = %t, want %t; candidate %+v after %v", got, want, c, steps)
			}
			if want {
				expirations++
			}
		}
	}
	if expirations < minExpirations {
		t.Errorf("only %d candidates expired, too few for a meaningful comparison", expirations)
	}
}

// TestGracePeriodAfter verifies that the grace period doubles with each removal, up to a day.
func TestGracePeriodAfter(t *testing.T) {
	expectEqual(t, "no removals", gracePeriodAfter(time.Minute, 0), time.Minute)
	expectEqual(t, "3 removals", gracePeriodAfter(time.Minute, 3), 8*time.Minute)
	expectEqual(t, "100 removals", gracePeriodAfter(time.Minute, 100), 24*time.Hour)
}

func TestLeaseExpiresByEarlierClock(t *testing.T) {
	target, item := status.Target{Trusted: true}, status.Item{Node: "gone", LeaseExpiry: startTime}
	for now, want := range map[kube.Time]verdict.Reason{
		{Local: startTime.Add(time.Minute)}:                     verdict.NodeNotFound,
		{Local: startTime.Add(time.Minute), Offset: -time.Hour}: verdict.LeaseNotExpired,
		{Local: startTime.Add(-time.Minute), Offset: time.Hour}: verdict.LeaseNotExpired,
	} {
		if _, got := classify(&target, &item, liveness.Observation{}, now); got.Reason != want {
			t.Errorf("got %s at %+v, want %s", got.Reason, now, want)
		}
	}
}
