package report

import (
	"fmt"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework"
)

var testTime = time.Date(2026, 7, 1, 12, 0, 0, 0, time.UTC)

type rows = []v1alpha1.OwnerStatus

// testRow returns the row of an owner in Report mode. The owner swept one of two resources, and found ten entries. One
// entry is stale. The sweep time is testTime minus age.
func testRow(node string, state status.State, age time.Duration) v1alpha1.OwnerStatus {
	return v1alpha1.OwnerStatus{
		Name: node,
		Result: v1alpha1.Result{
			Mode:           status.Report,
			State:          state,
			Counts:         v1alpha1.Counts{Live: 9, Stale: 1},
			LastSweepTime:  metav1.NewTime(testTime.Add(-age)),
			SweptResources: 1,
			TotalResources: 2,
		},
	}
}

func withProgress(row v1alpha1.OwnerStatus, age time.Duration) v1alpha1.OwnerStatus {
	row.LastProgressTime = metav1.NewTime(testTime.Add(-age))
	return row
}

// TestSetRows verifies when agent "a" rewrites its row in the target "owned". In every case, the agent must also
// delete its row from the target "released".
func TestSetRows(t *testing.T) {
	desired := testRow("a", status.OK, 0)
	recent := testRow("a", status.OK, time.Minute)
	old := testRow("a", status.OK, rowRefreshInterval)
	otherAgent := testRow("b", status.OK, 0)
	differentCount := recent
	differentCount.Stale++
	desired = withProgress(desired, 0)
	progressed, stalled := withProgress(recent, time.Minute-time.Second), withProgress(recent, time.Minute)

	for name, tc := range map[string]struct{ before, want rows }{
		"a missing row is added":    {before: rows{otherAgent}, want: rows{desired, otherAgent}},
		"missing progress is added": {before: rows{recent}, want: rows{desired}},
		"recent progress is kept":   {before: rows{progressed}, want: rows{progressed}},
		"old progress is refreshed": {before: rows{stalled}, want: rows{desired}},
		"an old row is refreshed":   {before: rows{old}, want: rows{desired}},
		"a changed row is replaced": {before: rows{differentCount}, want: rows{desired}},
	} {
		t.Run(name, func(t *testing.T) {
			s := &v1alpha1.SweepReportStatus{Targets: []v1alpha1.TargetStatus{{Name: "owned", Owners: tc.before}}}
			in := &syncInput{rows: map[string]v1alpha1.OwnerStatus{"owned": desired}}
			setRows(s, "a", in)
			framework.Equal(t, s.Targets[0].Owners, tc.want)

			s.Targets = append(s.Targets, v1alpha1.TargetStatus{Name: "released", Owners: rows{desired, otherAgent}})
			// The input has no row for "released", which means that the agent no longer owns that target.
			setRows(s, "a", in)
			framework.Equal(t, s.Targets[1].Owners, rows{otherAgent})
		})
	}
}

// TestSumTargets verifies the result of a target with two resources. Each row covers one resource with one stale entry,
// and the previous result has seven.
func TestSumTargets(t *testing.T) {
	const sweepInterval = time.Minute
	a, b := testRow("a", status.OK, 0), testRow("b", status.OK, 0)
	outdated, forbidden := testRow("b", status.OK, time.Hour), testRow("b", status.Forbidden, 0)

	for name, tc := range map[string]struct {
		rows          rows
		previous      status.State
		incompleteFor time.Duration
		afterOutage   bool
		want          string
	}{
		"swept":                     {rows: rows{a, b}, previous: v1alpha1.NotSwept, incompleteFor: time.Hour, want: "OK 2"},
		"worst state":               {rows: rows{forbidden, a}, want: "Forbidden 2"},
		"new target":                {want: "Pending 0"},
		"partly swept":              {rows: rows{a}, previous: v1alpha1.Pending, want: "Pending 1"},
		"outdated row":              {rows: rows{a, outdated}, want: "Pending 1"},
		"quiet owner":               {rows: rows{a, withProgress(b, 185*time.Second)}, want: "OK 2"},
		"silent owner":              {rows: rows{a, withProgress(b, 186*time.Second)}, want: "Pending 1"},
		"busy owner":                {rows: rows{a, withProgress(testRow("b", status.OK, 20*time.Minute), 0)}, want: "OK 2"},
		"row from the future":       {rows: rows{a, testRow("b", status.OK, -time.Hour)}, want: "Pending 1"},
		"failed, partly swept":      {rows: rows{forbidden}, previous: status.OK, want: "Forbidden 1"},
		"change of owner":           {previous: status.OK, want: "OK 7"},
		"failed, change of owner":   {rows: rows{a}, previous: status.Forbidden, want: "Forbidden 7"},
		"no owner for too long":     {previous: status.OK, incompleteFor: handOverTimeout, want: "NotSwept 0"},
		"time for a resync":         {rows: rows{a}, previous: status.OK, incompleteFor: handOverTimeout, want: "OK 7"},
		"partly swept for too long": {rows: rows{a}, previous: status.OK, incompleteFor: handOverTimeout + sweepInterval, want: "NotSwept 1"},
		"after an outage":           {previous: status.OK, incompleteFor: time.Hour, afterOutage: true, want: "Pending 0"},
	} {
		t.Run(name, func(t *testing.T) {
			s := &v1alpha1.SweepReportStatus{Targets: []v1alpha1.TargetStatus{{
				Result:          v1alpha1.Result{State: tc.previous, Counts: v1alpha1.Counts{Stale: 7}},
				Owners:          tc.rows,
				IncompleteSince: new(metav1.NewTime(testTime.Add(-tc.incompleteFor))),
			}}}
			sumTargets(s, &syncInput{Settings: Settings{SweepInterval: sweepInterval}, timestamp: testTime}, !tc.afterOutage)
			framework.Equal(t, fmt.Sprintf("%s %d", s.Targets[0].State, s.Targets[0].Stale), tc.want)
		})
	}
}

