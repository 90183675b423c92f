package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"runtime/pprof"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// A component that ignores its context must not block shutdown (nri-plugins#799).
func TestShutdownAbandonsStuckComponents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &Agent{log: zap.NewNop()}
		stages := newStages()
		a.config.Store(&appliedConfig{})
		all := []*stage{stages.work, stages.reporting, stages.base}
		for _, s := range all {
			s.start(func(context.Context) { <-t.Context().Done() })
		}
		start := time.Now()
		if err := a.shutdown(stages); err != nil || time.Since(start) > StopTimeout {
			t.Errorf("shutdown returned %v after %s", err, time.Since(start))
		}
		for i, s := range all {
			if s.ctx.Err() == nil {
				t.Errorf("stage %d was not stopped", i)
			}
		}
	})
}

func TestFirstComponentFailureIsReported(t *testing.T) {
	stages := newStages()
	for _, name := range []string{"first", "second"} {
		stages.fatal(name, func(context.Context) error { return io.EOF })(t.Context())
	}
	framework.Equal(t, (<-stages.failed).Error(), "first: EOF")
}

// TestShutdownOrder verifies that an agent becomes unready and stops its controller before it clears its entries, and
// that it is still a gossip member at that time.
func TestShutdownOrder(t *testing.T) {
	f := newFixture(t, fastConfig)
	f.target += ", clearOnStop: true"
	f.createReport()
	nodes := f.createNodes(2)
	f.createWidget("shared", nodes...)
	a := f.startAgents(nodes[0])[0]
	f.waitForReportedAgents(a.name)
	agent := a.agent
	a.proxy.SetFault(apiserver.On(f.patchClass(), &apiserver.Fault{Before: func(*http.Request) {
		if s := agent.status(); s.Ready || s.Active || s.Members != 1 {
			t.Errorf("got status %+v during cleanup, want an unready, inactive agent that is still a member", s)
		}
		if agent.controller.Load() != nil {
			t.Error("the agent still has a controller during cleanup")
		}
	}}))
	f.stopAgents(a)
	f.assertKeys(nodes[1])
	f.assertReportedAgents()
}

func TestClearOnStopReachesEveryOwner(t *testing.T) {
	f := newFixture(t, "gracePeriod: 1h\nsweepInterval: 1h")
	f.target = "clearOnStop: true"
	nodes := f.createNodes(3)
	f.createWidgetsPerOwner(nodes, 2, nodes...)
	agents := f.startAgents(nodes...)
	f.stopAgents(agents[0])
	f.assertKeys(nodes[1:]...)
	for _, a := range agents {
		framework.Equal(t, a.proxy.Counts()[f.patchClass()], 2)
	}
	f.stopAgents(agents[1:]...)
	f.assertKeys()
}

func TestClearOnStopInReportMode(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct{ options, target string }{
		"agent":  {options: "mode: Report"},
		"target": {target: ", mode: Report"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, fastConfig, test.options)
			f.target += ", clearOnStop: true" + test.target
			nodes, agents := f.startCluster(1)
			f.stopAgents(agents...)
			f.assertKeys(nodes...)
			f.assertPatches(0)
		})
	}
}

// TestClearOnStopFollowsRequestersMode stops two agents while the owner is in Enforce mode. The entry of the agent in
// Report mode is kept, and the other entry is cleared.
func TestClearOnStopFollowsRequestersMode(t *testing.T) {
	f := newFixture(t, fastConfig)
	f.target += ", clearOnStop: true"
	f.createReport()
	_, agents := f.startCluster(3)
	owner := f.waitForOwner("shared")
	others := without(agents, owner)
	others[0].writeConfig("mode: Report")
	others[0].waitForMode(status.Report)
	f.stopAgents(others...)
	f.assertKeys(owner.name, others[0].name)
	f.waitForTarget("shared", func(s *v1alpha1.TargetStatus) bool { return s.Removed == 1 })
}

func TestDuplicateAgentClearsNothing(t *testing.T) {
	f := newFixture(t, fastConfig)
	f.target += ", clearOnStop: true"
	f.createReport()
	nodes, agents := f.startCluster(2)
	f.waitForReportedAgents(nodes...)

	// A duplicate with the same name and IP cannot bind its port, and exits without writing anything.
	sameIP := f.newAgent(nodes[0])
	sameIP.ip = agents[0].ip
	sameIP.start()
	if err := sameIP.waitForExit(); err == nil || !strings.Contains(err.Error(), "in use") {
		t.Errorf("got %v, want a port conflict", err)
	}
	for _, r := range sameIP.proxy.Requests() {
		framework.Equal(t, r.Method, http.MethodGet)
	}

	// A duplicate with another IP detects the name conflict, and does not clear the node's entries when it stops.
	otherIP := f.newAgent(nodes[0])
	otherIP.start()
	f.waitFor("the name conflict", func() bool { return otherIP.hasStarted() && otherIP.agent.cluster.HasNameConflict() })
	if err := otherIP.stop(); !errors.As(err, new(*EntriesLeftError)) {
		t.Errorf("got %v, want an EntriesLeftError", err)
	}
	f.agents[nodes[0]] = agents[0]
	f.waitForSweeps()
	f.assertKeys(nodes...)
	f.assertReportedAgents(nodes...)
}

