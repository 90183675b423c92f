package scrub

import (
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/podip"
)

// staleEvidence returns evidence that yields Remove: pod A was deleted at testutil.Epoch, the grace period has just ended, and
// the live queries found no owner of its IP. Test cases modify the fields they cover.
func staleEvidence() Evidence {
	return Evidence{
		Entry:       newEntry("t", "10.0.0.1"),
		GracePeriod: gracePeriod,
		Now:         testutil.Epoch.Add(gracePeriod),
		HeldUntil:   testutil.Epoch,
		Release: &podip.Release{
			Pod:       podip.PodRef{Namespace: "ns", Name: "a", UID: "A"},
			IP:        testutil.IP("10.0.0.1"),
			Reason:    verdict.PodNotFound,
			Since:     testutil.Epoch,
			NotBefore: testutil.Epoch,
		},
		Queried: true,
	}
}

var veto = verdict.Keep.Because(verdict.ReleaseNotObserved, "the Strategy objects")

// TestDecide verifies the verdict and the reason for each rule of Decide. Each case starts from evidence that yields Remove,
// and changes only the fields that it covers. In that evidence, pod A was deleted at testutil.Epoch, and the grace period has
// just ended. Release.NotBefore is the time until which the containers of a force-deleted pod may still run.
func TestDecide(t *testing.T) {
	localOwner := &Claim{Reason: verdict.IPInUse, Owner: "ns/b"}
	remoteOwner := &Claim{Reason: verdict.IPInUse, Owner: "ns/c"}

	for _, test := range []struct {
		name        string
		change      func(*Evidence)
		wantVerdict verdict.Verdict
		wantReason  verdict.Reason
	}{
		{
			name:        "pod deleted",
			change:      func(*Evidence) {},
			wantVerdict: verdict.Remove,
			wantReason:  verdict.PodNotFound,
		},
		{
			name:        "IP released",
			change:      func(e *Evidence) { e.Release.Reason = verdict.IPReleased },
			wantVerdict: verdict.Remove,
			wantReason:  verdict.IPReleased,
		},
		{
			name:        "pod finished",
			change:      func(e *Evidence) { e.Release.Reason = verdict.PodFinished },
			wantVerdict: verdict.Remove,
			wantReason:  verdict.PodFinished,
		},
		{
			name:        "veto",
			change:      func(e *Evidence) { e.Veto = &veto },
			wantVerdict: verdict.Keep,
			wantReason:  verdict.ReleaseNotObserved,
		},
		{
			name:        "IP outside pod CIDRs",
			change:      func(e *Evidence) { e.MayLeaveNode = true },
			wantVerdict: verdict.Keep,
			wantReason:  verdict.NotNodeLocal,
		},
		{
			name: "IP reused by non-member",
			change: func(e *Evidence) {
				e.Claim = localOwner
				e.NonMember = "ns/b"
			},
			wantVerdict: verdict.Remove,
			wantReason:  verdict.NotMember,
		},
		{
			name: "veto, IP reused by non-member",
			change: func(e *Evidence) {
				e.Claim = localOwner
				e.NonMember = "ns/b"
				e.Veto = &veto
			},
			wantVerdict: verdict.Keep,
			wantReason:  verdict.ReleaseNotObserved,
		},
		{
			name:        "no release",
			change:      func(e *Evidence) { e.Release = nil },
			wantVerdict: verdict.Keep,
			wantReason:  verdict.ReleaseNotObserved,
		},
		{
			name: "no release, pod holds IP",
			change: func(e *Evidence) {
				e.Release = nil
				e.Claim = localOwner
			},
			wantVerdict: verdict.Keep,
			wantReason:  verdict.IPInUse,
		},
		{
			name: "no release, host IP",
			change: func(e *Evidence) {
				e.Release = nil
				e.Claim = &Claim{Reason: verdict.IPInUse, Host: true, Owner: "host interface eth0"}
			},
			wantVerdict: verdict.Keep,
			wantReason:  verdict.IPInUse,
		},
		{
			name: "peer, 30 seconds after the IP was last held",
			change: func(e *Evidence) {
				e.Entry.Peer = true
				e.Release.HeldUntil = e.Now.Add(-30 * time.Second)
			},
			wantVerdict: verdict.Keep,
			wantReason:  verdict.PeerOnly,
		},
		{
			name: "peer whose IP was reused",
			change: func(e *Evidence) {
				e.Entry.Peer = true
				e.Release.HeldUntil = e.Now.Add(-29 * time.Second)
				e.RemoteClaim = &Claim{Reason: verdict.IPInUse}
			},
			wantVerdict: verdict.Keep,
			wantReason:  verdict.IPInUse,
		},
		{
			name:        "sandbox lost",
			change:      func(e *Evidence) { e.Release.Reason = verdict.SandboxLost },
			wantVerdict: verdict.Keep,
			wantReason:  verdict.SandboxLost,
		},
		{
			name: "sandbox lost with a Restorer",
			change: func(e *Evidence) {
				e.Restorable = true
				e.Release.Reason = verdict.SandboxLost
			},
			wantVerdict: verdict.Remove,
			wantReason:  verdict.SandboxLost,
		},
		{
			name: "sandbox lost with a Restorer, within grace period",
			change: func(e *Evidence) {
				e.Restorable = true
				e.Now = testutil.Epoch.Add(gracePeriod - time.Nanosecond)
				e.Release.Reason = verdict.SandboxLost
			},
			wantVerdict: verdict.Wait,
			wantReason:  verdict.GracePeriodActive,
		},
		{
			name: "sandbox lost, runtime confirms",
			change: func(e *Evidence) {
				e.HasRuntime = true
				e.Release.Reason = verdict.SandboxLost
			},
			wantVerdict: verdict.Remove,
			wantReason:  verdict.SandboxLost,
		},
		{
			name: "sandbox lost, runtime does not confirm",
			change: func(e *Evidence) {
				e.HasRuntime = true
				e.SandboxMayExist = true
				e.Release.Reason = verdict.SandboxLost
			},
			wantVerdict: verdict.Keep,
			wantReason:  verdict.SandboxExists,
		},
		{
			name:        "within grace period",
			change:      func(e *Evidence) { e.Now = testutil.Epoch.Add(gracePeriod - time.Nanosecond) },
			wantVerdict: verdict.Wait,
			wantReason:  verdict.GracePeriodActive,
		},
		{
			// The time is now before NotBefore, so the containers appear to be running still.
			name:        "clock stepped back",
			change:      func(e *Evidence) { e.Now = testutil.Epoch.Add(-time.Hour) },
			wantVerdict: verdict.Wait,
			wantReason:  verdict.GracePeriodActive,
		},
		{
			name: "before NotBefore",
			change: func(e *Evidence) {
				e.Release.NotBefore = testutil.Epoch.Add(time.Minute)
			},
			wantVerdict: verdict.Wait,
			wantReason:  verdict.GracePeriodActive,
		},
		{
			name: "just before NotBefore",
			change: func(e *Evidence) {
				e.Now = testutil.Epoch.Add(time.Minute - time.Nanosecond)
				e.Release.NotBefore = testutil.Epoch.Add(time.Minute)
			},
			wantVerdict: verdict.Wait,
			wantReason:  verdict.GracePeriodActive,
		},
		{
			name: "at NotBefore",
			change: func(e *Evidence) {
				e.Now = testutil.Epoch.Add(time.Minute)
				e.Release.NotBefore = testutil.Epoch.Add(time.Minute)
			},
			wantVerdict: verdict.Remove,
			wantReason:  verdict.PodNotFound,
		},
		{
			name: "before NotBefore, runtime not queried",
			change: func(e *Evidence) {
				e.HasRuntime = true
				e.Queried = false
				e.Release.NotBefore = testutil.Epoch.Add(time.Minute)
			},
			wantVerdict: verdict.Keep,
			wantReason:  verdict.Unconfirmed,
		},
		{
			// The container runtime shows that the pod has stopped, so there is no need to wait.
			name: "before NotBefore, no sandbox",
			change: func(e *Evidence) {
				e.HasRuntime = true
				e.Release.NotBefore = testutil.Epoch.Add(time.Minute)
			},
			wantVerdict: verdict.Remove,
			wantReason:  verdict.PodNotFound,
		},
		{
			name: "no sandbox, within grace period",
			change: func(e *Evidence) {
				e.HasRuntime = true
				e.Now = testutil.Epoch.Add(gracePeriod - time.Nanosecond)
				e.Release.NotBefore = testutil.Epoch.Add(time.Minute)
			},
			wantVerdict: verdict.Wait,
			wantReason:  verdict.GracePeriodActive,
		},
		{
			name: "sandbox exists",
			change: func(e *Evidence) {
				e.HasRuntime = true
				e.SandboxMayExist = true
				e.Release.NotBefore = testutil.Epoch.Add(time.Minute)
			},
			wantVerdict: verdict.Keep,
			wantReason:  verdict.SandboxExists,
		},
		{
			name: "sandbox exists, IP reused by non-member",
			change: func(e *Evidence) {
				e.HasRuntime = true
				e.SandboxMayExist = true
				e.Claim = localOwner
				e.NonMember = "ns/b"
				e.Release.NotBefore = testutil.Epoch.Add(time.Minute)
			},
			wantVerdict: verdict.Keep,
			wantReason:  verdict.SandboxExists,
		},
		{
			// From NotBefore on, a leftover sandbox protects the entry only if it has the IP.
			name: "sandbox without IP at NotBefore",
			change: func(e *Evidence) {
				e.HasRuntime = true
				e.SandboxMayExist = true
				e.Now = testutil.Epoch.Add(time.Minute)
				e.Release.NotBefore = testutil.Epoch.Add(time.Minute)
			},
			wantVerdict: verdict.Remove,
			wantReason:  verdict.PodNotFound,
		},
		{
			name: "live pod with a sandbox released IP",
			change: func(e *Evidence) {
				e.HasRuntime = true
				e.SandboxMayExist = true
				e.Release.Reason = verdict.IPReleased
			},
			wantVerdict: verdict.Remove,
			wantReason:  verdict.IPReleased,
		},
		{
			name: "a sandbox holds the IP",
			change: func(e *Evidence) {
				e.HasRuntime = true
				e.Claim = &Claim{Reason: verdict.SandboxExists, Owner: "ns/b"}
			},
			wantVerdict: verdict.Keep,
			wantReason:  verdict.SandboxExists,
		},
		{
			name: "sandbox reported lost still holds IP",
			change: func(e *Evidence) {
				e.HasRuntime = true
				e.Claim = &Claim{Reason: verdict.SandboxExists, Owner: "ns/a"}
				e.Release.Reason = verdict.SandboxLost
			},
			wantVerdict: verdict.Keep,
			wantReason:  verdict.SandboxExists,
		},
		{
			// Only an owner that was found through a pod status is compared with the start time of a connection.
			name: "connection, sandbox holds IP",
			change: func(e *Evidence) {
				e.HasRuntime = true
				e.Claim = &Claim{Reason: verdict.SandboxExists, Owner: "ns/b", Started: testutil.Epoch}
				e.Entry.Connection = &dataplane.Connection{Started: testutil.Epoch.Add(-time.Hour)}
			},
			wantVerdict: verdict.Keep,
			wantReason:  verdict.SandboxExists,
		},
		{
			name: "connection predates remote pod, IP annotated",
			change: func(e *Evidence) {
				e.Entry.Connection = &dataplane.Connection{Started: testutil.Epoch.Add(-time.Hour)}
				e.Claim = &Claim{Reason: verdict.IPInAnnotation, Owner: "ns/b"}
				e.RemoteClaim = &Claim{Reason: verdict.IPInUse, Owner: "ns/c", Started: testutil.Epoch}
			},
			wantVerdict: verdict.Keep,
			wantReason:  verdict.IPInAnnotation,
		},
		{
			name: "connection predates remote pod, sandbox holds IP",
			change: func(e *Evidence) {
				e.HasRuntime = true
				e.Entry.Connection = &dataplane.Connection{Started: testutil.Epoch.Add(-time.Hour)}
				e.Claim = &Claim{Reason: verdict.SandboxExists, Owner: "ns/b"}
				e.RemoteClaim = &Claim{Reason: verdict.IPInUse, Owner: "ns/c", Started: testutil.Epoch}
			},
			wantVerdict: verdict.Keep,
			wantReason:  verdict.SandboxExists,
		},
		{
			name:        "not queried",
			change:      func(e *Evidence) { e.Queried = false },
			wantVerdict: verdict.Keep,
			wantReason:  verdict.Unconfirmed,
		},
		{
			name:        "query failed",
			change:      func(e *Evidence) { e.QueryError = "injected error" },
			wantVerdict: verdict.Keep,
			wantReason:  verdict.Unconfirmed,
		},
		{
			name: "query failed, IP reused by non-member",
			change: func(e *Evidence) {
				e.QueryError = "injected error"
				e.NonMember = "ns/b"
			},
			wantVerdict: verdict.Keep,
			wantReason:  verdict.Unconfirmed,
		},
		{
			name:        "host IP",
			change:      func(e *Evidence) { e.Claim = &Claim{Reason: verdict.IPInUse, Host: true, Owner: "host interface eth0"} },
			wantVerdict: verdict.Keep,
			wantReason:  verdict.IPInUse,
		},
		{
			name: "host IP, IP reused by non-member",
			change: func(e *Evidence) {
				e.Claim = &Claim{Reason: verdict.IPInUse, Host: true, Owner: "host interface eth0"}
				e.NonMember = "ns/b"
			},
			wantVerdict: verdict.Keep,
			wantReason:  verdict.IPInUse,
		},
		{
			name:        "IP reused",
			change:      func(e *Evidence) { e.Claim = localOwner },
			wantVerdict: verdict.Keep,
			wantReason:  verdict.IPInUse,
		},
		{
			name:        "IP annotated",
			change:      func(e *Evidence) { e.Claim = &Claim{Reason: verdict.IPInAnnotation, Owner: "ns/b"} },
			wantVerdict: verdict.Keep,
			wantReason:  verdict.IPInAnnotation,
		},
		{
			name: "cluster scope, remote owner",
			change: func(e *Evidence) {
				e.RemoteClaim = remoteOwner
			},
			wantVerdict: verdict.Keep,
			wantReason:  verdict.IPInUse,
		},
		{
			name: "connection began before the release",
			change: func(e *Evidence) {
				e.Entry.Connection = &dataplane.Connection{TCP: true, Started: testutil.Epoch.Add(-1)}
			},
			wantVerdict: verdict.Remove,
			wantReason:  verdict.PodNotFound,
		},
		{
			name:        "connection began at the release",
			change:      func(e *Evidence) { e.Entry.Connection = &dataplane.Connection{Started: testutil.Epoch} },
			wantVerdict: verdict.Keep,
			wantReason:  verdict.NewerThanRelease,
		},
		{
			name:        "connection without timestamp",
			change:      func(e *Evidence) { e.Entry.Connection = &dataplane.Connection{} },
			wantVerdict: verdict.Keep,
			wantReason:  verdict.AgeUnknown,
		},
		{
			name: "connection without timestamp, local owner",
			change: func(e *Evidence) {
				e.Claim = localOwner
				e.Entry.Connection = &dataplane.Connection{}
			},
			wantVerdict: verdict.Keep,
			wantReason:  verdict.IPInUse,
		},
		{
			name: "connection without timestamp, remote owner",
			change: func(e *Evidence) {
				e.RemoteClaim = remoteOwner
				e.Entry.Connection = &dataplane.Connection{}
			},
			wantVerdict: verdict.Keep,
			wantReason:  verdict.IPInUse,
		},
		{
			name: "connection, pod start time unknown",
			change: func(e *Evidence) {
				e.Claim = localOwner
				e.Entry.Connection = &dataplane.Connection{Started: testutil.Epoch.Add(-time.Hour)}
			},
			wantVerdict: verdict.Keep,
			wantReason:  verdict.IPInUse,
		},
		{
			// A pod's start time is precise to one second, so a connection must be older than that to be stale.
			name: "connection within start margin",
			change: func(e *Evidence) {
				e.Claim = &Claim{Reason: verdict.IPInUse, Owner: "ns/b", Started: testutil.Epoch}
				e.Entry.Connection = &dataplane.Connection{Started: testutil.Epoch.Add(-time.Second)}
			},
			wantVerdict: verdict.Keep,
			wantReason:  verdict.IPInUse,
		},
		{
			name: "connection predates pod",
			change: func(e *Evidence) {
				e.Claim = &Claim{Reason: verdict.IPInUse, Owner: "ns/b", Started: testutil.Epoch}
				e.Entry.Connection = &dataplane.Connection{Started: testutil.Epoch.Add(-time.Second - time.Nanosecond)}
			},
			wantVerdict: verdict.Remove,
			wantReason:  verdict.PodNotFound,
		},
		{
			name: "connection predates remote pod",
			change: func(e *Evidence) {
				e.RemoteClaim = &Claim{Reason: verdict.IPInUse, Owner: "ns/c", Started: testutil.Epoch}
				e.Entry.Connection = &dataplane.Connection{Started: testutil.Epoch.Add(-time.Hour)}
			},
			wantVerdict: verdict.Keep,
			wantReason:  verdict.IPInUse,
		},
		{
			name: "connection, IP annotated",
			change: func(e *Evidence) {
				e.Claim = &Claim{Reason: verdict.IPInAnnotation, Owner: "ns/b", Started: testutil.Epoch}
				e.Entry.Connection = &dataplane.Connection{Started: testutil.Epoch.Add(-time.Hour)}
			},
			wantVerdict: verdict.Keep,
			wantReason:  verdict.IPInAnnotation,
		},
		{
			name: "connection, host IP",
			change: func(e *Evidence) {
				e.Claim = &Claim{Reason: verdict.IPInUse, Host: true, Owner: "host interface eth0", Started: testutil.Epoch}
				e.Entry.Connection = &dataplane.Connection{Started: testutil.Epoch.Add(-time.Hour)}
			},
			wantVerdict: verdict.Keep,
			wantReason:  verdict.IPInUse,
		},
		{
			name: "TCP connection of terminating pod",
			change: func(e *Evidence) {
				e.PodTerminating = true
				e.Entry.Connection = &dataplane.Connection{TCP: true}
			},
			wantVerdict: verdict.Keep,
			wantReason:  verdict.PodTerminating,
		},
		{
			name: "old TCP connection of terminating pod, IP reused",
			change: func(e *Evidence) {
				e.PodTerminating = true
				e.Claim = &Claim{Reason: verdict.IPInUse, Owner: "ns/b", Started: testutil.Epoch}
				e.Entry.Connection = &dataplane.Connection{TCP: true, Started: testutil.Epoch.Add(-time.Hour)}
			},
			wantVerdict: verdict.Keep,
			wantReason:  verdict.PodTerminating,
		},
		{
			name: "non-TCP connection of terminating pod",
			change: func(e *Evidence) {
				e.PodTerminating = true
				e.Entry.Connection = &dataplane.Connection{Started: testutil.Epoch.Add(-time.Hour)}
			},
			wantVerdict: verdict.Remove,
			wantReason:  verdict.PodNotFound,
		},
		{
			name:        "non-connection entry of terminating pod",
			change:      func(e *Evidence) { e.PodTerminating = true },
			wantVerdict: verdict.Remove,
			wantReason:  verdict.PodNotFound,
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			e := staleEvidence()
			test.change(&e)

			got := Decide(e)
			if got.Verdict != test.wantVerdict || got.Reason != test.wantReason {
				t.Errorf("got %s %s, want %s %s", got.Verdict, got.Reason, test.wantVerdict, test.wantReason)
			}
			if got.Message == "" {
				t.Error("decision has no message")
			}
		})
	}
}

