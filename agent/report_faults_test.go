//go:build !race

package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kubeapi"
)

// A reportFault is a situation that went wrong once.
func reportFault(t *testing.T, test func(w *reportWorld)) {
	synctest.Test(t, func(t *testing.T) {
		w := newReportWorld(t, 1)
		defer w.close()
		for i := range 3 {
			w.start(fmt.Sprint("node-", i), -time.Hour)
		}
		time.Sleep(5 * time.Minute)
		test(w)
	})
}

// stranger joins with the gossip key alone, says "done" to whatever it is asked, and has the highest claim to a key.
func (w *reportWorld) stranger(key string, salt int) {
	name := ""
	for ; name == "" || slices.ContainsFunc([]string{"node-0", "node-1", "node-2"}, func(n string) bool {
		return gossip.Score(n, key) > gossip.Score(name, key)
	}); salt++ {
		name = fmt.Sprint("stranger-", salt)
	}
	w.start(name, -time.Hour)
	w.agents[name].report.agent.config.Report.Name = "" // it writes nothing
}

// arePods has the agents that run now be pods, and no other.
func (w *reportWorld) arePods() {
	pods := map[podAddress]bool{}
	for _, a := range w.agents {
		self, _ := a.cluster.Member(a.options.Node)
		pods[addressOf(&self)] = true
	}
	for _, a := range w.agents {
		a.owners.pods = func(context.Context) (map[podAddress]bool, error) { return pods, nil }
	}
}

// Where the only agent that began more than a grace ago has died, one that stops asks the others.
func TestReportHistoryOfAStopAmongYoungAgents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newReportWorld(t, 1)
		defer w.close()
		w.start("node-0", -time.Hour)
		w.start("node-1", 0)
		w.start("node-2", 0)
		time.Sleep(15 * time.Second)
		w.end("node-0", true)
		w.end("node-1", false)
		if _, is := w.now().Nodes["node-1"]; is || len(w.now().Nodes) == 0 {
			t.Errorf("there are %v", w.now().Nodes)
		}
	})
}

// An agent that shuts down falls back to the next member if the owner does not respond. That member must clear the entry
// even though it does not consider itself the owner.
func TestReportHistoryOfAClearByANonOwner(t *testing.T) {
	reportFault(t, func(w *reportWorld) {
		ranked := w.agents["node-0"].owners.ranked(reportKey)
		fallback, stopping := ranked[1], ranked[2]
		if _, ok := w.now().Nodes[stopping]; !ok {
			w.Fatalf("%s has no entry to clear", stopping)
		}
		if err := w.agents[stopping].cluster.Ask(w.Context(), fallback, stoppedQuestion, ""); err != nil {
			w.Fatal(err)
		}
		if _, ok := w.now().Nodes[stopping]; ok {
			w.Errorf("%s acknowledged the request, but did not clear the entry of %s", fallback, stopping)
		}
	})
}

// A known impostor is not asked.
func TestReportHistoryOfAStopBesideAnImpostor(t *testing.T) {
	reportFault(t, func(w *reportWorld) {
		w.arePods()
		w.stranger(reportKey, 0)
		time.Sleep(5 * time.Minute)
		for _, node := range []string{"node-0", "node-1"} {
			w.end(node, false)
			if _, is := w.now().Nodes[node]; is {
				w.Errorf("the entry of %s is still there", node)
			}
		}
	})
}

// New names with the highest claims, one after the other, end nobody's work.
func TestReportHistoryOfNewNames(t *testing.T) {
	reportFault(t, func(w *reportWorld) {
		w.arePods()
		const key = "example.com/widgets"
		owner := gossip.Rank([]*gossip.Member{{Name: "node-0"}, {Name: "node-1"}, {Name: "node-2"}}, key)[0]
		owns := func() bool { return w.agents[owner].owners.of(key, gossip.Agent) == owner }
		w.stranger(key, 0)
		time.Sleep(time.Minute)
		owns() // it looks which members are pods
		for salt := range 5 {
			for range 100 {
				time.Sleep(time.Second)
				if !owns() {
					w.Fatalf("%s is not the owner after %d new names", owner, salt)
				}
			}
			w.stranger(key, 1000*(salt+1))
		}
	})
}

