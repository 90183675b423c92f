package agent

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/agent/server"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

var (
	errDiskFull  = errors.New("no space left on device")
	unauthorized = apiserver.StatusFault(http.StatusUnauthorized, metav1.StatusReasonUnauthorized, "Unauthorized")
	forbidden    = apiserver.StatusFault(http.StatusForbidden, metav1.StatusReasonForbidden, `User "u" cannot access resource`)
)

// TestResourcesAreSpreadOverOwners verifies that each resource of a target is swept by its own owner and no other
// agent, and that the SweepReport adds up the results of all owners.
func TestResourcesAreSpreadOverOwners(t *testing.T) {
	const (
		nodeCount = 3
		perOwner  = 5 // Widgets
		total     = nodeCount * perOwner
	)
	f := newFixture(t, "gracePeriod: 1s\nsweepInterval: 1h")
	f.target = "trusted: true" // without names, the target covers all Widgets
	f.createReport()
	nodes := f.createNodes(nodeCount)
	deleted := f.createNode()
	ownerByWidget := f.createWidgetsPerOwner(nodes, perOwner, append(nodes, deleted)...)
	agents := f.startAgents(nodes...)

	// Every Widget loses the key of the deleted Node, and keeps one key for each of the others.
	f.server.DeleteNode(t, deleted)
	f.waitForKeys(nodes...)

	// The SweepReport has the totals, and a row with an equal share for each owner. Each Widget has had one entry
	// removed, and has nodeCount entries left.
	hasWrongShare := func(row v1alpha1.OwnerStatus) bool {
		return row.Resources != perOwner || row.TotalResources != total || row.Entries != nodeCount*perOwner
	}
	f.waitForTarget("shared", func(s *v1alpha1.TargetStatus) bool {
		cleanedUp := s.Removed == total && s.Entries == nodeCount*total && s.Stale == 0
		return cleanedUp && len(s.Owners) == nodeCount && !slices.ContainsFunc(s.Owners, hasWrongShare)
	})
	f.waitForCondition(v1alpha1.ConditionReady, v1alpha1.ReasonAsExpected)

	// Each agent patched only its own resources, and all agents agree on the owners.
	var want []server.Owner
	for _, name := range slices.Sorted(maps.Keys(ownerByWidget)) {
		want = append(want, server.Owner{Key: f.electionKey(name), Target: "shared", Owner: ownerByWidget[name]})
	}
	for _, a := range agents {
		framework.Equal(t, a.patchCount(), perOwner)

		body := getDebug(t, a.agent, "owners")
		var got struct{ Items []server.Owner }
		if err := json.Unmarshal([]byte(body), &got); err != nil {
			t.Fatal(err)
		}
		framework.Equal(t, got.Items, want)
	}
}

// TestOnlyActiveAgentsWatchNodes verifies that only active agents watch Nodes, even after an active agent is replaced.
// Inactive agents must send no requests at all. An agent is active if it is elected to own resources. The setting
// activeAgents makes two of the four agents active.
func TestOnlyActiveAgentsWatchNodes(t *testing.T) {
	f := newFixture(t, "gracePeriod: 1h\nsweepInterval: 1s\nactiveAgents: 2")
	f.startCluster(4)
	active := f.waitForNodeWatches(2)

	// When an active agent stops, another agent becomes active and starts a watch.
	f.stopAgents(f.agents[active[0]])
	f.waitForMembers(3)
	f.waitForNodeWatches(2)

	// The agent that is still inactive sends no requests.
	f.assertIdleRequests()
}

// waitForNodeWatches checks that the number of active agents is wantActive. It then waits until exactly the active
// agents have an open watch on Nodes, and returns their names.
func (f *fixture) waitForNodeWatches(wantActive int) []string {
	f.Helper()
	active := f.waitForOwner("shared").state().Active
	framework.Equal(f.T, len(active), wantActive)

	isOpen := func(r apiserver.Request) bool { return !r.Done }
	apiserver.Eventually(f.T, "Node watches", func() error {
		var watchers []string
		for _, a := range f.agents {
			if slices.ContainsFunc(a.proxy.Matching("WATCH nodes"), isOpen) {
				watchers = append(watchers, a.name)
			}
		}
		return diffNames(watchers, active)
	})
	return active
}

