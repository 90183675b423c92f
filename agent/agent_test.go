package agent

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/agent/server"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// objectsFixture adds the target "gadgets", which has one object per node.
type objectsFixture struct {
	*fixture
	crd apiserver.CRD
}

// withGadgets installs the CRD of Gadgets, and adds a target that deletes each Gadget whose node no longer exists.
func withGadgets(f *fixture) *objectsFixture {
	f.Helper()
	crd := apiserver.CRD{Group: apiserver.Unique("objects") + ".example.com", Kind: "Gadget", Plural: "gadgets", ClusterScoped: true}
	f.options += fmt.Sprintf(`
objects:
- name: gadgets
  resource: {group: %s, version: v1, resource: gadgets}
  nodeName: {label: example.com/node}
  trusted: true`, crd.Group)
	f.server.Install(f, crd.YAML())
	return &objectsFixture{fixture: f, crd: crd}
}

// createGadgets creates a Gadget named of-NODE for each node, with a label that holds the node's name.
func (f *objectsFixture) createGadgets(nodes ...string) {
	f.Helper()
	const manifest = "apiVersion: %s/v1\nkind: Gadget\nmetadata: {name: of-%s, labels: {example.com/node: %s}}\n"
	for _, node := range nodes {
		f.server.Apply(f, "", fmt.Sprintf(manifest, f.crd.Group, node, node))
	}
}

// waitForGadgets waits until exactly the given nodes have a Gadget.
func (f *objectsFixture) waitForGadgets(nodes ...string) {
	f.Helper()
	apiserver.Eventually(f.T, "Gadgets", func() error {
		list, err := f.server.Dynamic().Resource(f.crd.GVR()).List(f.Context(), metav1.ListOptions{})
		if err != nil {
			return err
		}
		var got []string
		for _, obj := range list.Items {
			got = append(got, strings.TrimPrefix(obj.GetName(), "of-")) // createGadgets names them of-NODE
		}
		return diffNames(got, nodes)
	})
}

// TestRemovesOnlyStaleState verifies that the agents remove the keys and the objects of nodes that do not exist, and
// keep all others.
func TestRemovesOnlyStaleState(t *testing.T) {
	f := withGadgets(newFixture(t, "gracePeriod: 1s\nsweepInterval: 1h"))
	nodes := f.createNodes(4) // only the first two have an agent
	f.createWidget("shared", append(nodes, "stale")...)
	f.createGadgets(append(nodes, "stale")...)
	f.startAgents(nodes[:2]...)
	f.waitForKeys(nodes...)
	f.waitForGadgets(nodes...)
	f.waitForEvent(f.namespace, "shared", string(verdict.NodeNotFound))

	// The deletion of a Node triggers a sweep. The next periodic one is an hour away.
	f.server.DeleteNode(t, nodes[3])
	f.waitForKeys(nodes[:3]...)
	f.waitForGadgets(nodes[:3]...)
}

// TestEnforceAndPause runs an agent that enforces one of two targets, is paused, and resumes with both. The agent's view,
// its metrics and the SweepReport must follow.
func TestEnforceAndPause(t *testing.T) {
	f := withGadgets(newFixture(t, fastConfig))
	f.createReport()
	a := f.newAgent(f.createNode())
	f.createWidget("shared", a.name, "first")
	f.createGadgets(a.name, "first")
	waitForModes := func(paused bool, shared, gadgets v1alpha1.Mode) {
		t.Helper()
		for name, mode := range map[string]v1alpha1.Mode{"shared": shared, "gadgets": gadgets} {
			f.waitForTarget(name, func(s *v1alpha1.TargetStatus) bool { return len(s.Owners) == 1 && s.Mode == mode })
		}
		f.waitForReport(func(s *v1alpha1.SweepReportStatus) bool { return s.Paused == paused && s.Mode == shared })
		targets := a.agent.targets()
		framework.Equal(t, []any{a.agent.status().Paused, targets[0].Mode, targets[1].Mode}, []any{paused, shared, gadgets})
		metrics := serveGet(t, a.agent.metrics.Handler(), "/metrics")
		framework.Equal(t, strings.Contains(metrics, "\nunstale_paused 1"), paused)
		framework.Equal(t, strings.Contains(metrics, `unstale_target_enforced{target="shared"} 1`), shared == v1alpha1.Enforce)
	}
	waitUntilDue := func(target, key string) {
		t.Helper()
		f.waitFor("the verdict Remove in "+target, func() bool {
			return strings.Contains(getDebug(t, a.agent, "decisions?target="+target+"&key="+key), `"verdict": "Remove"`)
		})
	}

	a.writeConfig("enforce: [shared]")
	a.start()
	waitForModes(false, v1alpha1.Enforce, v1alpha1.Report)
	waitUntilDue("gadgets", "first")
	f.waitForKeys(a.name)

	a.writeConfig("enforce: [shared, gadgets]", "paused: true")
	waitForModes(true, v1alpha1.Report, v1alpha1.Report)
	f.addKeys("second")
	waitUntilDue("shared", "second")
	f.assertKeys(a.name, "second")
	f.waitForGadgets(a.name, "first")

	a.writeConfig("enforce: [shared, gadgets]")
	waitForModes(false, v1alpha1.Enforce, v1alpha1.Enforce)
	f.waitForKeys(a.name)
	f.waitForGadgets(a.name)
	framework.Equal(t, a.stop(), nil) // if the cleanup killed it, it would keep trying to save its history for a minute
}