func TestShutdownWithoutAPIServer(t *testing.T) {
	f := newFixture(t, fastConfig)
	f.createReport()
	a := f.newAgent(f.createNode())
	a.start(func(o *Options) { o.clearTimeout, o.ownerTimeout = 0, 0 }) // StopTimeout assumes the defaults
	f.waitForReportedAgents(a.name)
	a.proxy.SetFault(apiserver.OnEach(&apiserver.Fault{Hang: true}))
	a.proxy.CutConnections()
	start := time.Now()
	if err := a.stop(); !errors.As(err, new(*EntriesLeftError)) || time.Since(start) > StopTimeout {
		t.Errorf("got %v after %s, want an EntriesLeftError within %s", err, time.Since(start), StopTimeout)
	}
}

func TestShutdownBeforeStartup(t *testing.T) {
	f := newFixture(t, fastConfig)
	a := f.newAgent(f.createNode())
	blocked := a.injectFault("GET namespaces", apiserver.Fault{Hang: true})
	a.start()
	f.waitFor("the first request", blocked)
	a.cancel()
	f.waitFor("the exit", func() bool {
		framework.Equal(t, a.agent.status().Ready, false)
		return len(a.result) > 0
	})
	f.stopAgents(a)
}

func TestReportOwnerCrashesDuringShutdown(t *testing.T) {
	f := newFixture(t, "gracePeriod: 1h\nsweepInterval: 2s")
	f.createReport()
	nodes, agents := f.startCluster(4)
	f.waitForReportedAgents(nodes...)
	owner := f.agents[agents[0].state().ReportOwner()]
	patching := owner.injectFault(patchReportClass, apiserver.Fault{Hang: true})
	others := without(agents, owner)
	for _, a := range others {
		a.cancel()
	}
	f.waitFor("the patch", patching)
	owner.kill()
	f.stopAgents(others...)
	f.assertReportedAgents(owner.name)
}

// A Node can be deleted and registered again while the writer of its entry keeps running.
func TestEntrySurvivesNodeReregistration(t *testing.T) {
	f := newFixture(t, fastConfig)
	nodes := f.createNodes(2)
	f.createWidget("shared", nodes...)
	f.server.PatchStatus(t, f.resource, f.namespace, "shared",
		fmt.Sprintf(`{"status": {"nodes": {%q: {"uid": "previous", "timestamp": "2020-01-01T00:00:00Z"}}}}`, nodes[0]))
	a := f.startAgents(nodes[0])[0]
	f.waitForSweeps()
	f.server.DeleteNode(t, a.name)
	f.stopAgents(a)
	f.assertKeys(nodes...)
	f.assertPatches(0)
}

func TestNoGoroutineLeaks(t *testing.T) {
	f := newFixture(t, fastConfig)
	f.createReport()
	nodes, agents := f.startCluster(2)
	agents[0].kill()
	agents[0].start()
	f.waitForMembers(2)
	f.stopAgents(agents[0])
	agents[1].kill()
	apiserver.Eventually(t, "all goroutines to exit", func() error {
		var profile strings.Builder
		if err := pprof.Lookup("goroutine").WriteTo(&profile, 1); err != nil {
			return err
		}
		for stack := range strings.SplitSeq(profile.String(), "\n\n") {
			labeled := slices.ContainsFunc(nodes, func(name string) bool { return strings.Contains(stack, strconv.Quote(name)) })
			if labeled && !strings.Contains(stack, "net/http.(*persistConn)") { // idle connections are pooled
				return errors.New(stack)
			}
		}
		return nil
	})
}

func TestShutdownSavesPendingNodes(t *testing.T) {
	f := newFixture(t)
	f.createReport()
	nodes, agents := f.startCluster(1)
	f.waitForReportedAgents(nodes...)
	agents[0].agent.history.AddKnown([]string{"just-deleted"}, time.Now())
	if err := agents[0].stop(); err != nil {
		t.Fatal(err)
	}
	if pending := f.getReport().PendingNodes; len(pending) != 1 || !pending[0].Known {
		t.Errorf("got pending nodes %+v, want one known name", pending)
	}
}