// assertIdleRequests records the API requests of an idle cluster for a few sweeps. Inactive agents must send none. Apart
// from the owner's GETs of the Widget, active agents may send only a few requests for Nodes and the SweepReport.
func (f *fixture) assertIdleRequests() {
	f.Helper()
	f.waitForSweeps() // let the requests of earlier changes finish
	start := time.Now()
	f.resetRequests()
	f.waitForSweeps()

	owner := f.waitForOwner("shared")
	for _, a := range f.agents {
		for class, count := range a.proxy.Counts() {
			if a == owner && class == f.getWidgetClass() {
				continue // one per sweep, and the Node deletions of other tests trigger additional sweeps
			}
			limit := 0
			if a.hasStarted() && a.state().IsActive {
				limit = idleRequestLimit(class, time.Since(start))
			}
			if count > limit {
				f.Errorf("%s sent %s %d times, want at most %d", a.name, class, count, limit)
			}
		}
	}
}

// idleRequestLimit returns how many requests of a class an active agent may send in the given time while nothing
// changes. Each limit is a rate, plus a margin for requests at the edges of the period.
func idleRequestLimit(class string, elapsed time.Duration) int {
	seconds := int(elapsed.Seconds())
	switch {
	case class == "GET nodes" || class == patchReportClass:
		// Eligibility checks and heartbeats are at least 10 seconds apart.
		return 1 + seconds/10
	case strings.HasPrefix(class, "GET sweepreports."):
		// Allow one read of the SweepReport per second.
		return 2 + seconds
	default:
		return 0
	}
}

// TestFailoverOnAPIErrors verifies that another agent takes over and removes a stale key if the API server rejects the
// owner's requests.
func TestFailoverOnAPIErrors(t *testing.T) {
	t.Parallel()
	for name, inject := range map[string]func(*testAgent){
		"unauthorized":    func(a *testAgent) { a.proxy.SetFault(apiserver.OnEach(unauthorized)) },
		"forbidden":       func(a *testAgent) { a.proxy.SetFault(apiserver.OnEach(forbidden)) },
		"patch forbidden": func(a *testAgent) { a.proxy.SetFault(apiserver.On(a.f.patchWidgetClass(), forbidden)) },
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, fastConfig)
			nodes, _ := f.startCluster(2)
			owner := f.waitForOwner("shared")

			inject(owner)
			f.addKeys("stale")
			f.waitForKeys(nodes...)
			if f.waitForOwner("shared") == owner {
				t.Error("the owner did not change")
			}
		})
	}
}

// TestFailoverOnLogFailure verifies that an owner that cannot write undo records to its log removes nothing, and becomes
// unready and ineligible, so that the other agent takes over.
func TestFailoverOnLogFailure(t *testing.T) {
	f := newFixture(t, fastConfig)
	nodes := f.createNodes(2)
	f.createWidget("shared", nodes...)

	// The owner is not known in advance, so give both agents a log that can fail. Storing an agent in the variable
	// failing breaks that agent's log.
	var failing atomic.Pointer[testAgent]
	for _, a := range []*testAgent{f.newAgent(nodes[0]), f.newAgent(nodes[1])} {
		logErr := func() error {
			if failing.Load() == a {
				return errDiskFull
			}
			return nil
		}
		a.start(func(o *Options) {
			// LogFailed fails the readiness check. LogVerifier fails the two checks around a write of undo records: err
			// before the write, and verify after it.
			o.LogFailed = logErr
			o.LogVerifier = func() (verify func() error, err error) { return logErr, logErr() }
		})
	}
	f.waitForMembers(2)
	owner := f.waitForOwner("shared")

	// The owner's log fails. The stale key is removed, but not by that agent.
	failing.Store(owner)
	f.addKeys("stale")
	f.waitForKeys(nodes...)
	framework.Equal(t, owner.patchCount(), 0)
	if s := owner.agent.status(); s.Ready || s.Eligible {
		t.Errorf("got status %+v, want unready and ineligible", s)
	}
}

