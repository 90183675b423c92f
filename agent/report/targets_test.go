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

// testRow returns the row of an owner in Report mode. The owner swept one of two resources, and found ten entries. One
// entry is stale. The sweep time is testTime minus age.
func testRow(node string, state status.State, age time.Duration) v1alpha1.OwnerStatus {
	return v1alpha1.OwnerStatus{
		Name:           node,
		Resources:      1,
		TotalResources: 2,
		SweepSummary: v1alpha1.SweepSummary{
			Mode:          status.Report,
			State:         state,
			Entries:       10,
			Stale:         1,
			LastSweepTime: metav1.NewTime(testTime.Add(-age)),
		},
	}
}

// TestNewRow verifies that a row counts the entries that remain, lists each stale name once, and truncates a long message
// by runes.
func TestNewRow(t *testing.T) {
	report := status.TargetReport{
		Kind:    status.KindEntries,
		Mode:    status.Enforce,
		State:   status.OK,
		Message: strings.Repeat("ö", maxMessageLength+1),
		Omitted: map[verdict.Decision]int{{Verdict: verdict.Keep}: 10},
		Resources: []status.ResourceReport{
			{Findings: []verdict.Finding{
				{Key: "n3", Verdict: verdict.Remove, Removed: true},
				{Key: "n2", Verdict: verdict.Wait},
				{Key: "n4", Verdict: verdict.Keep},
			}},
			{Findings: []verdict.Finding{
				{Key: "n1", Verdict: verdict.Remove},
				{Key: "n2", Verdict: verdict.Wait},
			}},
		},
	}

	got := newRow("n9", &controller.TargetStatus{Report: report, Time: testTime, Owned: 2, Total: 3})
	framework.Equal(t, got, v1alpha1.OwnerStatus{
		Name:           "n9",
		Resources:      2,
		TotalResources: 3,
		StaleNames:     []string{"n1", "n2"},
		SweepSummary: v1alpha1.SweepSummary{
			Mode:          status.Enforce,
			State:         status.OK,
			Message:       strings.Repeat("ö", maxMessageLength-1) + "…",
			Entries:       14, // the ten omitted findings, and the four that were not removed
			Stale:         3,  // n1, and n2 in both resources
			LastSweepTime: metav1.NewTime(testTime),
		},
	})
}

// TestNewRowLimitsStaleNames verifies that the owner of one resource lists only its share of maxStaleNames, but still
// counts all stale objects.
func TestNewRowLimitsStaleNames(t *testing.T) {
	const staleObjects = maxStaleNames + 5
	report := status.TargetReport{Kind: status.KindObjects}
	for i := range staleObjects {
		report.Resources = append(report.Resources, status.ResourceReport{
			Namespace: "ns",
			Name:      fmt.Sprint("o", i),
			Findings:  []verdict.Finding{{Verdict: verdict.Wait}},
		})
	}

	for name, tc := range map[string]struct{ totalResources, wantNames int }{
		"all resources":     {totalResources: 1, wantNames: maxStaleNames},
		"half of resources": {totalResources: 2, wantNames: maxStaleNames / 2},
		"small share":       {totalResources: 100, wantNames: minStaleNames},
	} {
		t.Run(name, func(t *testing.T) {
			row := newRow("n1", &controller.TargetStatus{Report: report, Owned: 1, Total: tc.totalResources})
			framework.Equal(t, row.Stale, staleObjects)
			framework.Equal(t, len(row.StaleNames), tc.wantNames)
			framework.Equal(t, row.StaleNames[0], "ns/o0")
		})
	}
}

// TestSetRows verifies when agent "a" rewrites its row in the target "owned". In every case, the agent must also add
// its removals to that target's count, and delete its row from the target "released".
func TestSetRows(t *testing.T) {
	desired := testRow("a", status.OK, 0)
	recent := testRow("a", status.OK, time.Minute)
	old := testRow("a", status.OK, rowRefreshInterval)
	otherAgent := testRow("b", status.OK, 0)
	differentCount := recent
	differentCount.Stale++

	for name, tc := range map[string]struct{ before, want rows }{
		"a missing row is added":    {before: rows{otherAgent}, want: rows{desired, otherAgent}},
		"a recent row is kept":      {before: rows{recent}, want: rows{recent}},
		"an old row is refreshed":   {before: rows{old}, want: rows{desired}},
		"a changed row is replaced": {before: rows{differentCount}, want: rows{desired}},
	} {
		t.Run(name, func(t *testing.T) {
			s := &v1alpha1.SweepReportStatus{Targets: []v1alpha1.TargetStatus{
				{Name: "owned", Removed: 1, Owners: tc.before},
				{Name: "released", Owners: rows{desired, otherAgent}},
			}}
			// The input has no row for "released", which means that the agent no longer owns that target.
			setRows(s, "a", &syncInput{
				now:     testTime,
				rows:    map[string]v1alpha1.OwnerStatus{"owned": desired},
				removed: map[string]int64{"owned": 2},
			})
			framework.Equal(t, s.Targets, []v1alpha1.TargetStatus{
				{Name: "owned", Removed: 3, LastRemovalTime: new(metav1.NewTime(testTime)), Owners: tc.want},
				{Name: "released", Owners: rows{otherAgent}},
			})
		})
	}
}