// TestConcurrentOwners runs two agents that cannot see each other, so that both own everything. A node returns while
// their writes are in flight. They must still remove only stale state, because every write has preconditions.
func TestConcurrentOwners(t *testing.T) {
	f := withGadgets(newFixture(t, fastConfig))
	nodes := f.createNodes(2)
	returning := apiserver.Unique("returning")
	f.createWidget("shared", append(nodes, returning, "stale")...)
	f.createGadgets(append(nodes, returning, "stale")...)

	// Hold each agent's patches of the Widget, and its deletions of the returning node's Gadget.
	release := make(chan struct{})
	hold := &apiserver.Fault{Before: func(*http.Request) {
		select {
		case <-release:
		case <-t.Context().Done():
		}
	}}
	for _, node := range nodes {
		a := f.newAgent(node)
		f.peers = nil // newAgent has added the agent to the peers
		var patching, deleting atomic.Bool
		a.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
			switch {
			case apiserver.Class(r) == f.patchWidgetClass():
				patching.Store(true)
			case r.Method == http.MethodDelete && strings.HasSuffix(r.URL.Path, returning):
				deleting.Store(true)
			default:
				return nil
			}
			return hold
		})
		a.start()
		f.waitFor("the writes of "+node, func() bool { return patching.Load() && deleting.Load() })
	}

	// The node returns, rewrites its entry and recreates its object.
	f.server.CreateNodes(t, returning)
	f.server.PatchStatus(t, f.resource, f.namespace, "shared", fmt.Sprintf(`{"status": {"nodes": {%q: {"uid": "new"}}}}`, returning))
	f.server.Delete(t, f.crd.GVR(), "", "of-"+returning)
	f.createGadgets(returning)

	close(release)
	isPendingWrite := func(r apiserver.Request) bool { return r.Method != http.MethodGet && !r.Done }
	for _, a := range f.agents {
		f.waitFor("the held writes", func() bool { return !slices.ContainsFunc(a.proxy.Requests(), isPendingWrite) })
	}
	f.waitForKeys(append(nodes, returning)...)
	f.waitForGadgets(append(nodes, returning)...)
}

// TestReadiness verifies that an agent is unready only while it starts. In particular, an
// ineligible agent stays ready, or a partition could change which side is the majority.
func TestReadiness(t *testing.T) {
	f := newFixture(t, fastConfig)
	f.createReport()
	a := f.newAgent(f.createNode())
	a.debugAddress = a.ip + ":7950"
	f.createWidget("shared", a.name)
	waitForProbe := func(want int) {
		t.Helper()
		f.waitFor(fmt.Sprint("status ", want, " from /readyz"), func() bool {
			response, err := http.Get("http://" + a.debugAddress + "/readyz")
			if err != nil {
				return false
			}
			defer response.Body.Close()
			return response.StatusCode == want
		})
	}

	a.proxy.SetFault(apiserver.OnEach(forbidden))
	a.start()
	waitForProbe(http.StatusServiceUnavailable)
	showsHealth := func(health v1alpha1.Health) bool {
		return strings.Contains(serveGet(t, a.agent.Handler(), "/"), ">"+string(health)+"</dd>")
	}
	framework.Equal(t, showsHealth(v1alpha1.Unknown), true)
	a.proxy.SetFault(nil)
	waitForProbe(http.StatusOK)
	f.waitFor("a healthy status page", func() bool { return showsHealth(v1alpha1.Healthy) })

	// The agent becomes ineligible, and rejects a configuration.
	a.proxy.SetFault(apiserver.OnEach(forbidden))
	f.waitFor("an ineligible agent", func() bool { return !a.agent.status().Eligible })
	framework.Equal(t, strings.Contains(serveGet(t, a.agent.Handler(), "/"), "this agent is ineligible"), true)
	a.writeConfig("enforce: [typo]")
	isRejection := func(c server.Condition) bool { return c.Name == "configuration" }
	f.waitFor("both problems", func() bool {
		s := a.agent.status()
		return !s.Eligible && slices.ContainsFunc(s.Conditions, isRejection)
	})
	if s := a.agent.status(); !s.Ready || s.Active {
		t.Errorf("got status %+v, want ready and inactive", s)
	}
}

// TestWaitForClusterUID makes the first request for the kube-system namespace fail in various ways. The agent must log
// a warning, retry, and return the real UID.
func TestWaitForClusterUID(t *testing.T) {
	type response struct {
		code int
		body string
	}
	for name, first := range map[string]response{
		"401":          {code: http.StatusUnauthorized},
		"403":          {code: http.StatusForbidden},
		"404":          {code: http.StatusNotFound},
		"HTML":         {code: http.StatusOK, body: "<html>"},
		"other object": {code: http.StatusOK, body: `{"metadata":{"name":"other","uid":"1"}}`},
		"no UID":       {code: http.StatusOK, body: `{"metadata":{"name":"kube-system"}}`},
		"timeout":      {},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				next := first
				api := apiserver.HandlerConfig(func(w http.ResponseWriter, r *http.Request) {
					framework.Equal(t, r.Method+" "+r.URL.Path, "GET /api/v1/namespaces/kube-system")
					current := next
					next = response{code: http.StatusOK, body: `{"metadata":{"name":"kube-system","uid":"real"}}`}
					if current.code == 0 {
						<-r.Context().Done()
						return
					}
					w.WriteHeader(current.code)
					io.WriteString(w, current.body)
				})
				client, err := kube.NewClient(api, "test")
				if err != nil {
					t.Fatal(err)
				}
				core, warnings := observer.New(zap.WarnLevel)
				agent := &Agent{client: client, log: zap.New(core)}

				uid, _ := agent.waitForClusterUID(t.Context())
				framework.Equal(t, uid, "real")
				framework.Equal(t, warnings.Len(), 1)
			})
		})
	}
}
