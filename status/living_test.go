package status

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/test/apiserver"
)

// Entries of living nodes that were removed once, beside real software. Their writers write an entry once and do not
// renew it.

// A Node is registered again and again, and missing for a moment each time that somebody looks, but for one: that one
// counts.
func TestANodeThatIsMissingNowAndThen(t *testing.T) {
	s := newScene(t, 2, `{nodes: {KEEP0: 1, KEEP1: 1}}`, paths("status.nodes")...)
	for look := range 12 {
		missing := look%minChecks != minChecks-1
		if missing {
			s.server.DeleteNode(t, s.existing[0])
		}
		s.tick(s.target.GracePeriod/(minChecks-1) + 1)
		report := s.sweeper.Sweep(t.Context())
		if report.Removed() != 0 {
			t.Fatalf("look %d: %s", look, s.verdicts(report))
		}
		if missing {
			s.server.CreateNodes(t, s.existing[0])
		}
	}
	s.equal("left", s.left(), `{"KEEP0":1,"KEEP1":1}`)
}

// A Node is deleted and registered again while its writer goes on; then everything that looks at it starts anew.
func TestANodeThatIsRegisteredAgain(t *testing.T) {
	s := newScene(t, 2, `{nodes: {KEEP0: 1, KEEP1: 1}}`, paths("status.nodes")...)
	s.server.DeleteNode(t, s.existing[0])
	s.sweeper.Sweep(t.Context())
	s.server.CreateNodes(t, s.existing[0])
	s.restart()
	s.equal("verdicts", s.verdicts(s.sweep()), "KEEP0=Keep/NodeExists KEEP1=Keep/NodeExists")
}

// An entry that was removed and is written again, byte for byte, waits for two graces, then for four.
func TestAnEntryThatIsWrittenAgain(t *testing.T) {
	s := newScene(t, 1, `{nodes: {KEEP0: 1, gone: {a: 1}}}`, paths("status.nodes")...)
	for _, want := range []time.Duration{s.target.GracePeriod, 2 * s.target.GracePeriod, 4 * s.target.GracePeriod} {
		begun := s.now
		for {
			report := s.sweeper.Sweep(t.Context())
			if report.Removed() > 0 {
				break
			}
			if s.tick(report.NextCheck().Sub(s.now)); s.now.Sub(begun) > 5*s.target.GracePeriod {
				t.Fatal("it is never removed")
			}
		}
		if waited := s.now.Sub(begun); waited < want || waited > want+time.Second {
			t.Errorf("removed after %s, want %s", waited, want)
		}
		s.merge(`{"status":{"nodes":{"gone":{"a":1}}}}`)
	}
}

// A resource has the short name where the Node has the long one, or the reverse.
func TestShortAndLongNames(t *testing.T) {
	s := newScene(t, 2, `{nodes: {}}`, paths("status.nodes")...)
	long := apiserver.Unique("long")
	s.server.CreateNodes(t, long+".example.net")
	for _, more := range []int{0, 2 * getNodes} { // asked for one by one, and by a list
		entries := fmt.Sprintf("%s.example.net: 1, %s: 1, %s.example.net: 1, gone: 1, gone.example.net: 1",
			s.existing[0], long, long)
		for i := range more {
			entries += fmt.Sprintf(", more-%d.example.net: 1", i)
		}
		s.mergeKeys("{nodes: {" + entries + "}}")
		s.state(s.sweep(), OK)
		left := s.left()
		if strings.Contains(left, "gone") || strings.Contains(left, "more") || strings.Count(left, ":1") != 3 {
			t.Errorf("left of %d: %s", more+5, left)
		}
	}
	// Names with a part of the domain.
	s.mergeKeys(fmt.Sprintf("{nodes: {KEEP0: 1, %s.example: 1, %s.example.net.more: 1, %[1]s.other: 1}}", long, long))
	s.sweep()
	s.equal("left", s.left(), fmt.Sprintf(`{"KEEP0":1,"%s.example":1,"%[1]s.example.net.more":1}`, long))
	// One that is registered while the entry waits.
	late := apiserver.Unique("late")
	s.mergeKeys(fmt.Sprintf("{nodes: {KEEP0: 1, %s: 1}}", late))
	s.sweep(func() { s.server.CreateNodes(t, late+".example.net") })
	s.equal("left", s.left(), fmt.Sprintf(`{"KEEP0":1,%q:1}`, late))
	// A Node of another domain is another.
	s.mergeKeys(fmt.Sprintf("{nodes: {KEEP0: 1, %s.example.org: 1}}", long))
	s.sweep()
	s.equal("left", s.left(), `{"KEEP0":1}`)
}

// Objects of other kinds share the label: only those that the selector names are nodes' (trivy-operator#1660). Without
// one their names were never seen as Nodes.
func TestObjectsThatShareALabel(t *testing.T) {
	objects := []string{
		"of-a-node , labels: {example.com/kind: Node, example.com/name: gone}}",
		"alive , labels: {example.com/kind: Node, example.com/name: KEEP0}}",
		"of-a-set , labels: {example.com/kind: ReplicaSet, example.com/name: web-5d9c}}",
	}
	s := newObjectScene(t, 1, NodeNameSource{Label: "example.com/name"}, objects...)
	s.target.Objects.LabelSelector = "example.com/kind=Node"
	s.restart()
	s.state(s.sweep(), OK)
	s.equal("with a selector", s.objects(), "alive of-a-set")
	s.object(objects...)
	s.target.Objects.LabelSelector, s.target.Trusted = "", false
	s.restart()
	s.sweep()
	s.equal("not trusted", s.objects(), "alive of-a-node of-a-set")
}

// Where more than maxStale are stale at once, they wait for an hour (deckhouse#20743).
func TestTooManyAreStale(t *testing.T) {
	s := newScene(t, 10, `{nodes: {}}`, paths("status.nodes")...)
	for _, test := range []struct {
		stale, existing, maxStale int
		wait                      time.Duration
	}{
		{6, 6, 50, time.Minute}, {7, 6, 50, time.Hour}, {4, 1, 50, time.Minute}, {5, 1, 50, time.Hour},
		{5, 1, 100, time.Minute}, {7, 6, 0, time.Minute},
	} {
		s.target.MaxStale = test.maxStale
		s.mergeKeys(keysOf(test.existing, test.stale))
		begun := s.now
		for {
			report := s.sweeper.Sweep(t.Context())
			if many := report.State == TooManyStale; many != (test.wait == time.Hour && report.Removed() == 0) &&
				report.Removed() == 0 {
				t.Errorf("%+v: state %s (%s)", test, report.State, report.Message)
			}
			if report.Removed() > 0 || s.now.Sub(begun) > 2*time.Hour {
				break
			}
			s.tick(report.NextCheck().Sub(s.now))
		}
		if waited := s.now.Sub(begun); waited.Truncate(time.Second) != test.wait {
			t.Errorf("%+v: removed after %s", test, waited)
		}
	}
}
