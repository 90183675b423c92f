package agent

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/util/wait"

	"github.com/unstale/unstale/agent/server"
)

// getDebug returns the body of the response to /debug/<path>.
func getDebug(t *testing.T, a *Agent, path string) string {
	t.Helper()
	return serveGet(t, newDebugHandler(a), "/debug/"+path)
}

func newDebugHandler(a *Agent) http.Handler {
	const profiling = false
	return server.NewHandler(a.view(), profiling)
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

// repeatInBackground calls fn periodically until the test ends.
func repeatInBackground(t *testing.T, period time.Duration, fn func()) {
	var wg sync.WaitGroup
	wg.Go(func() { wait.Until(fn, period, t.Context().Done()) })
	t.Cleanup(wg.Wait)
}

// TestDebugEndpoint verifies the debug API of two agents while a stale key is in its grace period. The owner shows the
// finding, both agents show the same summary, and a member that stops is listed as departed.
func TestDebugEndpoint(t *testing.T) {
	f := newFixture(t, "gracePeriod: 1h")
	f.createReport()
	nodes := f.createNodes(2)
	f.createWidget("shared", append(nodes, "deleted")...) // no Node is named "deleted"

	agents := []*testAgent{f.newAgent(nodes[0]), f.newAgent(nodes[1])}
	for _, a := range agents {
		a.start()
		// Handlers must also work during startup and shutdown.
		handler := newDebugHandler(a.agent)
		repeatInBackground(t, 50*time.Millisecond, func() {
			for _, path := range []string{"status", "members", "owners", "targets", "released-ips", "recovery", "config"} {
				serveGet(t, handler, "/debug/"+path)
			}
		})
	}
	f.waitForMembers(2)
	owner := f.waitForOwner("shared")
	other := without(agents, owner)[0]

	// Only the owner has the finding. The other agent gets the counts and the stale name from the SweepReport.
	f.waitFor("the owner's finding", func() bool {
		body := getDebug(t, owner.agent, "targets?key=deleted")
		return strings.Contains(body, `"reason": "GracePeriodActive"`) && strings.Contains(body, `"since"`)
	})
	f.waitFor("the summary on the other agent", func() bool {
		return slices.Equal(other.agent.targets()[0].StaleNames, []string{"deleted"})
	})
	for _, a := range agents {
		target := a.agent.targets()[0]
		if target.State != "OK" || target.Entries != 3 || target.Stale != 1 {
			t.Errorf("got target %+v on %s, want state OK with 3 entries, 1 of them stale", target, a.name)
		}
		if !slices.Equal(target.Owners, []string{owner.name}) {
			t.Errorf("got owners %v on %s, want only %s", target.Owners, a.name, owner.name)
		}
		if got := a.agent.status(); !got.Ready || !got.Eligible || got.Members != 2 {
			t.Errorf("unexpected status on %s: %+v", a.name, got)
		}
	}

	// The owner lists a stopped member as departed.
	f.stopAgents(other)
	f.waitFor("the departure", func() bool {
		return strings.Contains(getDebug(t, owner.agent, "members?key="+other.name), server.MemberDeparted)
	})
}

// TestHTTPFloodDoesNotBlockSweeps verifies that an agent removes stale keys and passes its readiness probe while 50
// clients flood its debug server with requests of growing size.
func TestHTTPFloodDoesNotBlockSweeps(t *testing.T) {
	f := newFixture(t, fastConfig)
	a := f.newAgent(f.createNode())
	a.debugAddress = a.ip + ":9810"
	f.createWidget("shared", a.name)
	a.start()
	f.waitForMembers(1)

	// Each client repeats one request, padded to up to 15 KB.
	for i := range 50 {
		request := fmt.Sprintf("GET /debug/targets?key=%s HTTP/1.1\r\nHost: localhost\r\n", strings.Repeat("x", i*300))
		if completesHeaders := i%2 == 0; completesHeaders { // the other clients leave the server waiting
			request += "\r\n"
		}
		repeatInBackground(t, time.Millisecond, func() { sendRawRequest(a.debugAddress, request) })
	}

	f.addKeys("stale")
	f.waitForKeys(a.name)
	f.waitFor("readiness", func() bool {
		response, err := http.Get("http://" + a.debugAddress + "/readyz")
		if err != nil {
			return false
		}
		defer response.Body.Close()
		return response.StatusCode == http.StatusOK
	})
}

// sendRawRequest writes request to a new connection, and discards the response for up to 100 ms. It ignores all errors,
// because an overloaded server may close the connection at any time.
func sendRawRequest(address, request string) {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		return
	}
	defer conn.Close()

	_, _ = io.WriteString(conn, request)
	_ = conn.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
	_, _ = io.Copy(io.Discard, conn)
}