// TestDecideOrder verifies the precedence of Decide's rules. The initial evidence matches many rules. Each step checks
// which rule wins, and then changes the evidence so that the next rule wins.
func TestDecideOrder(t *testing.T) {
	e := staleEvidence()
	e.Entry.Peer = true
	e.Now = testutil.Epoch.Add(5 * time.Second)
	e.Queried = false
	e.QueryError = "injected error"
	e.Claim = &Claim{Reason: verdict.IPInUse, Host: true, Owner: "host interface eth0"}
	e.RemoteClaim = &Claim{Reason: verdict.IPInUse, Owner: "ns/c"}
	e.NonMember = "ns/b"

	// The release is withheld until the rules for an IP without a release have been checked.
	release := e.Release
	release.Reason = verdict.SandboxLost
	release.NotBefore = testutil.Epoch.Add(time.Minute)
	e.Release = nil

	for _, step := range []struct {
		wantReason verdict.Reason
		advance    func() // changes the evidence for the next step
	}{
		{
			wantReason: verdict.IPInUse, // without a release, the reason names the current owner
			advance:    func() { e.Claim = nil },
		},
		{
			wantReason: verdict.ReleaseNotObserved,
			advance: func() {
				e.Release = release
				e.Claim = &Claim{Reason: verdict.IPInUse, Host: true, Owner: "host interface eth0"}
			},
		},
		{
			wantReason: verdict.PeerOnly,
			advance:    func() { e.Entry.Peer = false },
		},
		{
			wantReason: verdict.SandboxLost,
			advance:    func() { release.Reason = verdict.PodNotFound },
		},
		{
			wantReason: verdict.GracePeriodActive,
			advance: func() {
				e.HasRuntime = true
				e.SandboxMayExist = true
			},
		},
		{
			wantReason: verdict.GracePeriodActive,
			advance:    func() { e.Now = testutil.Epoch.Add(gracePeriod) },
		},
		{
			wantReason: verdict.Unconfirmed, // the queries have not run
			advance:    func() { e.Queried = true },
		},
		{
			wantReason: verdict.Unconfirmed, // the queries failed
			advance:    func() { e.QueryError = "" },
		},
		{
			wantReason: verdict.SandboxExists,
			advance:    func() { release.NotBefore = testutil.Epoch },
		},
		{
			wantReason: verdict.IPInUse,
			advance:    func() { e.Claim = &Claim{Reason: verdict.IPInAnnotation, Owner: "ns/b"} },
		},
		{
			wantReason: verdict.NotMember,
			advance: func() {
				e.NonMember = ""

				// The next two fields override only Remove, so they have no effect until the last steps.
				e.Veto = &veto
				e.MayLeaveNode = true
			},
		},
		{
			wantReason: verdict.IPInAnnotation,
			advance:    func() { e.Claim = &Claim{Reason: verdict.SandboxExists, Owner: "ns/b"} },
		},
		{
			wantReason: verdict.SandboxExists,
			advance:    func() { e.Claim = &Claim{Reason: verdict.IPInUse, Owner: "ns/b"} },
		},
		{
			wantReason: verdict.IPInUse,
			advance:    func() { e.Claim = nil },
		},
		{
			wantReason: verdict.IPInUse,
			advance:    func() { e.RemoteClaim = nil },
		},
		{
			wantReason: verdict.ReleaseNotObserved,
			advance:    func() { e.Veto = nil },
		},
		{
			wantReason: verdict.NotNodeLocal,
			advance:    func() { e.MayLeaveNode = false },
		},
		{
			wantReason: verdict.PodNotFound, // no obstacle is left, and the entry is removed
			advance:    func() {},
		},
	} {
		if got := Decide(e); got.Reason != step.wantReason {
			t.Fatalf("got %s %s (%s), want %s", got.Verdict, got.Reason, got.Message, step.wantReason)
		}
		step.advance()
	}
}

