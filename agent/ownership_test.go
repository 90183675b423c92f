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

func TestResourcesAreSpreadOverOwners(t *testing.T) {
	const perOwner, total = 5, 15
	f := newFixture(t, "gracePeriod: 1s\nsweepInterval: 1h")
	f.target = "trusted: true"
	f.createReport()
	nodes := f.createNodes(3)
	deleted := f.createNode()
	owners := f.createWidgetsPerOwner(nodes, perOwner, append(nodes, deleted)...)
	agents := f.startAgents(nodes...)
	f.server.DeleteNode(t, deleted)
	f.waitForKeys(nodes...)

	f.waitForTarget("shared", func(s *v1alpha1.TargetStatus) bool {
		cleanedUp := s.Removed == total && s.Entries == 3*total && s.Stale == 0
		hasWrongShare := func(row v1alpha1.OwnerStatus) bool {
			return row.Resources != perOwner || row.TotalResources != total || row.Entries != 3*perOwner
		}
		return cleanedUp && len(s.Owners) == 3 && !slices.ContainsFunc(s.Owners, hasWrongShare)
	})
	f.waitForCondition(v1alpha1.ConditionReady, v1alpha1.ReasonAsExpected)

	// Each agent patched only its own resources, and all agents agree on the owners.
	var want []server.Owner
	for _, name := range slices.Sorted(maps.Keys(owners)) {
		want = append(want, server.Owner{Key: f.electionKey(name), Target: "shared", Owner: owners[name]})
	}
	for _, a := range agents {
		framework.Equal(t, a.proxy.Counts()[f.patchClass()], perOwner)
		var got struct{ Items []server.Owner }
		if err := json.Unmarshal([]byte(getDebug(t, a.agent, "owners")), &got); err != nil {
			t.Fatal(err)
		}
		framework.Equal(t, got.Items, want)
	}
}

func TestOnlyActiveAgentsWatchNodes(t *testing.T) {
	f := newFixture(t, "gracePeriod: 1h\nsweepInterval: 1s\nactiveAgents: 2")
	_, agents := f.startCluster(4)
	waitForWatches := func() []string {
		active := f.waitForOwner("shared").state().Active
		framework.Equal(t, len(active), 2)
		apiserver.Eventually(t, "Node watches", func() error {
			var watchers []string
			for _, a := range agents {
				if slices.ContainsFunc(a.proxy.Matching("WATCH nodes"), func(r apiserver.Request) bool { return !r.Done }) {
					watchers = append(watchers, a.name)
				}
			}
			return diffNames(watchers, active)
		})
		return active
	}
	active := waitForWatches()

	// When an active agent stops, another agent becomes active and starts a watch.
	f.stopAgents(f.agents[active[0]])
	f.waitForMembers(3)
	waitForWatches()
	f.assertIdleRequests()
}

// assertIdleRequests verifies that inactive agents send no requests. Apart from the owner's GETs of the resource, active
// agents may send only a few requests for Nodes and the SweepReport.
func (f *fixture) assertIdleRequests() {
	f.Helper()
	f.waitForSweeps()
	start := time.Now()
	f.resetRequests()
	f.waitForSweeps()
	owner := f.waitForOwner("shared")
	for _, a := range f.agents {
		for class, count := range a.proxy.Counts() {
			limit := 0
			seconds := int(time.Since(start).Seconds())
			switch {
			case a == owner && class == f.getClass():
				continue // depends on the Node deletions of other tests
			case !a.hasStarted() || !a.state().IsActive: // no requests are allowed
			case class == "GET nodes" || class == patchReportClass: // eligibility checks and heartbeats
				limit = 1 + seconds/10
			case strings.HasPrefix(class, "GET sweepreports."):
				limit = 2 + seconds
			}
			if count > limit {
				f.Errorf("%s sent %s %d times, want at most %d", a.name, class, count, limit)
			}
		}
	}
}

func TestFailoverOnAPIErrors(t *testing.T) {
	t.Parallel()
	for name, inject := range map[string]func(*testAgent){
		"unauthorized":    func(a *testAgent) { a.proxy.SetFault(apiserver.OnEach(unauthorized)) },
		"forbidden":       func(a *testAgent) { a.proxy.SetFault(apiserver.OnEach(forbidden)) },
		"patch forbidden": func(a *testAgent) { a.proxy.SetFault(apiserver.On(a.f.patchClass(), forbidden)) },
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

func TestFailoverOnLogFailure(t *testing.T) {
	f := newFixture(t, fastConfig)
	nodes := f.createNodes(2)
	f.createWidget("shared", nodes...)
	var failing atomic.Pointer[testAgent]
	for _, a := range []*testAgent{f.newAgent(nodes[0]), f.newAgent(nodes[1])} {
		logErr := func() error {
			if failing.Load() == a {
				return errDiskFull
			}
			return nil
		}
		a.start(func(o *Options) {
			o.LogFailed = logErr
			o.LogVerifier = func() (func() error, error) { return logErr, logErr() }
		})
	}
	f.waitForMembers(2)
	owner := f.waitForOwner("shared")
	failing.Store(owner)
	f.addKeys("stale")
	f.waitForKeys(nodes...)
	framework.Equal(t, owner.proxy.Counts()[f.patchClass()], 0)
	if s := owner.agent.status(); s.Ready || s.Eligible {
		t.Errorf("got status %+v, want unready and ineligible", s)
	}
}

func TestOwnerReturnsAfterLosingAPIServer(t *testing.T) {
	f := newFixture(t, fastConfig)
	nodes, _ := f.startCluster(2)
	owner := f.waitForOwner("shared")
	owner.disconnectAPI()
	f.addKeys("stale-1")
	f.waitForKeys(nodes...)

	owner.proxy.SetFault(nil)
	f.waitFor("the first owner", func() bool { return f.waitForOwner("shared") == owner })
	f.addKeys("stale-2")
	f.waitForKeys(nodes...)
}

func TestOwnerCrashesDuringRemoval(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]apiserver.Fault{
		"before the patch": {Drop: true},
		"during the patch": {Hang: true},
		"after the patch":  {DropResponse: true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, fastConfig)
			nodes, _ := f.startCluster(3)
			owner := f.waitForOwner("shared")
			patching := owner.injectFault(f.patchClass(), fault)
			f.addKeys("stale-1", "stale-2")
			f.waitFor("the patch", patching)
			owner.kill()
			f.waitForKeys(nodes...)
		})
	}
}

