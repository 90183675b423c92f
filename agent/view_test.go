package agent

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"

	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/agent/server"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// getDebug returns the body of the response to /debug/<path>.
func getDebug(t *testing.T, a *Agent, path string) string {
	t.Helper()
	return serveGet(t, a.Handler(), "/debug/"+path)
}

// serveGet returns the body of the handler's response to a GET, and fails the test unless the status is 200.
func serveGet(t *testing.T, handler http.Handler, path string) string {
	t.Helper()
	response := httptest.NewRecorder()
	handler.ServeHTTP(response, httptest.NewRequest(http.MethodGet, path, nil))
	if response.Code != http.StatusOK {
		t.Errorf("GET %s: status %d: %s", path, response.Code, response.Body)
	}
	return response.Body.String()
}

// TestDebugEndpoint verifies the debug API of two agents while a stale key is in its grace period. The owner shows the
// finding, both agents show the same summary, and a member that leaves is listed as departed.
func TestDebugEndpoint(t *testing.T) {
	f := newFixture(t, "gracePeriod: 1h")
	f.target = "trusted: true" // without names, the agents list the Widgets
	f.createReport()
	key := election.Key(f.resource, types.NamespacedName{Namespace: f.namespace, Name: "shared"})
	nodes := gossip.Rank(f.createNodes(2), key, 2)
	f.createWidget("shared", append(nodes, "deleted")...) // no Node is named "deleted"

	var pollers sync.WaitGroup
	t.Cleanup(pollers.Wait)
	owner, other := f.newAgent(nodes[0]), f.newAgent(nodes[1])
	for _, a := range f.agents {
		a.start()
		// Handlers must also work during startup and shutdown.
		handler := a.agent.Handler()
		getAll := func() {
			for _, path := range []string{"status", "members", "owners", "targets", "released-ips", "config"} {
				serveGet(t, handler, "/debug/"+path)
			}
		}
		pollers.Go(func() { wait.Until(getAll, 200*time.Millisecond, t.Context().Done()) })
	}
	f.waitForMembers(2)

	// Only the owner has the finding. The other agent gets the counts and the stale name from the SweepReport.
	f.waitFor("the owner's finding", func() bool {
		body := getDebug(t, owner.agent, "targets?key=deleted")
		return strings.Contains(body, `"reason": "GracePeriodActive"`) && strings.Contains(body, `"since"`)
	})
	f.waitFor("the stale name on the other agent", func() bool {
		return slices.Equal(other.agent.targets()[0].StaleNames, []string{"deleted"})
	})
	for _, a := range f.agents {
		apiserver.Eventually(t, "the summary on "+a.name, func() error {
			target := a.agent.targets()[0]
			hasCounts := target.State == "OK" && target.Counts == v1alpha1.Counts{Live: 2, Stale: 1}
			if !hasCounts || !slices.Equal(target.Owners, nodes[:1]) {
				return fmt.Errorf("got %+v", target)
			}
			return nil
		})
		if got := a.agent.status(); !got.Ready || !got.Eligible || got.Members != 2 {
			t.Errorf("unexpected status on %s: %+v", a.name, got)
		}

		want := []server.Owner{{Key: key, Target: "shared", Owner: owner.name}}
		f.waitFor("the list of Widgets on "+a.name, func() bool {
			var got struct{ Items []server.Owner }
			err := json.Unmarshal([]byte(getDebug(t, a.agent, "owners")), &got)
			return err == nil && slices.Equal(got.Items, want)
		})
	}

	// A shutdown would give the broadcast only a second.
	framework.Equal(t, other.agent.cluster.Leave(framework.Timeout), nil)
	f.waitFor("the departure", func() bool {
		return strings.Contains(getDebug(t, owner.agent, "members?key="+other.name), server.MemberDeparted)
	})
	framework.Equal(t, owner.stop(), nil)
}