// TestDecideMessages verifies that messages name the releasing pod, the current owner or the error. Each case changes
// staleEvidence, in which pod ns/a was deleted at testutil.Epoch.
func TestDecideMessages(t *testing.T) {
	for _, test := range []struct {
		change        func(*Evidence)
		wantSubstring string
	}{
		{
			change:        func(e *Evidence) { e.Release.Reason = verdict.IPReleased },
			wantSubstring: "pod ns/a no longer holds the IP",
		},
		{
			change:        func(e *Evidence) { e.Release.Reason = verdict.PodFinished },
			wantSubstring: "pod ns/a has finished",
		},
		{
			change:        func(e *Evidence) { e.Release.Reason = verdict.PodNotFound },
			wantSubstring: "pod ns/a was deleted",
		},
		{
			change: func(e *Evidence) {
				e.Release.Reason = verdict.SandboxLost
				e.Restorable = true
			},
			wantSubstring: "pod ns/a has lost its sandbox",
		},
		{
			change:        func(e *Evidence) { e.Release.Reason = verdict.SandboxLost },
			wantSubstring: "no container runtime",
		},
		{
			change:        func(e *Evidence) { e.Now = testutil.Epoch.Add(4 * time.Second) },
			wantSubstring: "pod ns/a was deleted; 4s of 10s grace period elapsed",
		},
		{
			change:        func(e *Evidence) { e.Release.NotBefore = testutil.Epoch.Add(time.Minute) },
			wantSubstring: "its containers may run until 2026-07-01T12:01:00Z",
		},
		{
			change:        func(e *Evidence) { e.QueryError = "injected error" },
			wantSubstring: "injected error",
		},
		{
			change:        func(e *Evidence) { e.Claim = &Claim{Reason: verdict.IPInUse, Host: true, Owner: "host interface eth0"} },
			wantSubstring: "host interface eth0 holds the IP",
		},
		{
			change:        func(e *Evidence) { e.Claim = &Claim{Reason: verdict.IPInUse, Owner: "ns/b"} },
			wantSubstring: "ns/b holds the IP",
		},
		{
			change:        func(e *Evidence) { e.Claim = &Claim{Reason: verdict.SandboxExists, Owner: "a sandbox of pod ns/b"} },
			wantSubstring: "a sandbox of pod ns/b holds the IP",
		},
		{
			change: func(e *Evidence) {
				e.HasRuntime = true
				e.SandboxMayExist = true
				e.Release.NotBefore = testutil.Epoch.Add(time.Hour)
			},
			wantSubstring: "the container runtime may still have a sandbox",
		},
		{
			change: func(e *Evidence) {
				e.RemoteClaim = &Claim{Reason: verdict.IPInUse, Owner: "ns/c"}
			},
			wantSubstring: "ns/c holds the IP",
		},
		{
			change: func(e *Evidence) {
				e.Release = nil
				e.Claim = &Claim{Reason: verdict.IPInUse, Owner: "ns/b"}
			},
			wantSubstring: "ns/b holds the IP",
		},
	} {
		e := staleEvidence()
		test.change(&e)
		if got := Decide(e).Message; !strings.Contains(got, test.wantSubstring) {
			t.Errorf("message %q does not contain %q", got, test.wantSubstring)
		}
	}
}