// TestSumTargets verifies the summary of a target with two resources. Each row covers one resource, so the target is
// Pending unless two rows are recent or a row has a worse state. Every row, even an outdated row, adds 10 to Entries
// and 1 to Stale.
func TestSumTargets(t *testing.T) {
	healthy := testRow("a", status.OK, 0)
	enforced := testRow("b", status.OK, 0)
	enforced.Mode = status.Enforce

	type summary struct {
		State          status.State
		Mode           status.Mode
		Entries, Stale int64
	}
	for name, tc := range map[string]struct {
		rows rows
		want summary
	}{
		"no owner": {
			rows: nil,
			want: summary{State: v1alpha1.Pending},
		},
		"partly swept": {
			rows: rows{healthy},
			want: summary{State: v1alpha1.Pending, Mode: status.Report, Entries: 10, Stale: 1},
		},
		"one owner enforces": {
			rows: rows{enforced, healthy},
			want: summary{State: status.OK, Mode: status.Enforce, Entries: 20, Stale: 2},
		},
		"outdated row": {
			rows: rows{healthy, testRow("b", status.OK, time.Hour)},
			want: summary{State: v1alpha1.Pending, Mode: status.Report, Entries: 20, Stale: 2},
		},
		"worst state": {
			rows: rows{testRow("b", status.Forbidden, 0), healthy},
			want: summary{State: status.Forbidden, Mode: status.Report, Entries: 20, Stale: 2},
		},
		"failed, partly swept": {
			rows: rows{testRow("b", status.Invalid, 0)},
			want: summary{State: status.Invalid, Mode: status.Report, Entries: 10, Stale: 1},
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := &v1alpha1.SweepReportStatus{Targets: []v1alpha1.TargetStatus{{Owners: tc.rows}}}
			sumTargets(s, &syncInput{now: testTime})

			target := s.Targets[0]
			got := summary{State: target.State, Mode: target.Mode, Entries: target.Entries, Stale: target.Stale}
			framework.Equal(t, got, tc.want)
		})
	}
}

// TestSumTotals verifies that the top-level counts are recomputed from the targets and agents.
func TestSumTotals(t *testing.T) {
	s := &v1alpha1.SweepReportStatus{
		Stale: 9, // an outdated total, which must be replaced
		Nodes: map[string]v1alpha1.AgentStatus{"a": {Applied: true}, "b": {Applied: false}},
		Targets: []v1alpha1.TargetStatus{
			{Removed: 3, SweepSummary: v1alpha1.SweepSummary{State: status.Forbidden, Stale: 2}},
			{Removed: 1, SweepSummary: v1alpha1.SweepSummary{State: status.NotInstalled, Stale: 1}},
		},
	}
	sumTotals(s)
	framework.Equal(t, s.Stale, 3)
	framework.Equal(t, s.Removed, 4)
	framework.Equal(t, s.Problems, 2) // agent b and the forbidden target
}

// TestModeFollowsTargets verifies the report's mode. The mode is Enforce if any target or kernel table is enforced, and
// Report if all targets are in Report mode. In all other cases, the reporter's configured mode applies.
func TestModeFollowsTargets(t *testing.T) {
	const notSwept status.Mode = "" // a target has no mode until an owner has written a row
	for name, tc := range map[string]struct {
		reporterMode, kernelMode status.Mode
		targetModes              []status.Mode
		want                     status.Mode
	}{
		"one enforced": {
			reporterMode: status.Report,
			targetModes:  []status.Mode{status.Report, status.Enforce},
			want:         status.Enforce,
		},
		"none enforced": {
			reporterMode: status.Enforce,
			targetModes:  []status.Mode{status.Report, status.Report},
			want:         status.Report,
		},
		"no targets": {
			reporterMode: status.Enforce,
			want:         status.Enforce,
		},
		"one not swept": {
			reporterMode: status.Enforce,
			targetModes:  []status.Mode{status.Report, notSwept},
			want:         status.Enforce,
		},
		"kernel enforced": {
			reporterMode: status.Report,
			kernelMode:   status.Enforce,
			targetModes:  []status.Mode{status.Report},
			want:         status.Enforce,
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := &v1alpha1.SweepReportStatus{Mode: tc.reporterMode, KernelMode: tc.kernelMode}
			for _, mode := range tc.targetModes {
				s.Targets = append(s.Targets, v1alpha1.TargetStatus{SweepSummary: v1alpha1.SweepSummary{Mode: mode}})
			}
			sumTotals(s)
			framework.Equal(t, s.Mode, tc.want)
		})
	}
}
