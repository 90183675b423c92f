package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"runtime/pprof"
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

// TestShutdownAbandonsStuckComponents verifies that shutdown cancels every stage and returns within StopTimeout, even if
// the components ignore the cancellation (nri-plugins#799).
func TestShutdownAbandonsStuckComponents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &Agent{log: zap.NewNop()}
		stages := newStages()
		a.config.Store(&appliedConfig{})
		all := []*stage{stages.work, stages.reporting, stages.base}
		for _, s := range all {
			// This component ignores its own context, and returns only when the test ends.
			s.start(func(context.Context) { <-t.Context().Done() })
		}

		start := time.Now()
		err := a.shutdown(stages)
		if err != nil || time.Since(start) > StopTimeout {
			t.Errorf("shutdown returned %v after %s", err, time.Since(start))
		}
		for i, s := range all {
			if s.ctx.Err() == nil {
				t.Errorf("stage %d was not stopped", i)
			}
		}
	})
}

// TestFirstComponentFailureIsReported verifies that if two components fail, the first error is reported with the name
// of its component, and the second does not block.
func TestFirstComponentFailureIsReported(t *testing.T) {
	stages := newStages()
	fail := func(context.Context) error { return io.EOF }
	for _, name := range []string{"first", "second"} {
		run := stages.fatal(name, fail)
		run(t.Context())
	}

	err := <-stages.failed
	framework.Equal(t, err.Error(), "first: EOF")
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

	// Inspect the agent at the moment at which it sends the patch that clears its entry from the Widget.
	agent := a.agent // stopAgents resets the field
	inspectAgent := func(*http.Request) {
		// This is the only agent, so one member means that it is still in the member list.
		if s := agent.status(); s.Ready || s.Active || s.Members != 1 {
			t.Errorf("got status %+v during cleanup, want an unready, inactive agent that is still a member", s)
		}
		if agent.controller.Load() != nil {
			t.Error("the agent still has a controller during cleanup")
		}
	}
	a.proxy.SetFault(apiserver.On(f.patchWidgetClass(), &apiserver.Fault{Before: inspectAgent}))

	// Only the key of the Node without an agent remains, and the SweepReport lists no agents.
	f.stopAgents(a)
	f.assertKeys(nodes[1])
	f.assertReportedAgents()
}

// TestClearOnStopReachesEveryOwner verifies that a stopping agent's entry is cleared from every resource of a
// clearOnStop target, when those resources have different owners.
func TestClearOnStopReachesEveryOwner(t *testing.T) {
	const perOwner = 2 // Widgets
	f := newFixture(t, "gracePeriod: 1h\nsweepInterval: 1h")
	f.target = "clearOnStop: true" // without names, the target covers all Widgets
	nodes := f.createNodes(3)
	f.createWidgetsPerOwner(nodes, perOwner, nodes...)
	agents := f.startAgents(nodes...)

	// One agent stops. Each owner, including that agent, patches its own Widgets.
	f.stopAgents(agents[0])
	f.assertKeys(nodes[1:]...)
	for _, a := range agents {
		framework.Equal(t, a.patchCount(), perOwner)
	}

	// The remaining agents stop at the same time, and leave no keys behind.
	f.stopAgents(agents[1:]...)
	f.assertKeys()
}

// TestClearOnStopInReportMode verifies that a stopping agent keeps its entry if it or the target is in Report mode.
func TestClearOnStopInReportMode(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		options string // top-level YAML
		target  string // appended to the fields of the target, in YAML flow style
	}{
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

	reportOnly := others[0]
	reportOnly.writeConfig("mode: Report")
	reportOnly.waitForMode(status.Report)

	f.stopAgents(others...)
	f.assertKeys(owner.name, reportOnly.name)
	f.waitForTarget("shared", func(s *v1alpha1.TargetStatus) bool { return s.Removed == 1 })
}

// TestDuplicateAgentClearsNothing starts a second agent for a node that already has one. When the duplicate exits, it
// must not clear the node's entries, which the original agent still needs.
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
	err := sameIP.waitForExit()
	if err == nil || !strings.Contains(err.Error(), "in use") {
		t.Errorf("got %v, want a port conflict", err)
	}
	for _, r := range sameIP.proxy.Requests() {
		framework.Equal(t, r.Method, http.MethodGet)
	}

	// A duplicate with another IP detects the name conflict, and does not clear the node's entries when it stops.
	otherIP := f.newAgent(nodes[0])
	otherIP.start()
	f.waitFor("the name conflict", func() bool { return otherIP.hasStarted() && otherIP.agent.cluster.HasNameConflict() })
	err = otherIP.stop()
	if !isEntriesLeftError(err) {
		t.Errorf("got %v, want an EntriesLeftError", err)
	}

	// The duplicates replaced the original agent in f.agents. Restore the original, so that waitForSweeps counts the
	// original's requests.
	f.agents[nodes[0]] = agents[0]
	f.waitForSweeps()
	f.assertKeys(nodes...)
	f.assertReportedAgents(nodes...)
}

func isEntriesLeftError(err error) bool {
	var entriesLeft *EntriesLeftError
	return errors.As(err, &entriesLeft)
}

