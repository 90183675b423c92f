package noderecovery

import (
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework"
)

// TestActionsAreAnnounced verifies that each action happens when it was announced, and that nothing else is announced.
func TestActionsAreAnnounced(t *testing.T) {
	f := newFixture(t)
	f.enableTaintAndPruneAfter(10 * time.Minute)
	f.createFailedNode("dead")
	f.createNode("not-opted-in", corev1.ConditionUnknown, time.Hour)
	start, serverStart := f.now, f.serverNow
	upcoming := func(d time.Duration) (actions []string, due time.Duration) {
		for _, action := range f.advance(d).Upcoming {
			actions = append(actions, action.Action+" "+action.Node)
			due = f.now.Sub(start) + action.DueTime.Sub(serverStart)
		}
		return actions, due
	}

	actions, due := upcoming(0)
	framework.Equal(t, actions, []string{"Taint dead"})
	framework.Equal(t, due.Round(time.Minute), 2*time.Minute)
	f.advance(due - 5*time.Second)
	framework.Equal(t, f.taintsOf("dead"), "")

	actions, _ = upcoming(time.Minute)
	framework.Equal(t, actions, []string{"Prune dead"})
	f.advance(10 * time.Minute)
	framework.Equal(t, f.nodeExists("dead"), false)
	actions, _ = upcoming(10 * time.Minute)
	framework.Equal(t, actions, nil)
}

// TestWhatIsAnnounced verifies that an action is announced exactly if it follows once the waits and the pause have ended.
func TestWhatIsAnnounced(t *testing.T) {
	for name, tc := range map[string]struct {
		setUp     func(*fixture)
		elapsed   time.Duration
		decision  string
		announced bool
	}{
		"waiting":     {setUp: func(*fixture) {}, decision: "Keep/BelowThreshold", announced: true},
		"Report mode": {setUp: func(f *fixture) { f.options.Mode = status.Report }, decision: "Keep/BelowThreshold"},
		"no proof":    {setUp: func(f *fixture) { f.options.Policy.ConfirmByLabel = false }, decision: "Keep/BelowThreshold"},
		"paused, and due": {
			setUp: func(f *fixture) {
				f.mergePatch(v1alpha1.SweepReports, f.options.Report, `{"metadata": {"annotations": {"`+v1alpha1.PausedAnnotation+`": ""}}}`)
			},
			elapsed: 11 * time.Minute, decision: "Refuse/Paused", announced: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			tc.setUp(f)
			f.restart()
			f.createFailedNode("dead")
			report := f.advance(tc.elapsed)
			f.expectDecision(report, "dead", tc.decision)
			framework.Equal(t, len(report.Upcoming) == 1, tc.announced)
		})
	}
}
