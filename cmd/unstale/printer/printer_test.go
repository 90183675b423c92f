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

// unlimitedWidth is the width of an output that is not a terminal.
const unlimitedWidth = 0

// render returns the text of a result for a terminal of the given width, without colors.
func render(result TextWriter, width int) string {
	out := &Buffer{Width: width}
	result.WriteText(out)
	return out.String()
}

// newDegradedReport returns a SweepReport with a failed target, targets in several other states, and an agent that has
// rejected its configuration. Its last heartbeat and sweeps happened at the given time.
func newDegradedReport(updated time.Time) *v1alpha1.SweepReport {
	swept := metav1.NewTime(updated)
	return &v1alpha1.SweepReport{
		ObjectMeta: metav1.ObjectMeta{Name: "unstale"},
		Status: v1alpha1.SweepReportStatus{
			Mode:              status.Enforce,
			Counts:            v1alpha1.Counts{Live: 11, Stale: 3, Blocked: 2, Unverified: 1},
			Removed:           12,
			LastHeartbeatTime: swept,
			Nodes: map[string]v1alpha1.AgentStatus{
				"n1": {ConfigHash: "a", Applied: true},
				"n2": {ConfigHash: "b", Applied: false},
				"n3": {ConfigHash: "a", Applied: true},
			},
			Conditions: []metav1.Condition{
				{Type: v1alpha1.ConditionReady, Status: metav1.ConditionFalse, Reason: string(status.Forbidden), Message: "wrong is Forbidden"},
			},
			Targets: []v1alpha1.TargetStatus{
				{Name: "clean", Result: v1alpha1.Result{State: status.OK, Counts: v1alpha1.Counts{Live: 5}, LastSweepTime: swept}},
				{
					Name:    "full",
					Removed: 12,
					Result:  v1alpha1.Result{State: status.OK, Counts: v1alpha1.Counts{Live: 6, Stale: 3, Blocked: 2, Unverified: 1}, LastSweepTime: swept},
				},
				{Name: "gone", Result: v1alpha1.Result{State: status.NotInstalled, LastSweepTime: swept}},
				{Name: "new", Result: v1alpha1.Result{State: v1alpha1.Pending}},
				{
					Name: "wrong",
					Result: v1alpha1.Result{
						State:         status.Forbidden,
						Message:       "not allowed to list widgets",
						LastSweepTime: swept,
					},
				},
			},
		},
	}
}

// TestStatus verifies the health and the text of the status command for SweepReports that are not healthy.
func TestStatus(t *testing.T) {
	now := time.Date(2026, 7, 1, 12, 0, 0, 0, time.UTC)
	header := Header{Context: "prod"}
	assertText := func(t *testing.T, report *v1alpha1.SweepReport, goldenFile string) {
		t.Helper()
		framework.AssertGolden(t, goldenFile, render(NewStatus(header, report, now), unlimitedWidth))
	}

	t.Run("recent heartbeat", func(t *testing.T) {
		assertText(t, newDegradedReport(now.Add(-time.Minute)), "testdata/status-degraded.txt")
	})
	t.Run("outdated heartbeat", func(t *testing.T) {
		assertText(t, newDegradedReport(now.Add(-8*time.Minute)), "testdata/status-stale.txt")
	})
	t.Run("all agents stopped", func(t *testing.T) {
		report := newDegradedReport(now.Add(-time.Minute))
		report.Status.Nodes = nil
		report.Status.Conditions[0].Reason = string(v1alpha1.NoAgents) // as the last agent writes it
		framework.Equal(t, NewStatus(header, report, now).Health, v1alpha1.Unknown)
	})
	t.Run("no heartbeat", func(t *testing.T) {
		report := &v1alpha1.SweepReport{ObjectMeta: metav1.ObjectMeta{Name: "unstale"}}
		assertText(t, report, "testdata/status-no-data.txt")
	})
}

