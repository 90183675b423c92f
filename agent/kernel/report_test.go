package kernel

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/backend"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/test/framework"
)

// TestReportCountsClasses verifies that a kept entry counts as live only if it is known to be in use.
func TestReportCountsClasses(t *testing.T) {
	for decision, want := range map[verdict.Decision]v1alpha1.Counts{
		verdict.Keep.Because(verdict.IPInUse, ""):            {Live: 1},
		verdict.Keep.Because(verdict.PeerOnly, ""):           {Live: 1},
		verdict.Remove.Because(verdict.PodNotFound, ""):      {Stale: 1},
		verdict.Wait.Because(verdict.SandboxLost, ""):        {Stale: 1},
		verdict.Keep.Because(verdict.SandboxLost, ""):        {Blocked: 1},
		verdict.Keep.Because(verdict.NotNodeLocal, ""):       {Blocked: 1},
		verdict.Keep.Because(verdict.PolicyNotApplied, ""):   {Blocked: 1},
		verdict.Keep.Because(verdict.Unconfirmed, ""):        {Unverified: 1},
		verdict.Keep.Because(verdict.ReleaseNotObserved, ""): {Unverified: 1},
	} {
		if got := Report(&scrub.TargetReport{Findings: []scrub.Finding{{Decision: decision}}}).Counts; got != want {
			t.Errorf("%s %s: got %+v, want %+v", decision.Verdict, decision.Reason, got, want)
		}
	}
}

// TestReportSumsUpConnects verifies that a backend's unanswered connects become one finding, and so one line of the log.
func TestReportSumsUpConnects(t *testing.T) {
	swept := scrub.TargetReport{Target: backend.TargetName}
	add := func(count int, ip string, isOpening, removed bool) {
		for i := range count {
			entry := dataplane.Entry{IP: netip.MustParseAddr(ip), Text: fmt.Sprint("port ", i), Connection: &dataplane.Connection{Opening: isOpening}}
			swept.Findings = append(swept.Findings, scrub.Finding{Entry: entry, Decision: verdict.Remove.Because(verdict.PodNotFound, ""), Removed: removed})
		}
	}
	add(10_000, "10.0.0.1", true, true)
	add(2, "10.0.0.1", false, true)
	add(3, "10.0.0.2", true, true)
	add(4, "10.0.0.2", true, false)

	report := Report(&swept)
	var got []string
	for f := range report.Findings() {
		got = append(got, fmt.Sprintln(f.Key, f.Path, f.Entries, f.Removed))
	}
	framework.Equal(t, got, []string{
		"10.0.0.1 unanswered tcp connects 10000 true\n", "10.0.0.1 port 0 1 true\n", "10.0.0.1 port 1 1 true\n",
		"10.0.0.2 unanswered tcp connects 3 true\n", "10.0.0.2 unanswered tcp connects 4 false\n",
	})
	framework.Equal(t, []int{report.Removed(), int(report.Stale)}, []int{10_005, 4})
}