// referenceShouldRemove is an independent implementation of Decide's Remove verdict for the fields that randomEvidence
// sets.
func referenceShouldRemove(e Evidence) bool {
	if e.Release == nil {
		return false
	}
	tableAllowsRemoval := e.Veto == nil && !e.MayLeaveNode
	if c := e.Entry.Connection; c != nil && c.Started.Compare(e.HeldUntil) >= 0 {
		return false
	}
	released := e.Release.Reason != verdict.SandboxLost || e.Restorable || e.HasRuntime && !e.SandboxMayExist
	if !tableAllowsRemoval || e.Entry.Peer || !released {
		return false
	}

	gracePeriodEnded := !e.Now.Before(e.Release.Since.Add(e.GracePeriod))
	containersStopped := !e.Now.Before(e.Release.NotBefore) || (e.HasRuntime && !e.SandboxMayExist)
	if !gracePeriodEnded || !containersStopped {
		return false
	}

	queriesSucceeded := e.Queried && e.QueryError == ""
	isHostIP := e.Claim != nil && e.Claim.Host
	return queriesSucceeded && !isHostIP && referenceHasNoOwner(e)
}

// referenceHasNoOwner reports whether the live queries show that no current user of the IP owns the entry. Either the
// IP is unused, or the entry cannot belong to the IP's new owner.
func referenceHasNoOwner(e Evidence) bool {
	ipInUse := e.Claim != nil || e.RemoteClaim != nil
	if e.NonMember != "" {
		return true
	}

	connection := e.Entry.Connection
	if connection != nil && connection.TCP && e.PodTerminating {
		return false // the connection may still be closing
	}
	if connection != nil && connection.Started.IsZero() {
		return false
	}
	return !ipInUse || connection != nil && referencePredatesOwner(e)
}