// A SweepReport that was made anew is complete soon, however long the interval is; a target that is no longer
// configured goes, also where it was swept by a node whose clock was ahead.
func TestReportHistoryOfAnEditedReport(t *testing.T) {
	reportFault(t, func(w *reportWorld) {
		for _, a := range w.agents {
			a.config.SweepInterval = config.Duration(24 * time.Hour)
		}
		time.Sleep(5 * time.Minute)
		w.mu.Lock()
		w.version, w.status = w.version+1, []byte(`{"targets": {"former": {"lastSweep": "2100-01-01T00:00:00Z"}}}`)
		w.mu.Unlock()
		time.Sleep(repeatAfter + 5*time.Minute)
		if s := w.now(); len(s.Nodes) != 3 || len(s.Targets) != 0 {
			w.Errorf("it has %v and %v", s.Nodes, s.Targets)
		}
	})
}

// A patch whose answer is lost counts once.
func TestReportHistoryOfALostAnswer(t *testing.T) {
	reportFault(t, func(w *reportWorld) {
		a, lost := w.agents["node-0"], 0
		a.client = w.client(func(r *http.Request) (*http.Response, error) {
			answer, err := w.RoundTrip(r)
			if r.Method == http.MethodPatch && lost == 0 {
				lost++
				return nil, errors.New("the answer is lost")
			}
			return answer, err
		})
		a.report.found("zones", status.TargetStatus{Mode: status.Enforce, State: status.OK, Removed: 3,
			LastSweep: metav1.Now()})
		time.Sleep(5 * time.Minute)
		if n := w.now().Targets["zones"].Removed; n != 3 || lost != 1 {
			w.Errorf("3 were removed, it says %d", n)
		}
	})
}

// client returns a client of an API server that answers like this.
func (w *reportWorld) client(answer roundTripper) *kubeapi.Client {
	client, err := kubeapi.NewClient(&rest.Config{Host: "http://api", Transport: answer}, "unstale-test")
	if err != nil {
		w.Fatal(err)
	}
	return client
}

// An owner that was held up comes to a question late: the agent that asked has been started again, and its node's
// program has written its entry anew.
func TestReportHistoryOfALateClear(t *testing.T) {
	reportFault(t, func(w *reportWorld) {
		c, err := config.Parse([]byte(`apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
mode: Enforce
gossip: {insecure: true}
entries:
- name: shared
  resource: {group: example.com, version: v1, resource: widgets}
  namespace: x
  names: [shared]
  paths: [{path: status.nodes}]
  clearOnStop: true
`))
		if err != nil {
			w.Fatal(err)
		}
		ranked := w.agents["node-0"].owners.ranked("example.com/widgets")
		owner, stops := ranked[0], ranked[2]
		var held atomic.Bool // the owner's requests about the SweepReport
		removed := 0
		for node, a := range w.agents {
			a.config = c
			a.client = w.client(func(r *http.Request) (*http.Response, error) {
				text := `{"metadata": {"name": "shared", "namespace": "x", "uid": "u", "resourceVersion": "1"}, "status": {"nodes": {"` + stops + `": {}}}}`
				switch {
				case r.URL.Path == "/apis/example.com/v1":
					text = `{"kind": "APIResourceList", "resources": [{"name": "widgets"}, {"name": "widgets/status"}]}`
				case !strings.Contains(r.URL.Path, "widgets"):
					if held.Load() && node == owner {
						<-r.Context().Done()
						return nil, r.Context().Err()
					}
					return w.RoundTrip(r)
				case r.Method == http.MethodPatch:
					removed++
				}
				return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(text)),
					Header: http.Header{}, Request: r}, nil
			})
		}
		held.Store(true)
		w.agents[owner].report.found("zones", status.TargetStatus{Mode: status.Enforce, State: status.OK,
			LastSweep: metav1.Now()})
		time.Sleep(time.Second)
		w.end(stops, false)
		before := removed
		if before == 0 {
			w.Error("another agent did not clear it")
		}
		time.Sleep(2 * time.Second)
		held.Store(false)
		time.Sleep(5 * time.Minute)
		if removed != before {
			w.Error("it was cleared again, late")
		}
	})
}