func TestNewOwnerRestartsGracePeriod(t *testing.T) {
	f := newFixture(t, "gracePeriod: 4s\nsweepInterval: 1s")
	f.createReport()
	nodes, _ := f.startCluster(2)
	owner := f.waitForOwner("shared")
	patching := owner.injectFault(f.patchClass(), apiserver.Fault{Hang: true})
	f.addKeys("stale")
	f.waitFor("the first grace period", patching)

	// lastUnowned is the latest time at which the resource had no owner. The new grace period cannot start earlier.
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
	if elapsed := time.Since(lastUnowned); elapsed < 4*time.Second {
		t.Errorf("the new owner removed the key after %s", elapsed)
	}
}

func TestUnavailableTargetDoesNotAffectOthers(t *testing.T) {
	const class = "GET widgets.broken.example.com"
	f := newFixture(t, "- {name: broken, resource: {group: broken.example.com, version: v1, resource: widgets}, namespace: default, names: [a, b, c, d], paths: [{path: status.nodes}]}", fastConfig)
	f.server.Install(t, apiserver.CRD{Group: "broken.example.com"}.YAML())
	nodes, agents := f.startCluster(3)
	states := map[*testAgent]*election.State{}
	for _, a := range agents {
		states[a] = a.state()
		a.proxy.SetFault(apiserver.On(class, apiserver.StatusFault(http.StatusInternalServerError, metav1.StatusReasonInternalError, "conversion webhook failed")))
	}
	f.waitForRequests(class, 30)
	f.addKeys("stale")
	f.waitForKeys(nodes...)
	for a, before := range states {
		if a.state() != before {
			t.Errorf("the election on %s changed from %+v to %+v", a.name, before, a.state())
		}
	}
}

// Four agents that all own the same resource remove only stale keys, because every write has preconditions.
func TestConcurrentOwners(t *testing.T) {
	f := newFixture(t, fastConfig)
	nodes := f.createNodes(4)
	f.createWidget("shared", nodes[0])
	f.startIsolatedAgents(nodes...)
	framework.Equal(t, len(f.ownersOf("shared")), 4)
	for i, node := range nodes {
		f.addKeys(fmt.Sprint("stale-a", i), fmt.Sprint("stale-b", i))
		f.addKeys(node)
		f.waitForKeys(nodes[:i+1]...)
	}
	f.waitForSweeps()
	f.assertKeys(nodes...)
	f.assertNoSweepWarnings()
}

// A member that is not in the Service's EndpointSlices is not elected, even if it has the gossip key and the top rank.
func TestUnverifiedMemberOwnsNothing(t *testing.T) {
	f := newFixture(t, fastConfig)
	f.service = "agents"
	nodes := gossip.Rank(f.createNodes(2), f.electionKey("shared"), 2)
	f.createWidget("shared", nodes...)
	unverified, verified := f.newAgent(nodes[0]), f.newAgent(nodes[1])
	f.server.Apply(t, f.namespace, fmt.Sprintf(`apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: agents, labels: {kubernetes.io/service-name: agents}}
addressType: IPv4
endpoints: [{nodeName: %s, addresses: [192.0.2.1]}]
`, verified.name))
	// The API server rejects loopback endpoints, so substitute the address in the response.
	list := string(f.server.GetJSON(t, "/apis/discovery.k8s.io/v1/namespaces/"+f.namespace+"/endpointslices"))
	unverified.writeConfig("mode: Report")
	for _, a := range f.agents {
		a.injectFault("LIST endpointslices.discovery.k8s.io", apiserver.Fault{
			Status: http.StatusOK, Header: http.Header{"Content-Type": {"application/json"}}, Body: strings.ReplaceAll(list, "192.0.2.1", verified.ip),
		})
		a.start()
	}
	f.waitForMembers(2)
	f.addKeys("stale")
	f.waitForKeys(nodes...)
	framework.Equal(t, verified.state().Active, []string{verified.name})
	// An agent that is missing from the EndpointSlices does not use them to exclude members.
	framework.Equal(t, len(unverified.state().Active), 2)
}