// TestScanFitsTerminal verifies that long locations are shortened, so that no line of a scan exceeds the terminal's width.
func TestScanFitsTerminal(t *testing.T) {
	longName := strings.Repeat("n", 63) // the longest name that a namespace can have
	result := &Scan{
		Header:  Header{Context: "prod"},
		Presets: map[string]string{"aws": "aws-network-policy"},
		Result: &scan.Result{
			Nodes:        212,
			DeletedNodes: []string{"a", "b"},
			Coverage: scan.Coverage{
				ResourceTypes: 31,
				NotChecked:    []scan.NotChecked{{Name: "SriovNetworkNodeState", Reason: scan.ReasonForbidden}},
			},
			Findings: []scan.Finding{
				{Target: "aws", Counts: v1alpha1.Counts{Live: 212, Stale: 10, Blocked: 4}, Location: "TopologyAwarePolicy " + longName + "/" + longName},
				{Counts: v1alpha1.Counts{Live: 32, Stale: 9}, Location: "GPUPool " + longName + "/main, status.nodes"},
			},
		},
	}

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
	const limit = 7
	tests := []struct{ name, text, want string }{
		{name: "empty", text: "", want: ""},
		{name: "at the limit", text: "1234567", want: "1234567"},
		{name: "over the limit", text: "12345678", want: "123…678"},
		{name: "multibyte characters", text: "ääääääää", want: "äää…äää"},
	}
	for _, tc := range tests {
		t.Run(tc.name, func(t *testing.T) {
			framework.Equal(t, shorten(tc.text, limit), tc.want)
		})
	}
}

// TestUntrustedTextIsEscaped verifies that text from the cluster or from an undo file can neither control the terminal
// nor forge a line of output.
func TestUntrustedTextIsEscaped(t *testing.T) {
	// DEL, a sequence that clears the screen, a right-to-left override, and a line break.
	hostile := "a\x7f\x1b[2J\u202e\r\nINJECTED"
	assertEscaped := func(t *testing.T, text string) {
		t.Helper()
		isUnprintable := func(r rune) bool { return r != '\n' && !unicode.IsPrint(r) }
		if strings.Contains(text, "\nINJECTED") || strings.ContainsFunc(text, isUnprintable) {
			t.Errorf("got %q, want control characters to be escaped", text)
		}
	}

	t.Run("plan", func(t *testing.T) {
		resource := status.ResourceReport{
			Name:     hostile,
			Findings: []verdict.Finding{{Key: hostile, Path: hostile, Message: hostile}},
		}
		plan := &Plan{
			Header:  Header{Warnings: []string{hostile}},
			Targets: []status.TargetReport{{Result: v1alpha1.Result{Message: hostile}, Resources: []status.ResourceReport{resource}}},
		}
		assertEscaped(t, render(plan, unlimitedWidth))
	})

	t.Run("scan", func(t *testing.T) {
		finding := scan.Finding{
			Location:   hostile,
			Counts:     v1alpha1.Counts{Stale: 1},
			ReportOnly: true,
			Blockers:   []scan.Blocker{{Example: hostile, Message: hostile}},
		}
		result := &Scan{Result: &scan.Result{Findings: []scan.Finding{finding}}}
		assertEscaped(t, render(result, unlimitedWidth))
	})

	t.Run("why", func(t *testing.T) {
		why := &Why{Node: hostile, References: []scan.Reference{{Location: hostile, Fields: []string{hostile}}}}
		why.Targets = []WhyTarget{{}}
		why.SweepReports = []WhyReport{{Targets: map[string]v1alpha1.Result{"": {Mode: v1alpha1.Mode(hostile), State: v1alpha1.State(hostile)}}}}
		assertEscaped(t, render(why, unlimitedWidth))
	})

	t.Run("status", func(t *testing.T) {
		report := newDegradedReport(time.Now())
		report.Status.Mode = v1alpha1.Mode(hostile)
		report.Status.Conditions[0].Reason, report.Status.Conditions[0].Message = hostile, hostile
		assertEscaped(t, render(NewStatus(Header{}, report, time.Now()), unlimitedWidth))
	})

	t.Run("undo", func(t *testing.T) {
		object := status.ObjectRef{Group: hostile, Resource: hostile, Namespace: hostile, Name: hostile}
		entry := status.RemovedEntry{Key: &hostile, Value: document.Quote(hostile)}
		result := &Undo{Changes: []*undo.Change{
			{Object: object, State: undo.Failed, Node: hostile, Message: hostile},
			{Object: object, State: undo.Pending, Manifest: map[string]any{hostile: hostile, "hostPID": true}},
			{Object: object, State: undo.Pending, Path: "status.nodes", Entries: []status.RemovedEntry{entry}},
		}}

		text := render(result, unlimitedWidth)
		assertEscaped(t, text)
		// A hostile field must not hide the rest of the manifest from the user who reviews it.
		if !strings.Contains(text, "hostPID") {
			t.Errorf("the manifest is missing from %q", text)
		}
	})
}
