package noderecovery

import (
	"fmt"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestActionsAreAnnounced verifies that each action happens when it was announced, and that nothing else is announced.
func TestActionsAreAnnounced(t *testing.T) {
	f := newFixture(t)
	f.enableTaintAndPruneAfter(10 * time.Minute)
	f.createFailedNode("dead")
	f.createNode("not-opted-in", corev1.ConditionUnknown, time.Hour)
	start, serverStart := f.now, f.serverNow
	upcoming := func(report status.TargetReport) (actions []string) {
		for _, action := range report.Upcoming {
			due := f.now.Sub(start) + action.DueTime.Sub(serverStart)
			actions = append(actions, fmt.Sprint(action.Action, " ", action.Node, " at ", due.Round(time.Minute)))
		}
		return actions
	}

	framework.Equal(t, upcoming(f.advance(0)), []string{"Taint dead at 2m0s", "Prune dead at 10m0s"})
	f.advance(2*time.Minute - 5*time.Second)
	framework.Equal(t, f.taintsOf("dead"), "")

	// The deletion stays announced in the report of the taint itself.
	framework.Equal(t, upcoming(f.reconcileUntil(func() bool { return f.taintsOf("dead") != "" })), []string{"Prune dead at 10m0s"})
	f.advance(7 * time.Minute)
	framework.Equal(t, f.nodeExists("dead"), true)
	framework.Equal(t, upcoming(f.reconcileUntil(func() bool { return !f.nodeExists("dead") })), nil)
	framework.Equal(t, upcoming(f.advance(10*time.Minute)), nil)
}

// TestRackIsAnnounced fails three times as many Nodes as the pruner can watch. The machines of most are deleted.
func TestRackIsAnnounced(t *testing.T) {
	f := newFixture(t)
	machines := apiserver.CRD{Group: apiserver.Unique("rack") + ".example.com", ClusterScoped: true}
	f.server.Install(t, machines.YAML())
	createMachine := func(name string) {
		f.applyf("", "{apiVersion: %s/v1, kind: Widget, metadata: {name: %s}, spec: {providerID: 'x://%[2]s'}}", machines.Group, name)
	}
	f.options.Infrastructure = []InfrastructureSource{{Resource: machines.GVR(), ProviderID: document.FieldPath{"spec", "providerID"}}}
	f.options.Policy.MaxUnhealthy, f.options.Policy.TaintAfter, f.options.Policy.PruneAfter = 100, 8*time.Minute, 0
	f.restart()
	var rack []string
	for i := range 3 * maxWatched {
		name := fmt.Sprintf("rack-%02d", i)
		rack = append(rack, name)
		f.createFailedNode(name)
		f.mergePatch(apiserver.Nodes, name, `{"spec": {"providerID": "x://`+name+`"}}`)
		createMachine(name)
	}
	announced := func(report status.TargetReport) []string {
		names := sets.New[string]()
		for _, action := range report.Upcoming {
			names.Insert(action.Node)
		}
		return sets.List(names)
	}

	// The first run checks every Node, so that a first turn can already lead to an action.
	framework.Equal(t, len(announced(f.advance(0))), 0)
	framework.Equal(t, len(f.proxy.Matching("GET leases.coordination.k8s.io")), len(rack))

	deleted := rack[:v1alpha1.MaxUpcoming-1] // leaves room for a wrong announcement
	for _, name := range deleted {
		f.server.Delete(t, machines.GVR(), "", name)
	}
	f.advance(3*time.Minute + 30*time.Second)
	for range 4 {
		framework.Equal(t, announced(f.advance(time.Minute)), deleted)
	}

	// Just before the taints are due, all but one of the last results become wrong.
	for _, name := range deleted[1:] {
		createMachine(name)
	}
	framework.Equal(t, len(announced(f.advance(4*time.Minute))), 0)
	framework.Equal(t, f.taintsOf(deleted[0]), ownTaintString)
	framework.Equal(t, len(f.proxy.Matching("PATCH nodes")), 1)
}

// setPause sets the annotation that pauses node recovery to a JSON value. null removes it.
func (f *fixture) setPause(value string) {
	f.mergePatch(v1alpha1.SweepReports, f.options.Report, `{"metadata": {"annotations": {"`+v1alpha1.PausedAnnotation+`": `+value+`}}}`)
}

// TestWhatIsAnnounced verifies that an action is announced exactly if it follows once the waits and the pause have ended.
func TestWhatIsAnnounced(t *testing.T) {
	withTaint := func(setUp func(*fixture)) func(*fixture) {
		return func(f *fixture) {
			f.options.Policy.TaintAfter = 2 * time.Minute
			setUp(f)
		}
	}
	pause := func(f *fixture) { f.setPause(`""`) }
	for name, tc := range map[string]struct {
		setUp     func(*fixture)
		elapsed   time.Duration
		decision  string
		announced []string
	}{
		"waiting":         {setUp: func(*fixture) {}, decision: "Keep/BelowThreshold", announced: []string{"Prune"}},
		"Report mode":     {setUp: func(f *fixture) { f.options.Mode = status.Report }, decision: "Keep/BelowThreshold"},
		"no proof":        {setUp: func(f *fixture) { f.options.Policy.ConfirmByLabel = false }, decision: "Keep/BelowThreshold"},
		"paused, and due": {setUp: pause, elapsed: 11 * time.Minute, decision: "Refuse/Paused", announced: []string{"Prune"}},
		"paused, and both are due": {
			setUp: withTaint(pause), elapsed: 11 * time.Minute, decision: "Refuse/Paused", announced: []string{"Taint", "Prune"},
		},
		"no deletion is configured": {
			setUp: withTaint(func(f *fixture) { f.options.Policy.PruneAfter = 0 }), decision: "Keep/BelowThreshold", announced: []string{"Taint"},
		},
		"the deletion would be refused": {
			setUp:    withTaint(func(f *fixture) { f.options.Policy.MinReadyEtcdMembers = 99 }),
			decision: "Keep/BelowThreshold", announced: []string{"Taint"},
		},
		"the taint fails, and is retried": {
			setUp:   withTaint(func(f *fixture) { f.proxy.SetFault(apiserver.On("PATCH nodes", forbidden("denied"))) }),
			elapsed: 3 * time.Minute, decision: "Keep/Unconfirmed", announced: []string{"Taint", "Prune"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			tc.setUp(f)
			f.restart()
			f.createFailedNode("dead")
			report := f.advance(tc.elapsed)
			f.expectDecision(report, "dead", tc.decision)
			var announced []string
			for _, action := range report.Upcoming {
				announced = append(announced, action.Action)
			}
			framework.Equal(t, announced, tc.announced)
		})
	}
}

// TestRefusedNodeIsCheckedAgain verifies that an action follows within a minute of the end of a refusal, although no Node has
// changed. A Node that has not opted in must cause no further lists.
func TestRefusedNodeIsCheckedAgain(t *testing.T) {
	f := newFixture(t)
	f.options.Interval = time.Hour
	f.enableTaintWithoutPrune()
	f.createNode("dead", corev1.ConditionUnknown, time.Hour)
	f.expectDecision(f.advance(5*time.Minute), "dead", "Refuse/NotOptedIn")
	framework.Equal(t, len(f.reports), 1)

	f.setPause(`""`)
	f.optIn("dead")
	f.recovery.ListSoon() // as the watch does
	f.expectDecision(f.advance(5*time.Minute), "dead", "Refuse/Paused")
	f.setPause("null")
	f.advance(time.Minute)
	framework.Equal(t, f.taintsOf("dead") != "", true)
}
