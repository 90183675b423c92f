package report

import (
	"fmt"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/agent/controller"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/verdict"
	"github.com/unstale/unstale/test/framework"
)

var testTime = time.Date(2026, 7, 1, 12, 0, 0, 0, time.UTC)

type rows = []v1alpha1.OwnerStatus

// testRow returns a row that covers one of two resources.
func testRow(node string, state status.State, age time.Duration) v1alpha1.OwnerStatus {
	return v1alpha1.OwnerStatus{Name: node, Resources: 1, TotalResources: 2, SweepSummary: v1alpha1.SweepSummary{
		Mode: status.Report, State: state, Entries: 10, Stale: 1, LastSweepTime: metav1.NewTime(testTime.Add(-age)),
	}}
}

func TestNewRow(t *testing.T) {
	got := newRow("n9", &controller.TargetStatus{Time: testTime, Owned: 2, Total: 3, Report: status.TargetReport{
		Kind: status.KindEntries, Mode: status.Enforce, State: status.OK, Message: strings.Repeat("ö", maxMessageLength+1),
		Omitted: map[verdict.Decision]int{{Verdict: verdict.Keep}: 10},
		Resources: []status.ResourceReport{
			{Findings: []verdict.Finding{{Key: "n3", Verdict: verdict.Remove, Removed: true}, {Key: "n2", Verdict: verdict.Wait}, {Key: "n4", Verdict: verdict.Keep}}},
			{Findings: []verdict.Finding{{Key: "n1", Verdict: verdict.Remove}, {Key: "n2", Verdict: verdict.Wait}}},
		},
	}})
	framework.Equal(t, got, v1alpha1.OwnerStatus{Name: "n9", Resources: 2, TotalResources: 3, StaleNames: []string{"n1", "n2"}, SweepSummary: v1alpha1.SweepSummary{
		Mode: status.Enforce, State: status.OK, Message: strings.Repeat("ö", maxMessageLength-1) + "…",
		Entries: 14, Stale: 3, LastSweepTime: metav1.NewTime(testTime),
	}})
}

func TestNewRowLimitsStaleNames(t *testing.T) {
	result := status.TargetReport{Kind: status.KindObjects}
	for i := range maxStaleNames + 5 {
		result.Resources = append(result.Resources, status.ResourceReport{Namespace: "ns", Name: fmt.Sprint("o", i), Findings: []verdict.Finding{{Verdict: verdict.Wait}}})
	}
	for total, want := range map[int]int{1: maxStaleNames, 2: maxStaleNames / 2, 100: minStaleNames} {
		row := newRow("n1", &controller.TargetStatus{Report: result, Owned: 1, Total: total})
		framework.Equal(t, row.Stale, maxStaleNames+5)
		framework.Equal(t, len(row.StaleNames), want)
		framework.Equal(t, row.StaleNames[0], "ns/o0")
	}
}

func TestSetRows(t *testing.T) {
	own, recent, other := testRow("a", status.OK, 0), testRow("a", status.OK, time.Minute), testRow("b", status.OK, 0)
	recounted := recent
	recounted.Stale++
	for name, tc := range map[string]struct{ before, want rows }{
		"added":              {rows{other}, rows{own, other}},
		"only lastSweepTime": {rows{recent}, rows{recent}},
		"refreshed":          {rows{testRow("a", status.OK, rowRefreshInterval)}, rows{own}},
		"changed":            {rows{recounted}, rows{own}},
	} {
		t.Run(name, func(t *testing.T) {
			s := &v1alpha1.SweepReportStatus{Targets: []v1alpha1.TargetStatus{{Name: "owned", Removed: 1, Owners: tc.before}, {Name: "released", Owners: rows{own, other}}}}
			setRows(s, "a", &syncInput{now: testTime, rows: map[string]v1alpha1.OwnerStatus{"owned": own}, removed: map[string]int64{"owned": 2}})
			framework.Equal(t, s.Targets, []v1alpha1.TargetStatus{
				{Name: "owned", Removed: 3, LastRemovalTime: new(metav1.NewTime(testTime)), Owners: tc.want},
				{Name: "released", Owners: rows{other}},
			})
		})
	}
}

func TestSumTargets(t *testing.T) {
	ok, enforced := testRow("a", status.OK, 0), testRow("b", status.OK, 0)
	enforced.Mode = status.Enforce
	for name, tc := range map[string]struct {
		rows rows
		want string // state, mode, entries and stale entries
	}{
		"no owner":             {nil, "Pending  0 0"},
		"partly swept":         {rows{ok}, "Pending Report 10 1"},
		"one owner enforces":   {rows{enforced, ok}, "OK Enforce 20 2"},
		"outdated row":         {rows{ok, testRow("b", status.OK, time.Hour)}, "Pending Report 20 2"},
		"worst state":          {rows{testRow("b", status.Forbidden, 0), ok}, "Forbidden Report 20 2"},
		"failed, partly swept": {rows{testRow("b", status.Invalid, 0)}, "Invalid Report 10 1"},
	} {
		t.Run(name, func(t *testing.T) {
			s := &v1alpha1.SweepReportStatus{Targets: []v1alpha1.TargetStatus{{Owners: tc.rows}}}
			sumTargets(s, &syncInput{now: testTime})
			got := s.Targets[0]
			framework.Equal(t, fmt.Sprintf("%s %s %d %d", got.State, got.Mode, got.Entries, got.Stale), tc.want)
		})
	}
}

func TestSumTotals(t *testing.T) {
	s := &v1alpha1.SweepReportStatus{Stale: 9, Nodes: map[string]v1alpha1.AgentStatus{"a": {Applied: true}, "b": {}}, Targets: []v1alpha1.TargetStatus{
		{Removed: 3, SweepSummary: v1alpha1.SweepSummary{State: status.Forbidden, Stale: 2}},
		{Removed: 1, SweepSummary: v1alpha1.SweepSummary{State: status.NotInstalled, Stale: 1}},
	}}
	sumTotals(s)
	framework.Equal(t, []int64{s.Stale, s.Removed, s.Problems}, []int64{3, 4, 2})
}

// The mode must be Enforce while any owner removes entries, whatever the reporter's own configuration.
func TestModeFollowsTargets(t *testing.T) {
	for name, tc := range map[string]struct {
		reporter, kernel status.Mode
		targets          []status.Mode
		want             status.Mode
	}{
		"one enforced":    {status.Report, "", []status.Mode{status.Report, status.Enforce}, status.Enforce},
		"none enforced":   {status.Enforce, "", []status.Mode{status.Report, status.Report}, status.Report},
		"no targets":      {status.Enforce, "", nil, status.Enforce},
		"one not swept":   {status.Enforce, "", []status.Mode{status.Report, ""}, status.Enforce},
		"kernel enforced": {status.Report, status.Enforce, []status.Mode{status.Report}, status.Enforce},
	} {
		s := &v1alpha1.SweepReportStatus{Mode: tc.reporter, KernelMode: tc.kernel}
		for _, mode := range tc.targets {
			s.Targets = append(s.Targets, v1alpha1.TargetStatus{SweepSummary: v1alpha1.SweepSummary{Mode: mode}})
		}
		sumTotals(s)
		if s.Mode != tc.want {
			t.Errorf("%s: got %s, want %s", name, s.Mode, tc.want)
		}
	}
}
