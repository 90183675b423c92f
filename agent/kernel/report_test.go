package kernel

import (
	"testing"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane/scrub"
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
