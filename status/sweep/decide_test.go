package sweep

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/verdict"
)

func TestClassify(t *testing.T) {
	type observation = liveness.Observation
	var (
		trusted   = status.Target{Trusted: true, GracePeriod: time.Minute}
		untrusted = status.Target{}
		pods      = status.Target{Trusted: true, LivenessSource: &status.PodSelector{}}
		plain     = status.Item{Node: "n1"}
		truncated = status.Item{Node: "n1", Truncated: true}
		protected = status.Item{Node: "n1", Protection: verdict.Keep.Because(verdict.KeptByAnnotation, "annotated")}
		err       = errors.New("watch failed")
	)
	for name, tc := range map[string]struct {
		target      status.Target
		item        status.Item
		observation observation
		want        string
	}{
		"deleted Node":        {trusted, plain, observation{}, "Remove/NodeNotFound"},
		"existing Node":       {trusted, plain, observation{Node: "n1"}, "Keep/NodeExists"},
		"alias":               {trusted, plain, observation{Node: "n1.example"}, "Keep/NodeExists"},
		"deleted pod":         {pods, plain, observation{}, "Remove/PodNotFound"},
		"existing pod":        {pods, plain, observation{Pod: "p"}, "Keep/PodExists"},
		"member":              {trusted, plain, observation{Member: true, LastSeen: startTime}, "Keep/AgentRunning"},
		"member without Node": {trusted, plain, observation{Member: true}, "Keep/AgentWithoutNode"},
		"failed watch":        {trusted, plain, observation{Err: err}, "Keep/Unconfirmed"},
		"ambiguous IP":        {trusted, plain, observation{AmbiguousIP: true}, "Keep/UnknownName"},
		"untrusted":           {untrusted, plain, observation{}, "Keep/UnknownName"},
		"untrusted but known": {untrusted, plain, observation{Known: true}, "Remove/NodeNotFound"},
		"truncated":           {trusted, truncated, observation{}, "Keep/UnknownName"},
		"truncated but known": {trusted, truncated, observation{Known: true}, "Remove/NodeNotFound"},
		"protected":           {trusted, protected, observation{}, "Keep/KeptByAnnotation"},
		"no name":             {trusted, status.Item{}, observation{}, "Keep/NoNodeName"},
		"uppercase":           {trusted, status.Item{Node: "N1"}, observation{}, "Keep/UnknownName"},
		"path":                {trusted, status.Item{Node: "../pods"}, observation{}, "Keep/UnknownName"},
		"too long":            {trusted, status.Item{Node: strings.Repeat("n", 254)}, observation{}, "Keep/UnknownName"},

		"Node precedes protection":  {trusted, protected, observation{Node: "n1"}, "Keep/NodeExists"},
		"protection precedes error": {trusted, protected, observation{Err: err}, "Keep/KeptByAnnotation"},
		"error precedes member":     {trusted, plain, observation{Err: err, Member: true}, "Keep/Unconfirmed"},
		"member precedes trust":     {untrusted, plain, observation{Member: true}, "Keep/AgentWithoutNode"},
	} {
		got := classify(&tc.target, &tc.item, tc.observation, startTime)
		expectEqual(t, name, fmt.Sprintf("%s/%s", got.Verdict, got.Reason), tc.want)
		if got.Message == "" || got.Reason == verdict.Unconfirmed && !strings.Contains(got.Message, err.Error()) {
			t.Errorf("%s: message %q does not explain the decision", name, got.Message)
		}
	}
}

func TestClassifyMatchesModel(t *testing.T) {
	const inputs = 10
	for bits := range 1 << inputs {
		isSet := func(i int) bool { return bits>>i&1 == 1 }
		target := status.Target{Trusted: isSet(0), LivenessSource: &status.PodSelector{}}
		it := status.Item{Node: "n1", Truncated: isSet(1)}
		o := liveness.Observation{Known: isSet(2), Member: isSet(3), AmbiguousIP: isSet(4)}
		for i, set := range []func(){
			func() { o.Node = "n1" },
			func() { o.Pod = "p" },
			func() { o.Err = errors.New("watch failed") },
			func() { it.Node = "Not_a_node" },
			func() { it.Protection.Verdict = verdict.Keep },
		} {
			if isSet(5 + i) {
				set()
			}
		}
		isNodeName := it.Node == "n1" && !o.AmbiguousIP && (o.Known || target.Trusted && !it.Truncated)
		isAbsent := o.Node == "" && o.Pod == "" && !o.Member && o.Err == nil
		want := isNodeName && isAbsent && it.Protection.Verdict == ""
		if got := classify(&target, &it, o, startTime); (got.Verdict == verdict.Remove) != want {
			t.Fatalf("classify(%+v, %+v, %+v) = %v, want removal: %t", target, it, o, got, want)
		}
	}
}

// TestCandidateMatchesModel compares the expiry of a stale item with a reference model, on random sequences of
// reconciles. In the model, an item expires if its hold has ended, a live read confirmed it at least a minute ago, and
// its hash and epoch have not changed since that read.
func TestCandidateMatchesModel(t *testing.T) {
	type step struct {
		time      time.Time
		hash      byte
		epoch     uint64
		confirmed bool
	}
	rng := rand.New(rand.NewPCG(3, 4))
	expired := 0
	for range 5000 {
		holdEnd := startTime.Add(time.Duration(rng.IntN(300)-150) * time.Second)
		c, current := candidate{gracePeriod: time.Minute, holdEnd: holdEnd}, step{time: startTime}
		var steps []step
		for range 12 {
			current.time, current.confirmed = current.time.Add(time.Duration(rng.IntN(40))*time.Second), rng.IntN(4) > 0
			switch rng.IntN(12) {
			case 0:
				current.hash ^= 1
			case 1:
				current.epoch++
			}
			steps = append(steps, current)
			c.observe([sha256.Size]byte{current.hash}, current.epoch)
			if c.start.IsZero() && current.confirmed {
				c.start = current.time
			}
			_, remaining := c.check(current.time)

			want := false
			for _, s := range slices.Backward(steps) {
				if s.hash != current.hash || s.epoch != current.epoch {
					break
				}
				want = want || s.confirmed && current.time.Sub(s.time) >= time.Minute && !current.time.Before(holdEnd)
			}
			if got := !c.start.IsZero() && remaining == 0; got != want {
				t.Fatalf("expired = %t, want %t; candidate %+v after %v", got, want, c, steps)
			}
			if want {
				expired++
			}
		}
	}
	if expired < 1000 {
		t.Errorf("only %d candidates expired, too few for a meaningful comparison", expired)
	}
}

func TestGracePeriodAfter(t *testing.T) {
	for removals, want := range map[int]time.Duration{0: time.Minute, 3: 8 * time.Minute, 100: 24 * time.Hour} {
		expectEqual(t, fmt.Sprint(removals, " removals"), gracePeriodAfter(time.Minute, removals), want)
	}
}
