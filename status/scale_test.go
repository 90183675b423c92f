package status

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"k8s.io/client-go/util/flowcontrol"

	"github.com/unstale/unstale/test/apiserver"
)

// keysOf is a status with the keys of the nodes KEEP0… and of orphans gone-0….
func keysOf(nodes, orphans int) string {
	var b strings.Builder
	for i := range nodes {
		fmt.Fprintf(&b, "KEEP%d: {status: Success, generation: 3, errors: '', timestamp: '2026-07-01T12:00:00Z'}, ", i)
	}
	for i := range orphans {
		fmt.Fprintf(&b, "gone-%d: {status: Success, generation: 3, errors: '', timestamp: '2026-07-01T12:00:00Z'}, ", i)
	}
	return "{nodes: {" + b.String() + "}}"
}

// 135 keys for 126 nodes, as in nri-plugins#718: the 9 go.
func Test135KeysFor126Nodes(t *testing.T) {
	s := newScene(t, 126, `{nodes: {}}`, paths("status.nodes")...)
	s.mergeKeys(keysOf(126, 9))
	report := s.sweep()
	s.state(report, OK)
	if report.Removed() != 9 || report.Count(Keep) != 126 {
		t.Errorf("%d removed, %d kept; want 9 and 126", report.Removed(), report.Count(Keep))
	}
	if left := strings.Count(s.left(), `"Success"`); left != 126 {
		t.Errorf("%d keys left, want 126", left)
	}
}

// 1,200 keys, half of them orphans, go in three writes, while an agent that lives rewrites its entry before each.
func TestManyOrphans(t *testing.T) {
	s := newScene(t, 600, `{nodes: {}}`, paths("status.nodes")...)
	s.mergeKeys(keysOf(600, 600))
	s.target.MaxRemovals = 200
	s.target.Names = []string{s.name}
	s.restart()
	s.sweeper.client.Limiter = flowcontrol.NewFakeAlwaysRateLimiter()
	write := "PATCH widgets." + s.target.Resource.Group + "/status"
	writes := 0
	s.proxy.SetFault(apiserver.On(write, &apiserver.Fault{Before: func(*http.Request) {
		writes++
		s.merge(fmt.Sprintf(`{"status":{"nodes":{%q:{"generation":%d}}}}`, s.existing[0], 100+writes))
	}}))
	s.proxy.Reset()
	removed, report := s.batches()
	s.state(report, OK)
	if removed != 600 || report.Count(Keep) != 600 {
		t.Errorf("%d removed, %d kept; want 600 each", removed, report.Count(Keep))
	}
	left := s.left()
	if strings.Contains(left, "gone-") || strings.Count(left, `"Success"`) != 600 {
		t.Errorf("%d keys left, want 600 and no orphan", strings.Count(left, `"Success"`))
	}
	if !strings.Contains(left, `"generation":103`) {
		t.Error("a living agent's writes were undone")
	}
	counts := s.proxy.Counts()
	// A list of 600 Nodes takes 2 pages: one list for each of the looks, and after each pause between two batches.
	if lists := minChecks + 2; counts[write] != 3 || counts["LIST nodes"] != 2*lists || counts["GET nodes"] != 0 {
		t.Errorf("requests: %v; want 3 writes, and %d lists of Nodes", counts, lists)
	}
}

// mergeKeys writes keys given in YAML's flow style into the status.
func (s *scene) mergeKeys(text string) {
	s.Helper()
	s.server.Delete(s, s.target.Resource, s.target.Namespace, s.name)
	s.create(text)
	s.restart()
}

// A resource with more entries than an agent can keep is left alone, and said to be too large; the others of the target
// are cleaned. So nobody who may write one ends its owner.
func TestTooManyEntries(t *testing.T) {
	s := newScene(t, 1, `{nodes: {KEEP0: {}, gone: {}}}`, paths("status.nodes")...)
	small := s.name
	s.name = "huge"
	s.create(keysOf(1, 3))
	s.restart()
	s.sweeper.MaxEntries = 3
	report := s.sweep()
	s.state(report, Invalid, "/huge has 4 entries, and the target more than 3: too many for an agent")
	if left := s.left(); strings.Count(left, "gone") != 3 {
		t.Errorf("huge has %s left", left)
	}
	s.name = small
	s.equal("left of the other", s.left(), `{"KEEP0":{}}`)
}

func TestTooManyObjects(t *testing.T) {
	s := newObjectScene(t, 1, NodeNameSource{Name: true}, "KEEP0", "gone-a", "gone-b")
	s.sweeper.MaxEntries = 2
	s.state(s.sweep(), Invalid, "there are more than 2 objects: too many for an agent")
	s.equal("left", s.objects(), "KEEP0 gone-a gone-b")
	s.sweeper.MaxEntries = 3
	s.state(s.sweep(), OK)
	s.equal("left", s.objects(), "KEEP0")
}