// TestOwnerReturnsAfterLosingAPIServer verifies that an owner gives up its target while it cannot reach the API server,
// and takes it back afterward.
func TestOwnerReturnsAfterLosingAPIServer(t *testing.T) {
	f := newFixture(t, fastConfig)
	nodes, _ := f.startCluster(2)
	owner := f.waitForOwner("shared")

	// The owner loses the API server, so the other agent takes over and removes a stale key.
	owner.disconnectAPI()
	f.addKeys("stale-1")
	f.waitForKeys(nodes...)

	// The first owner reconnects, and removes the next key.
	owner.proxy.SetFault(nil)
	f.waitFor("the first owner", func() bool { return f.waitForOwner("shared") == owner })
	f.addKeys("stale-2")
	f.waitForKeys(nodes...)
}

// TestOwnerCrashesDuringRemoval kills the owner at each stage of the patch that removes stale keys. In every case, the
// stale keys must end up removed and the live ones kept.
func TestOwnerCrashesDuringRemoval(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]apiserver.Fault{
		"before the patch": {Drop: true},         // the connection closes, and the API server receives nothing
		"during the patch": {Hang: true},         // the request is still open when the owner is killed
		"after the patch":  {DropResponse: true}, // the API server processes it, but the response is lost
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, fastConfig)
			nodes, _ := f.startCluster(3)
			owner := f.waitForOwner("shared")

			hasSentPatch := owner.injectFault(f.patchWidgetClass(), fault)
			f.addKeys("stale-1", "stale-2")
			f.waitFor("the patch", hasSentPatch)
			owner.kill()
			f.waitForKeys(nodes...)
		})
	}
}

// TestNewOwnerRestartsGracePeriod verifies that a new owner waits a full grace period of its own, even if the previous
// owner had already completed one for the same key.
func TestNewOwnerRestartsGracePeriod(t *testing.T) {
	const gracePeriod = 4 * time.Second
	f := newFixture(t, "gracePeriod: "+gracePeriod.String(), "sweepInterval: 1s")
	f.createReport()
	nodes, _ := f.startCluster(2)
	owner := f.waitForOwner("shared")

	// The first owner completes its grace period, but its patch never arrives.
	hasSentPatch := owner.injectFault(f.patchWidgetClass(), apiserver.Fault{Hang: true})
	f.addKeys("stale")
	f.waitFor("the first grace period", hasSentPatch)

	// Kill the owner. lastUnowned tracks the last time at which the resource had no owner. The new grace period cannot
	// start before that time.
	lastUnowned := time.Now()
	owner.kill()
	f.waitFor("the next owner", func() bool {
		now := time.Now()
		if len(f.ownersOf("shared")) > 0 {
			return true
		}
		lastUnowned = now
		return false
	})

	f.waitForKeys(nodes...)
	if elapsed := time.Since(lastUnowned); elapsed < gracePeriod {
		t.Errorf("the new owner removed the key after %s", elapsed)
	}
}

