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

func TestReportModeAnnouncesNothing(t *testing.T) {
	f := newFixture(t)
	f.options.Mode = status.Report
	f.restart()
	f.createFailedNode("dead")
	report := f.advance(0)
	f.expectDecision(report, "dead", "Keep/BelowThreshold")
	framework.Equal(t, report.Upcoming, []v1alpha1.UpcomingAction(nil))
}