// TestShutdownWithoutAPIServer verifies that an agent whose API requests hang still exits within StopTimeout, and
// reports that it could not clear its entries.
func TestShutdownWithoutAPIServer(t *testing.T) {
	f := newFixture(t, fastConfig)
	f.createReport()
	a := f.newAgent(f.createNode())
	a.start(func(o *Options) {
		// Use the default timeouts, which StopTimeout assumes.
		o.clearTimeout = 0
		o.ownerTimeout = 0
	})
	f.waitForReportedAgents(a.name)

	a.proxy.SetFault(apiserver.OnEach(&apiserver.Fault{Hang: true}))
	a.proxy.CutConnections()

	start := time.Now()
	err := a.stop()
	elapsed := time.Since(start)
	if !isEntriesLeftError(err) || elapsed > StopTimeout {
		t.Errorf("got %v after %s, want an EntriesLeftError within %s", err, elapsed, StopTimeout)
	}
}

// TestShutdownBeforeStartup stops an agent that is still waiting for its first response from the API server. It must
// exit cleanly, and never report that it is ready.
func TestShutdownBeforeStartup(t *testing.T) {
	f := newFixture(t, fastConfig)
	a := f.newAgent(f.createNode())
	blocked := a.injectFault("GET namespaces", apiserver.Fault{Hang: true})
	a.start()
	f.waitFor("the first request", blocked)

	// Check readiness on every poll until Run has returned. stopAgents then verifies that it returned no error.
	a.cancel()
	f.waitFor("the exit", func() bool {
		framework.Equal(t, a.agent.status().Ready, false)
		return a.hasExited()
	})
	f.stopAgents(a)
}

// TestReportOwnerCrashesDuringShutdown kills the owner of the SweepReport while the owner is removing the keys of
// stopping agents. Those keys must still be removed from the report.
func TestReportOwnerCrashesDuringShutdown(t *testing.T) {
	f := newFixture(t, "gracePeriod: 1h\nsweepInterval: 2s")
	f.createReport()
	nodes, agents := f.startCluster(4)
	f.waitForReportedAgents(nodes...)

	// All other agents start to shut down, and the owner's write to the report hangs.
	owner := f.agents[agents[0].state().ReportOwner()]
	hasSentPatch := owner.injectFault(patchReportClass, apiserver.Fault{Hang: true})
	others := without(agents, owner)
	for _, a := range others {
		a.cancel()
	}
	f.waitFor("the patch", hasSentPatch)

	// After the crash, they still exit cleanly. Only the key of the crashed owner remains.
	owner.kill()
	f.stopAgents(others...)
	f.assertReportedAgents(owner.name)
}

// TestEntrySurvivesNodeReregistration verifies that an agent keeps its node's entry in two cases:
//   - The entry has an old UID and timestamp.
//   - The Node is deleted just before the agent stops.
//
// Neither case shows that the entry is stale. A Node can be deleted and registered again while the entry's writer keeps
// running.
func TestEntrySurvivesNodeReregistration(t *testing.T) {
	f := newFixture(t, fastConfig)
	nodes := f.createNodes(2)
	f.createWidget("shared", nodes...)
	f.server.PatchStatus(t, f.resource, f.namespace, "shared",
		fmt.Sprintf(`{"status": {"nodes": {%q: {"uid": "previous", "timestamp": "2020-01-01T00:00:00Z"}}}}`, nodes[0]))

	// The sweeps keep the entry despite its old UID and timestamp.
	a := f.startAgents(nodes[0])[0]
	f.waitForSweeps()

	// The shutdown keeps it too, although the Node is gone.
	f.server.DeleteNode(t, a.name)
	f.stopAgents(a)
	f.assertKeys(nodes...)
	f.assertPatches(0)
}

// TestNoGoroutineLeaks verifies that no goroutine of an agent outlives it, whether it is killed or stops cleanly.
func TestNoGoroutineLeaks(t *testing.T) {
	f := newFixture(t, fastConfig)
	f.createReport()
	nodes, agents := f.startCluster(2)

	// Kill and restart one agent, so that the check also covers its first run.
	agents[0].kill()
	agents[0].start()
	f.waitForMembers(2)

	f.stopAgents(agents[0])
	agents[1].kill()
	apiserver.Eventually(t, "all goroutines to exit", func() error { return checkNoGoroutines(nodes) })
}

// checkNoGoroutines returns an error if any of the named agents still has a goroutine. The error contains the
// goroutine's stack. An agent's goroutines carry a profiler label from testAgent.start.
func checkNoGoroutines(agents []string) error {
	const textWithLabels = 1 // the debug argument of WriteTo
	var profile strings.Builder
	if err := pprof.Lookup("goroutine").WriteTo(&profile, textWithLabels); err != nil {
		return err
	}

	for stack := range strings.SplitSeq(profile.String(), "\n\n") {
		if strings.Contains(stack, "net/http.(*persistConn)") {
			continue // idle connections are pooled
		}
		for _, name := range agents {
			if strings.Contains(stack, strconv.Quote(name)) {
				return errors.New(stack)
			}
		}
	}
	return nil
}

// TestShutdownSavesPendingNodes verifies that a stopping agent flushes its history of deleted nodes to
// status.pendingNodes of the SweepReport. The next owner needs it to recognize the names of Nodes that it never saw.
func TestShutdownSavesPendingNodes(t *testing.T) {
	f := newFixture(t)
	f.createReport()
	nodes, agents := f.startCluster(1)
	f.waitForReportedAgents(nodes...)

	// Add the name directly to the agent's history, as if it had just seen that Node being deleted.
	agents[0].agent.history.AddKnown([]string{"just-deleted"}, time.Now())
	if err := agents[0].stop(); err != nil {
		t.Fatal(err)
	}

	if pending := f.getReport().PendingNodes; len(pending) != 1 || !pending[0].Known {
		t.Errorf("got pending nodes %+v, want one known name", pending)
	}
}
