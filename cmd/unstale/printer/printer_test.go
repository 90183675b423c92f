package printer

import (
	"fmt"
	"strings"
	"testing"
	"time"
	"unicode"
	"unicode/utf8"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/scan"
	"github.com/unstale/unstale/status/undo"
	"github.com/unstale/unstale/status/verdict"
	"github.com/unstale/unstale/test/framework"
)

func render(result TextWriter, width int) string {
	out := &Buffer{Width: width}
	result.WriteText(out)
	return out.String()
}

func TestStatus(t *testing.T) {
	now := time.Date(2026, 7, 1, 12, 0, 0, 0, time.UTC)
	swept := metav1.NewTime(now.Add(-time.Minute))
	report := &v1alpha1.SweepReport{ObjectMeta: metav1.ObjectMeta{Name: "unstale"}, Status: v1alpha1.SweepReportStatus{
		Mode: status.Enforce, Stale: 3, Removed: 12, Problems: 2, LastHeartbeatTime: swept,
		Nodes: map[string]v1alpha1.AgentStatus{"n1": {ConfigHash: "a", Applied: true}, "n2": {ConfigHash: "b"}, "n3": {ConfigHash: "a", Applied: true}},
		Conditions: []metav1.Condition{
			{Type: v1alpha1.ConditionReady, Status: metav1.ConditionFalse, Reason: v1alpha1.ReasonTargetFailed, Message: "wrong is Forbidden"},
			{Type: v1alpha1.ConditionDegraded, Status: metav1.ConditionTrue, Reason: v1alpha1.ReasonTargetFailed, Message: "wrong is Forbidden"},
		},
		Targets: []v1alpha1.TargetStatus{
			{Name: "clean", SweepSummary: v1alpha1.SweepSummary{State: status.OK, Entries: 5, LastSweepTime: swept}},
			{Name: "full", Removed: 12, SweepSummary: v1alpha1.SweepSummary{State: status.OK, Entries: 9, Stale: 3, LastSweepTime: swept}},
			{Name: "gone", SweepSummary: v1alpha1.SweepSummary{State: status.NotInstalled, LastSweepTime: swept}},
			{Name: "new", SweepSummary: v1alpha1.SweepSummary{State: v1alpha1.Pending}},
			{Name: "wrong", SweepSummary: v1alpha1.SweepSummary{State: status.Forbidden, Message: "not allowed to list widgets", LastSweepTime: swept}},
		},
	}}
	header := Header{Context: "prod"}
	framework.AssertGolden(t, "testdata/status-degraded.txt", render(NewStatus(header, report, now), 0))
	framework.AssertGolden(t, "testdata/status-stale.txt", render(NewStatus(header, report, now.Add(7*time.Minute)), 0))
	report.Status.Nodes = nil
	framework.Equal(t, NewStatus(header, report, now).Health, NoAgents)
	report.Status = v1alpha1.SweepReportStatus{}
	framework.AssertGolden(t, "testdata/status-no-data.txt", render(NewStatus(header, report, now), 0))
}

func TestScanFitsTerminal(t *testing.T) {
	long := strings.Repeat("n", 63)
	result := &Scan{Header: Header{Context: "prod"}, Presets: map[string]string{"aws": "aws-network-policy"}, Result: &scan.Result{
		Nodes: 212, DeletedNodes: []string{"a", "b"},
		Coverage: scan.Coverage{ResourceTypes: 31, NotChecked: []scan.NotChecked{{Name: "SriovNetworkNodeState", Reason: scan.ReasonForbidden}}},
		Findings: []scan.Finding{
			{Target: "aws", Stale: 14, Entries: 226, Location: "TopologyAwarePolicy " + long + "/" + long},
			{Stale: 9, Entries: 41, Location: "GPUPool " + long + "/main, status.nodes"},
		},
	}}
	for _, width := range []int{80, 140} {
		text := render(result, width)
		framework.AssertGolden(t, fmt.Sprintf("testdata/scan-%d.txt", width), text)
		for line := range strings.SplitSeq(text, "\n") {
			if utf8.RuneCountInString(line) > width {
				t.Errorf("line exceeds %d columns: %s", width, line)
			}
		}
	}
}

func TestShorten(t *testing.T) {
	for text, want := range map[string]string{"": "", "1234567": "1234567", "12345678": "123…678", "ääääääää": "äää…äää"} {
		framework.Equal(t, shorten(text, 7), want)
	}
}

func TestUntrustedTextIsEscaped(t *testing.T) {
	hostile := "a\x7f\x1b[2J\u202e\r\nINJECTED"
	object := status.ObjectRef{Group: hostile, Resource: hostile, Namespace: hostile, Name: hostile}
	for _, result := range []TextWriter{
		&Plan{Header: Header{Warnings: []string{hostile}}, Targets: []status.TargetReport{{Message: hostile, Resources: []status.ResourceReport{{
			Name: hostile, Findings: []verdict.Finding{{Key: hostile, Path: hostile, Message: hostile}},
		}}}}},
		&Scan{Result: &scan.Result{Findings: []scan.Finding{{Location: hostile, Stale: 1, ReportOnly: true, Blockers: []scan.Blocker{{Example: hostile, Message: hostile}}}}}},
		&Why{Node: hostile, References: []scan.Reference{{Location: hostile, Fields: []string{hostile}}}},
		&Undo{Changes: []*undo.Change{
			{Object: object, Node: hostile, State: undo.Failed, Message: hostile},
			{Object: object, State: undo.Pending, Manifest: map[string]any{hostile: hostile, "hostPID": true}},
			{Object: object, State: undo.Pending, Path: "status.nodes", Entries: []status.RemovedEntry{{
				Key: &hostile, Value: document.Quote(hostile), FieldManager: &document.FieldManager{Name: hostile, Operation: "Apply"},
			}}},
		}},
	} {
		text := render(result, 0)
		if _, isUndo := result.(*Undo); isUndo && !strings.Contains(text, "hostPID") {
			t.Errorf("the manifest is missing from %q", text)
		}
		if strings.Contains(text, "\nINJECTED") || strings.ContainsFunc(text, func(r rune) bool { return r != '\n' && !unicode.IsPrint(r) }) {
			t.Errorf("%T: got %q, want control characters to be escaped", result, text)
		}
	}
}