// referencePredatesOwner reports whether the entry's connection is known to have started more than a second before the pod
// that now has its IP. The entry must be a connection, and its IP must have a local or remote owner.
func referencePredatesOwner(e Evidence) bool {
	owner := e.Claim
	if owner == nil || owner.Reason != verdict.IPInUse {
		return false // only the status of a local pod has a start time
	}
	started := e.Entry.Connection.Started
	timesAreKnown := !started.IsZero() && !owner.Started.IsZero()
	return timesAreKnown && owner.Started.Sub(started) > time.Second
}

// randomEvidence returns evidence in which conditions that prevent removal are rare, so that every rule is reached.
func randomEvidence(r *rand.Rand) Evidence {
	oneIn := func(n int) bool { return r.IntN(n) == 0 }
	rarely := func() bool { return oneIn(8) }
	rarelySet := func() string {
		if rarely() {
			return "set"
		}
		return ""
	}
	timeWithin := func(seconds int) time.Time { return testutil.Epoch.Add(time.Duration(r.IntN(seconds)) * time.Second) }

	e := Evidence{
		Entry:       dataplane.Entry{Table: "t", Text: "10.0.0.1", IP: testutil.IP("10.0.0.1")},
		GracePeriod: gracePeriod,
	}
	e.Restorable = oneIn(2)
	e.Now = timeWithin(60)
	e.Queried = !rarely()
	e.Claim = pick(r,
		nil, nil, nil, // no local owner
		&Claim{Reason: verdict.IPInUse, Host: true, Owner: "host interface h"},
		&Claim{Reason: verdict.IPInUse, Owner: "b"},
		&Claim{Reason: verdict.IPInAnnotation, Owner: "b"},
		&Claim{Reason: verdict.SandboxExists, Owner: "b"},
	)
	e.HasRuntime = oneIn(2)
	e.SandboxMayExist = e.HasRuntime && oneIn(2)

	e.QueryError = rarelySet()
	e.NonMember = rarelySet()
	e.Entry.Peer = rarely()
	if rarely() {
		e.Veto = &veto
	}
	e.MayLeaveNode = rarely()

	// Connections and pods start within a few seconds of each other, so that either can be the older one.
	if oneIn(3) {
		e.HeldUntil = timeWithin(10)
		e.PodTerminating = rarely()
		e.Entry.Connection = &dataplane.Connection{TCP: oneIn(2)}
		if !rarely() {
			e.Entry.Connection.Started = timeWithin(5)
		}
	}
	if oneIn(6) {
		e.RemoteClaim = &Claim{Reason: verdict.IPInUse, Owner: "c"}
	}
	for _, claim := range []*Claim{e.Claim, e.RemoteClaim} {
		if claim == nil || claim.Host || claim.Reason == verdict.IPInAnnotation {
			continue
		}
		if !rarely() {
			claim.Started = timeWithin(5)
		}
	}

	if !rarely() {
		e.Release = &podip.Release{
			Since:     timeWithin(50),
			NotBefore: timeWithin(60),
			Reason:    pick(r, verdict.IPReleased, verdict.PodFinished, verdict.PodNotFound, verdict.SandboxLost),
		}
	}
	return e
}