// TestUnavailableTargetDoesNotAffectOthers makes every read of one target fail, as with a broken conversion webhook. The
// agents must keep sweeping the other target, and the errors must not cause a new election.
func TestUnavailableTargetDoesNotAffectOthers(t *testing.T) {
	const brokenClass = "GET widgets.broken.example.com"
	const brokenTarget = `- name: broken
  resource: {group: broken.example.com, version: v1, resource: widgets}
  namespace: default
  names: [a, b, c, d]
  paths: [{path: status.nodes}]`
	f := newFixture(t, brokenTarget, fastConfig)
	f.server.Install(t, apiserver.CRD{Group: "broken.example.com"}.YAML())
	nodes, agents := f.startCluster(3)

	fault := apiserver.StatusFault(http.StatusInternalServerError, metav1.StatusReasonInternalError, "conversion webhook failed")
	statesBefore := map[*testAgent]*election.State{}
	for _, a := range agents {
		statesBefore[a] = a.state()
		a.proxy.SetFault(apiserver.On(brokenClass, fault))
	}
	f.waitForRequests(brokenClass, 30) // let the failures accumulate

	// The healthy target, "shared", is still swept.
	f.addKeys("stale")
	f.waitForKeys(nodes...)

	// The Elector replaces its State on every change, so an equal pointer shows that the election did not change.
	for a, before := range statesBefore {
		if a.state() != before {
			t.Errorf("the election on %s changed from %+v to %+v", a.name, before, a.state())
		}
	}
}

// TestConcurrentOwners runs four agents that cannot see each other, so that all of them own the same resource. They
// must still remove only stale keys, because every write has preconditions.
func TestConcurrentOwners(t *testing.T) {
	f := newFixture(t, fastConfig)
	nodes := f.createNodes(4)
	f.createWidget("shared", nodes[0])
	f.startIsolatedAgents(nodes...)
	framework.Equal(t, len(f.ownersOf("shared")), 4)

	// Each round adds a live key while the owners race to remove two stale ones.
	for i, node := range nodes {
		f.addKeys(fmt.Sprint("stale-a", i), fmt.Sprint("stale-b", i))
		f.addKeys(node)
		f.waitForKeys(nodes[:i+1]...)
	}

	f.waitForSweeps()
	f.assertKeys(nodes...)
	f.assertNoSweepWarnings()
}

// TestUnverifiedMemberOwnsNothing verifies that the election excludes an unverified gossip member, even if the member
// has the gossip key and would rank first. A member is unverified if the EndpointSlices of the agents' Service omit it.
func TestUnverifiedMemberOwnsNothing(t *testing.T) {
	f := newFixture(t, fastConfig)
	f.service = "agents"
	// Sort the nodes by rank, so that the unverified agent would own the Widget if it were not excluded.
	nodes := gossip.Rank(f.createNodes(2), f.electionKey("shared"), 2)
	f.createWidget("shared", nodes...)
	unverified := f.newAgent(nodes[0])
	verified := f.newAgent(nodes[1])

	// The API server rejects loopback endpoints, so create the EndpointSlice with a placeholder IP. The proxies then
	// serve the agents a copy of the list with the real IP. The slice lists only the verified agent.
	const placeholderIP = "192.0.2.1"
	f.server.Apply(t, f.namespace, fmt.Sprintf(`apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: agents, labels: {kubernetes.io/service-name: agents}}
addressType: IPv4
endpoints: [{nodeName: %s, addresses: [%s]}]
`, verified.name, placeholderIP))
	list := string(f.server.GetJSON(t, "/apis/discovery.k8s.io/v1/namespaces/"+f.namespace+"/endpointslices"))
	listResponse := respondWith("application/json", strings.ReplaceAll(list, placeholderIP, verified.ip))

	// The unverified agent removes nothing, so the key disappears only if the verified agent considers itself the owner.
	unverified.writeConfig("mode: Report")
	for _, a := range f.agents {
		a.injectFault("LIST endpointslices.discovery.k8s.io", *listResponse)
		a.start()
	}
	f.waitForMembers(2)
	f.addKeys("stale")
	f.waitForKeys(nodes...)

	// The verified agent has excluded the other one from the election.
	framework.Equal(t, verified.state().Active, []string{verified.name})
	// The unverified agent still counts both agents as active. An agent ignores the EndpointSlices if they omit that
	// agent.
	framework.Equal(t, len(unverified.state().Active), 2)
}
