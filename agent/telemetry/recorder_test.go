package telemetry

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/tools/record"

	"github.com/unstale/unstale/agent/server"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/noderecovery"
	"github.com/unstale/unstale/status/sweep"
	"github.com/unstale/unstale/status/verdict"
	"github.com/unstale/unstale/test/framework"
)

func newTestRecorder(m *Metrics, events chan string) *Recorder {
	return NewRecorder(Options{
		Metrics: m, Events: &record.FakeRecorder{Events: events}, Decisions: server.NewDecisionLog(),
		ReportName: func() string { return "" }, Logger: zap.NewNop(),
	})
}

func TestReconcileEmitsEventsOnce(t *testing.T) {
	events := make(chan string, 10)
	r := newTestRecorder(NewMetrics("test"), events)
	first := &sweep.Result{Report: status.TargetReport{Target: "nri", Resources: []status.ResourceReport{{
		Type: metav1.TypeMeta{Kind: "Widget"}, Entries: 2, Removed: 1, Findings: []verdict.Finding{
			{Key: "a", Verdict: verdict.Keep, Reason: verdict.AgentWithoutNode, Message: "message"},
			{Key: "b", Verdict: verdict.Remove, Reason: verdict.NodeNotFound, Removed: true},
		},
	}}}}
	r.RecordReconcile(nil, first, 0)
	r.RecordReconcile(first, &sweep.Result{Report: first.Report.WithoutRemoved()}, 0)
	close(events)
	for _, want := range []string{"Warning AgentWithoutNode a: message", "Normal NodeNotFound removed 1 key (target nri): b", ""} {
		framework.Equal(t, <-events, want)
	}
}

func TestRefusalIsRepeatedHourly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		events := make(chan string, 10)
		r := newTestRecorder(NewMetrics("test"), events)
		for _, step := range []struct {
			delay  time.Duration
			reason verdict.Reason
			total  int
		}{
			{0, verdict.AgentRunning, 1},
			{59 * time.Minute, verdict.AgentRunning, 1},
			{time.Minute, verdict.AgentRunning, 2},
			{30 * time.Minute, verdict.AgentRunning, 2},
			{time.Minute, noderecovery.LeaseRenewed, 3},
			{30 * time.Minute, noderecovery.LeaseRenewed, 3},
		} {
			time.Sleep(step.delay)
			findings := []verdict.Finding{{Key: "n2", Verdict: noderecovery.Refuse, Reason: step.reason}}
			r.RecordSweep(&status.TargetReport{Kind: noderecovery.Kind, Resources: []status.ResourceReport{{Findings: findings}}}, 0)
			if len(events) != step.total {
				t.Errorf("%+v: got %d Events", step, len(events))
			}
		}
	})
}

func TestRemovalMessage(t *testing.T) {
	long := strings.Repeat("x", 900)
	for keys, want := range map[string]string{
		"a b c d e f g h i j":     "removed 10 keys (target nri): a, b, c, d, e, f, g, h, i, j",
		"a b c d e f g h i j k l": "removed 12 keys (target nri): a, b, c, d, e, f, g, h, i, j and 2 more",
		"a b " + long:             "removed 3 keys (target nri): a, b and 1 more",
		long + " a":               "removed 2 keys (target nri): " + long + " and 1 more",
	} {
		framework.Equal(t, removalMessage("nri", strings.Fields(keys)), want)
	}
}