// TestDecideMatchesReference verifies on random evidence that Decide returns Remove exactly when an independent
// implementation does, that Precheck agrees with Decide, and that no entry is removable without live queries.
func TestDecideMatchesReference(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	removed := 0
	for range 200_000 {
		e := randomEvidence(r)
		got := Decide(e)
		wantRemove := referenceShouldRemove(e)
		if (got.Verdict == verdict.Remove) != wantRemove {
			t.Fatalf("Decide() = %s %s, want remove = %v; evidence %+v, release %+v", got.Verdict, got.Reason, wantRemove, e, e.Release)
		}
		if wantRemove {
			removed++
		}

		// Precheck never returns Remove, and agrees with Decide whenever it decides.
		precheck, decided := Precheck(e)
		if decided && (precheck.Verdict == verdict.Remove || precheck != got) {
			t.Fatalf("Precheck() = %+v, Decide() = %+v; evidence %+v", precheck, got, e)
		}

		// Removal always requires live queries.
		e.Queried = false
		if Decide(e).Verdict == verdict.Remove {
			t.Fatalf("got Remove without live queries; evidence %+v, release %+v", e, e.Release)
		}
	}

	// The comparison proves little unless Remove occurs regularly.
	if removed < 5000 {
		t.Errorf("insufficient coverage: got %d removals, want at least 5000", removed)
	}
}