func TestSumTotals(t *testing.T) {
	s := &v1alpha1.SweepReportStatus{
		Counts: v1alpha1.Counts{Stale: 9}, // an outdated total, which must be replaced
		Targets: []v1alpha1.TargetStatus{
			{Removed: 3, Result: v1alpha1.Result{Counts: v1alpha1.Counts{Live: 5, Stale: 2}}},
			{Removed: 1, Result: v1alpha1.Result{Counts: v1alpha1.Counts{Stale: 1, Blocked: 2, Unverified: 1}}},
		},
	}
	sumTotals(s)
	framework.Equal(t, s.Counts, v1alpha1.Counts{Live: 5, Stale: 3, Blocked: 2, Unverified: 1})
	framework.Equal(t, s.Removed, 4)
}

// TestModeFollowsTargets verifies the modes in the report. A target has the mode of its owners' rows, or else the one that
// the reporter has configured. The report's mode is Enforce if any target or kernel table is enforced.
func TestModeFollowsTargets(t *testing.T) {
	const enforce, report = status.Enforce, status.Report
	for name, tc := range map[string]struct {
		paused                  bool
		configured, row, kernel status.Mode // row is empty if the target has no owner
		wantTarget, wantReport  status.Mode
	}{
		"enforced":                {configured: enforce, row: enforce, kernel: report, wantTarget: enforce, wantReport: enforce},
		"enforced, no owner":      {configured: enforce, kernel: report, wantTarget: enforce, wantReport: enforce},
		"owner only reports":      {configured: enforce, row: report, kernel: report, wantTarget: report, wantReport: report},
		"only a table enforced":   {configured: report, row: report, kernel: enforce, wantTarget: report, wantReport: enforce},
		"paused, no owner":        {paused: true, configured: report, kernel: report, wantTarget: report, wantReport: report},
		"paused, owner continues": {paused: true, configured: report, row: enforce, kernel: report, wantTarget: enforce, wantReport: enforce},
	} {
		t.Run(name, func(t *testing.T) {
			// The outcome must not depend on the previous configuration.
			for _, previous := range []status.Mode{"", enforce, report} {
				s := &v1alpha1.SweepReportStatus{
					Mode: previous, Paused: !tc.paused, KernelTables: map[string]status.Mode{"former": enforce},
					Targets: []v1alpha1.TargetStatus{{Name: "first", Result: v1alpha1.Result{Mode: previous, State: status.OK}}, {Name: "last"}},
				}
				if tc.row != "" {
					row := testRow("a", status.OK, 0)
					row.Mode, row.TotalResources = tc.row, 1
					s.Targets[0].Owners = rows{row}
				}
				in := &syncInput{timestamp: testTime, Settings: Settings{
					Targets: []string{"first", "last"},
					Modes:   map[string]status.Mode{"first": tc.configured, "last": report, "table": tc.kernel},
					Paused:  tc.paused,
				}}
				setModes(s, in, []string{"table"})
				sumTargets(s, in, true)
				sumTotals(s)
				framework.Equal(t, s.Paused, tc.paused)
				framework.Equal(t, s.KernelTables, map[string]status.Mode{"table": tc.kernel})
				framework.Equal(t, []status.Mode{s.Targets[0].Mode, s.Targets[1].Mode, s.Mode}, []status.Mode{tc.wantTarget, report, tc.wantReport})
			}
		})
	}
}

func TestKernelTablesFollowTheMembers(t *testing.T) {
	settings := Settings{LinuxTables: []string{"conntrack"}, WindowsTables: []string{"hns"}}
	linux, windows := &gossip.Member{}, &gossip.Member{Metadata: gossip.Metadata{Windows: true}}
	framework.Equal(t, settings.kernelTables([]*gossip.Member{linux}), []string{"conntrack"})
	framework.Equal(t, settings.kernelTables([]*gossip.Member{windows}), []string{"hns"})
	framework.Equal(t, settings.kernelTables([]*gossip.Member{linux, windows}), []string{"conntrack", "hns"})
}
