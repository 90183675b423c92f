package telemetry

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/tools/record"

	"github.com/unstale/unstale/agent/noderecovery"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework"
)

// newTestRecorder returns a Recorder that sends each Event to the given channel as "TYPE REASON MESSAGE". If the
// channel is nil, the Recorder drops Events.
func newTestRecorder(m *Metrics, events chan string) *Recorder {
	return NewRecorder(Options{
		Metrics:     m,
		Events:      &record.FakeRecorder{Events: events},
		OnDecisions: func(time.Time, string, string, string, []verdict.Finding) {},
		ReportName:  func() string { return "" },
		Logger:      zap.NewNop(),
	})
}

// TestReconcileEmitsEventsOnce verifies that a warning and a removal each cause one Event. A second reconcile repeats
// the warning, and must cause no further Event.
func TestReconcileEmitsEventsOnce(t *testing.T) {
	events := make(chan string, 10)
	r := newTestRecorder(NewMetrics("test"), events)
	widget := status.ResourceReport{
		Type:    metav1.TypeMeta{Kind: "Widget"},
		Entries: 2,
		Removed: 1,
		Findings: []verdict.Finding{
			{Key: "a", Verdict: verdict.Keep, Reason: verdict.AgentWithoutNode, Message: "message"},
			{Key: "b", Verdict: verdict.Remove, Reason: verdict.NodeNotFound, Removed: true},
		},
	}
	first := &status.TargetReport{Target: "nri", Resources: []status.ResourceReport{widget}}
	second := new(first.WithoutRemoved())

	r.RecordReconcile(nil, first, 0)
	r.RecordReconcile(first, second, 0)

	close(events)
	var got []string
	for event := range events {
		got = append(got, event)
	}
	framework.Equal(t, got, []string{
		"Warning AgentWithoutNode a: message",
		"Normal NodeNotFound removed the state of 1 node (target nri): b",
	})
}

func TestEventSaysThatRemovalCompletesDeletion(t *testing.T) {
	events := make(chan string, 1)
	widget := status.ResourceReport{
		Type: metav1.TypeMeta{Kind: "Widget"},
		Findings: []verdict.Finding{
			{Key: "a", Verdict: verdict.Remove, Reason: verdict.NodeNotFound, Message: status.CompletesDeletion, Removed: true},
			{Key: "b", Verdict: verdict.Remove, Reason: verdict.NodeNotFound, Removed: true}, // a label
		},
	}
	newTestRecorder(NewMetrics("test"), events).emitChanges(&status.TargetReport{Target: "falco"}, &widget, widget.Findings)
	framework.Equal(t, <-events, "Normal NodeNotFound removed the state of 2 nodes (target falco): a, b; "+status.CompletesDeletion)
}

// TestRefusalIsRepeatedHourly verifies that a refused node recovery causes an Event when it is new, when its reason changes,
// and an hour after the previous Event.
func TestRefusalIsRepeatedHourly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		events := make(chan string, 10)
		r := newTestRecorder(NewMetrics("test"), events)
		for _, step := range []struct {
			name       string
			delay      time.Duration // since the previous step
			reason     verdict.Reason
			wantEvents int // in total
		}{
			{name: "first refusal", reason: verdict.AgentRunning, wantEvents: 1},
			{name: "just under an hour", delay: 59 * time.Minute, reason: verdict.AgentRunning, wantEvents: 1},
			{name: "one hour", delay: time.Minute, reason: verdict.AgentRunning, wantEvents: 2},
			{name: "within the second hour", delay: 30 * time.Minute, reason: verdict.AgentRunning, wantEvents: 2},
			{name: "new reason", delay: time.Minute, reason: noderecovery.MachineExists, wantEvents: 3},
			{name: "new reason restarts the hour", delay: 30 * time.Minute, reason: noderecovery.MachineExists, wantEvents: 3},
		} {
			time.Sleep(step.delay) // advances the fake clock
			refusal := verdict.Finding{Key: "n2", Verdict: noderecovery.Refuse, Reason: step.reason}
			report := &status.TargetReport{
				Kind:      noderecovery.Kind,
				Resources: []status.ResourceReport{{Findings: []verdict.Finding{refusal}}},
			}
			r.RecordSweep(report, 0)
			if len(events) != step.wantEvents {
				t.Errorf("%s: got %d Events, want %d", step.name, len(events), step.wantEvents)
			}
		}
	})
}

func TestRecoveryActionsAreCounted(t *testing.T) {
	m := NewMetrics("test")
	findings := []verdict.Finding{
		{Key: "n1", Verdict: noderecovery.Prune, Done: true},
		{Key: "n2", Verdict: noderecovery.Prune}, // only reported
	}
	report := &status.TargetReport{Kind: noderecovery.Kind, Resources: []status.ResourceReport{{Findings: findings}}}
	newTestRecorder(m, nil).RecordSweep(report, 0)

	const series = `unstale_node_recovery_actions_total{action="Prune"}`
	assertSamples(t, m, series, series+" 1")
}

// TestRemovalMessage verifies that the message of an Event limits the number and the total length of the listed keys. The
// limit on their number, maxEventKeys, is 10.
func TestRemovalMessage(t *testing.T) {
	longKey := strings.Repeat("x", maxEventKeysLength+100)
	for name, tc := range map[string]struct {
		keys []string
		want string
	}{
		"all keys fit": {
			keys: []string{"a", "b", "c", "d", "e", "f", "g", "h", "i", "j"},
			want: "removed the state of 10 nodes (target nri): a, b, c, d, e, f, g, h, i, j",
		},
		"too many keys": {
			keys: []string{"a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"},
			want: "removed the state of 12 nodes (target nri): a, b, c, d, e, f, g, h, i, j and 2 more",
		},
		"a long key is omitted": {
			keys: []string{"a", "b", longKey},
			want: "removed the state of 3 nodes (target nri): a, b and 1 more",
		},
		"the first key is always listed": {
			keys: []string{longKey, "a"},
			want: "removed the state of 2 nodes (target nri): " + longKey + " and 1 more",
		},
	} {
		t.Run(name, func(t *testing.T) {
			framework.Equal(t, removalMessage("nri", tc.keys), tc.want)
		})
	}
}

// TestUpcomingActionsAreExported verifies that only the pruner exports a count, and only until its term ends.
func TestUpcomingActionsAreExported(t *testing.T) {
	const metric = "unstale_node_recovery_upcoming_actions"
	m := NewMetrics("test")
	r := newTestRecorder(m, nil)
	r.SetStatus(v1alpha1.RecoveryTarget, &status.TargetReport{Result: v1alpha1.Result{Upcoming: make([]v1alpha1.UpcomingAction, 3)}, UnplannedActions: 2})
	r.SetStatus("nri", newReport("nri"))
	assertSamples(t, m, metric, metric+" 2")
	r.SetStatus(v1alpha1.RecoveryTarget, nil)
	assertSamples(t, m, metric, metric+" 0")
}
