package scrub

import (
	"math/rand/v2"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/status/verdict"
)

// staleEvidence returns evidence that yields Remove. Test cases modify the fields they cover.
func staleEvidence() Evidence {
	return Evidence{
		Entry: newEntry("t", "10.0.0.1"), Scope: ScopeNode, GracePeriod: 10 * time.Second,
		Now:     testutil.Epoch.Add(10 * time.Second),
		Queried: true,
		Release: &podip.Release{Pod: podip.PodRef{Namespace: "ns", Name: "a", UID: "A"}, IP: testutil.IP("10.0.0.1"),
			Primary: true, Reason: verdict.PodNotFound,
			Since: testutil.Epoch, NotBefore: testutil.Epoch},
		Interfaces: map[uint32]bool{1: true, 2: true},
	}
}

func TestDecide(t *testing.T) {
	other := &Claim{Reason: verdict.IPInUse, Owner: "ns/b"}
	remote := &Claim{Reason: verdict.IPInUseOnOtherNode, Owner: "ns/c"}
	editRelease := func(e *Evidence, change func(*podip.Release)) {
		r := *e.Release
		change(&r)
		e.Release = &r
	}
	for _, test := range []struct {
		name    string
		change  func(*Evidence)
		verdict verdict.Verdict
		reason  verdict.Reason
	}{
		{"pod deleted", func(*Evidence) {}, verdict.Remove, verdict.PodNotFound},
		{"IP released", func(e *Evidence) { editRelease(e, func(r *podip.Release) { r.Reason = verdict.IPReleased }) }, verdict.Remove,
			verdict.IPReleased},
		{"pod finished", func(e *Evidence) { editRelease(e, func(r *podip.Release) { r.Reason = verdict.PodFinished }) }, verdict.Remove,
			verdict.PodFinished},
		{"report-only table", func(e *Evidence) { e.ReportOnlyReason = "no writer" }, verdict.Keep, verdict.ReportOnly},
		{"set not attributed", func(e *Evidence) { e.Unattributed = true }, verdict.Keep, verdict.Unattributed},
		{"IP outside pod CIDRs", func(e *Evidence) { e.MayLeaveNode = true }, verdict.Keep, verdict.NotNodeLocal},
		{"IP reused by non-member", func(e *Evidence) { e.Claim, e.NonMember = other, "ns/b" }, verdict.Remove,
			verdict.NotMember},
		{"policy entry without holder", func(e *Evidence) { e.Entry.Policy = "ns-p" }, verdict.Keep, verdict.SandboxExists},
		{"no release", func(e *Evidence) { e.Release = nil }, verdict.Keep, verdict.ReleaseNotObserved},
		{"no release, pod holds IP", func(e *Evidence) { e.Release, e.Claim = nil, other }, verdict.Keep,
			verdict.IPInUse},
		{"no release, host IP", func(e *Evidence) {
			e.Release = nil
			e.Claim = &Claim{Reason: verdict.HostIP, Owner: "eth0"}
		}, verdict.Keep, verdict.HostIP},
		{"protected", func(e *Evidence) { e.Entry.Protected = "host flag is set" }, verdict.Keep, verdict.Protected},
		{"protected during grace period", func(e *Evidence) { e.Entry.Protected, e.Now = "host flag is set", testutil.Epoch }, verdict.Keep,
			verdict.Protected},
		{"remote peer", func(e *Evidence) { e.Entry.Peer = true }, verdict.Keep, verdict.PeerOnly},
		{"sandbox lost", func(e *Evidence) { editRelease(e, func(r *podip.Release) { r.Reason = verdict.SandboxLost }) }, verdict.Keep,
			verdict.SandboxLost},
		{"sandbox loss is reported immediately", func(e *Evidence) {
			e.Now = testutil.Epoch
			editRelease(e, func(r *podip.Release) { r.Reason = verdict.SandboxLost })
		}, verdict.Keep, verdict.SandboxLost},
		{"sandbox lost with Scrub", func(e *Evidence) {
			e.ScrubOnSandboxLoss = true
			editRelease(e, func(r *podip.Release) { r.Reason = verdict.SandboxLost })
		}, verdict.Remove, verdict.SandboxLost},
		{"sandbox lost with Scrub, within grace period", func(e *Evidence) {
			e.ScrubOnSandboxLoss = true
			e.Now = testutil.Epoch.Add(10*time.Second - 1)
			editRelease(e, func(r *podip.Release) { r.Reason = verdict.SandboxLost })
		}, verdict.Wait, verdict.SandboxLost},
		{"within grace period", func(e *Evidence) { e.Now = testutil.Epoch.Add(10*time.Second - 1) }, verdict.Wait,
			verdict.GracePeriodActive},
		{"clock stepped back", func(e *Evidence) { e.Now = testutil.Epoch.Add(-time.Hour) }, verdict.Wait,
			verdict.TerminationPending},
		{"before NotBefore",
			func(e *Evidence) {
				editRelease(e, func(r *podip.Release) { r.NotBefore = testutil.Epoch.Add(time.Minute) })
			}, verdict.Wait,
			verdict.TerminationPending},
		{"just before NotBefore", func(e *Evidence) {
			e.Now = testutil.Epoch.Add(time.Minute - 1)
			editRelease(e, func(r *podip.Release) { r.NotBefore = testutil.Epoch.Add(time.Minute) })
		}, verdict.Wait, verdict.TerminationPending},
		{"at NotBefore", func(e *Evidence) {
			e.Now = testutil.Epoch.Add(time.Minute)
			editRelease(e, func(r *podip.Release) { r.NotBefore = testutil.Epoch.Add(time.Minute) })
		}, verdict.Remove, verdict.PodNotFound},
		{"before NotBefore, runtime not queried", func(e *Evidence) {
			e.HasRuntime, e.Queried = true, false
			editRelease(e, func(r *podip.Release) { r.NotBefore = testutil.Epoch.Add(time.Minute) })
		}, verdict.Keep, verdict.Unconfirmed},
		{"before NotBefore, no sandbox", func(e *Evidence) {
			e.HasRuntime = true
			editRelease(e, func(r *podip.Release) { r.NotBefore = testutil.Epoch.Add(time.Minute) })
		}, verdict.Remove, verdict.PodNotFound},
		{"no sandbox, within grace period", func(e *Evidence) {
			e.HasRuntime = true
			e.Now = testutil.Epoch.Add(10*time.Second - 1)
			editRelease(e, func(r *podip.Release) { r.NotBefore = testutil.Epoch.Add(time.Minute) })
		}, verdict.Wait, verdict.GracePeriodActive},
		{"sandbox exists", func(e *Evidence) {
			e.HasRuntime, e.SandboxMayExist = true, true
			editRelease(e, func(r *podip.Release) { r.NotBefore = testutil.Epoch.Add(time.Minute) })
		}, verdict.Wait, verdict.SandboxRunning},
		{"sandbox exists, interface deleted", func(e *Evidence) {
			e.HasRuntime = true
			e.SandboxMayExist = true
			e.Claim = other
			e.Entry.Interface = 9
			editRelease(e, func(r *podip.Release) { r.NotBefore = testutil.Epoch.Add(time.Minute) })
		}, verdict.Wait, verdict.SandboxRunning},
		{"sandbox without IP at NotBefore", func(e *Evidence) {
			e.HasRuntime = true
			e.SandboxMayExist = true
			e.Now = testutil.Epoch.Add(time.Minute)
			editRelease(e, func(r *podip.Release) { r.NotBefore = testutil.Epoch.Add(time.Minute) })
		}, verdict.Remove, verdict.PodNotFound},
		{"live pod with a sandbox released IP", func(e *Evidence) {
			e.HasRuntime, e.SandboxMayExist = true, true
			editRelease(e, func(r *podip.Release) { r.Reason = verdict.IPReleased })
		}, verdict.Remove, verdict.IPReleased},
		{"a sandbox holds the IP", func(e *Evidence) {
			e.HasRuntime = true
			e.Claim = &Claim{Reason: verdict.SandboxExists, Owner: "ns/b"}
		}, verdict.Keep, verdict.SandboxExists},
		{"sandbox reported lost still holds IP", func(e *Evidence) {
			e.HasRuntime = true
			e.ScrubOnSandboxLoss = true
			e.Claim = &Claim{Reason: verdict.SandboxExists, Owner: "ns/a"}
			editRelease(e, func(r *podip.Release) { r.Reason = verdict.SandboxLost })
		}, verdict.Keep, verdict.SandboxExists},
		{"sandbox holds IP, interface deleted", func(e *Evidence) {
			e.HasRuntime = true
			e.Claim = &Claim{Reason: verdict.SandboxExists, Owner: "ns/b"}
			e.Entry.Interface = 9
		}, verdict.Remove, verdict.InterfaceDeleted},
		{"connection, sandbox holds IP", func(e *Evidence) {
			e.HasRuntime, e.Claim, e.Entry.Connection = true, &Claim{verdict.SandboxExists, "ns/b", testutil.Epoch},
				&dataplane.Connection{Started: testutil.Epoch.Add(-time.Hour)}
		}, verdict.Keep, verdict.SandboxExists},
		{"connection predates remote pod, IP annotated", func(e *Evidence) {
			e.Scope = ScopeCluster
			e.Entry.Connection = &dataplane.Connection{Started: testutil.Epoch.Add(-time.Hour)}
			e.Claim, e.RemoteClaim = &Claim{Reason: verdict.IPInAnnotation, Owner: "ns/b"},
				&Claim{verdict.IPInUseOnOtherNode, "ns/c", testutil.Epoch}
		}, verdict.Keep, verdict.IPInAnnotation},
		{"connection predates remote pod, sandbox holds IP", func(e *Evidence) {
			e.HasRuntime, e.Scope, e.Entry.Connection = true, ScopeCluster,
				&dataplane.Connection{Started: testutil.Epoch.Add(-time.Hour)}
			e.Claim, e.RemoteClaim = &Claim{Reason: verdict.SandboxExists, Owner: "ns/b"},
				&Claim{verdict.IPInUseOnOtherNode, "ns/c", testutil.Epoch}
		}, verdict.Keep, verdict.SandboxExists},
		{"batch full", func(e *Evidence) { e.BatchFull = true }, verdict.Wait, verdict.BatchFull},
		{"batch full, not queried", func(e *Evidence) { e.BatchFull, e.Queried = true, false }, verdict.Wait,
			verdict.BatchFull},
		{"not queried", func(e *Evidence) { e.Queried = false }, verdict.Keep, verdict.Unconfirmed},
		{"query failed", func(e *Evidence) { e.QueryError = "injected error" }, verdict.Keep, verdict.Unconfirmed},
		{"query failed, interface deleted", func(e *Evidence) { e.QueryError, e.Entry.Interface = "injected error", 9 }, verdict.Keep,
			verdict.Unconfirmed},
		{"host IP", func(e *Evidence) { e.Claim = &Claim{Reason: verdict.HostIP, Owner: "eth0"} }, verdict.Keep,
			verdict.HostIP},
		{"host IP, interface deleted", func(e *Evidence) {
			e.Claim = &Claim{Reason: verdict.HostIP, Owner: "eth0"}
			e.Entry.Interface = 9
		}, verdict.Keep, verdict.HostIP},
		{"IP reused", func(e *Evidence) { e.Claim = other }, verdict.Keep, verdict.IPInUse},
		{"IP reused, interface exists", func(e *Evidence) { e.Claim, e.Entry.Interface = other, 1 },
			verdict.Keep, verdict.IPInUse},
		{"IP reused, interface deleted", func(e *Evidence) { e.Claim, e.Entry.Interface = other, 9 },
			verdict.Remove, verdict.InterfaceDeleted},
		{"IP reused, interfaces unknown", func(e *Evidence) {
			e.Claim = other
			e.Entry.Interface = 9
			e.Interfaces = nil
		}, verdict.Keep, verdict.IPInUse},
		{"IP annotated", func(e *Evidence) { e.Claim = &Claim{Reason: verdict.IPInAnnotation, Owner: "ns/b"} }, verdict.Keep,
			verdict.IPInAnnotation},
		{"IP annotated, interface deleted", func(e *Evidence) {
			e.Claim = &Claim{Reason: verdict.IPInAnnotation, Owner: "ns/b"}
			e.Entry.Interface = 9
		}, verdict.Remove, verdict.InterfaceDeleted},
		{"no owner, interface exists", func(e *Evidence) { e.Entry.Interface = 2 }, verdict.Keep,
			verdict.InterfaceExists},
		{"no owner, interface used with another IP", func(e *Evidence) {
			e.Entry.Interface, e.InterfaceOwner = 2, "ns/b"
		}, verdict.Remove, verdict.PodNotFound},
		{"no owner, interfaces unknown", func(e *Evidence) { e.Entry.Interface, e.Interfaces = 9, nil },
			verdict.Keep, verdict.InterfaceExists},
		{"no owner, interface deleted", func(e *Evidence) { e.Entry.Interface = 9 }, verdict.Remove, verdict.PodNotFound},
		{"host has no interfaces", func(e *Evidence) {
			e.Entry.Interface = 9
			e.Interfaces = map[uint32]bool{}
		}, verdict.Remove, verdict.PodNotFound},
		{"cluster scope, no owner", func(e *Evidence) { e.Scope = ScopeCluster }, verdict.Remove, verdict.PodNotFound},
		{"cluster scope, remote owner", func(e *Evidence) {
			e.Scope, e.RemoteClaim = ScopeCluster, remote
		}, verdict.Keep, verdict.IPInUseOnOtherNode},
		{"cluster scope, remote owner, interface deleted", func(e *Evidence) {
			e.Scope = ScopeCluster
			e.RemoteClaim = remote
			e.Entry.Interface = 9
		}, verdict.Remove, verdict.InterfaceDeleted},
		{"cluster scope, secondary IP", func(e *Evidence) {
			e.Scope = ScopeCluster
			editRelease(e, func(r *podip.Release) { r.Primary = false })
		}, verdict.Keep, verdict.SecondaryIP},
		{"node scope, secondary IP", func(e *Evidence) { editRelease(e, func(r *podip.Release) { r.Primary = false }) },
			verdict.Remove, verdict.PodNotFound},
		{"cluster scope, secondary IP with local owner", func(e *Evidence) {
			e.Scope, e.Claim = ScopeCluster, other
			editRelease(e, func(r *podip.Release) { r.Primary = false })
		}, verdict.Keep, verdict.IPInUse},
		{"connection", func(e *Evidence) { e.Entry.Connection = &dataplane.Connection{TCP: true} }, verdict.Remove,
			verdict.PodNotFound},
		{"connection without timestamp, local owner", func(e *Evidence) {
			e.Claim = other
			e.Entry.Connection = &dataplane.Connection{}
		}, verdict.Keep, verdict.AgeUnknown},
		{"connection without timestamp, remote owner", func(e *Evidence) {
			e.Scope = ScopeCluster
			e.RemoteClaim = remote
			e.Entry.Connection = &dataplane.Connection{}
		}, verdict.Keep, verdict.AgeUnknown},
		{"connection, pod start time unknown", func(e *Evidence) {
			e.Claim = other
			e.Entry.Connection = &dataplane.Connection{Started: testutil.Epoch}
		}, verdict.Keep, verdict.IPInUse},
		{"connection within start margin", func(e *Evidence) {
			e.Claim, e.Entry.Connection = &Claim{verdict.IPInUse, "ns/b", testutil.Epoch},
				&dataplane.Connection{Started: testutil.Epoch.Add(-time.Second)}
		}, verdict.Keep, verdict.IPInUse},
		{"connection predates pod", func(e *Evidence) {
			e.Claim, e.Entry.Connection = &Claim{verdict.IPInUse, "ns/b", testutil.Epoch},
				&dataplane.Connection{Started: testutil.Epoch.Add(-time.Second - 1)}
		}, verdict.Remove, verdict.OlderThanPod},
		{"connection predates remote pod", func(e *Evidence) {
			e.Scope, e.RemoteClaim, e.Entry.Connection = ScopeCluster,
				&Claim{verdict.IPInUseOnOtherNode, "ns/c", testutil.Epoch},
				&dataplane.Connection{Started: testutil.Epoch.Add(-time.Hour)}
		}, verdict.Remove, verdict.OlderThanPod},
		{"connection within start margin of remote pod", func(e *Evidence) {
			e.Scope, e.RemoteClaim, e.Entry.Connection = ScopeCluster,
				&Claim{verdict.IPInUseOnOtherNode, "ns/c", testutil.Epoch},
				&dataplane.Connection{Started: testutil.Epoch}
		}, verdict.Keep, verdict.IPInUseOnOtherNode},
		{"connection, IP annotated", func(e *Evidence) {
			e.Claim, e.Entry.Connection = &Claim{verdict.IPInAnnotation, "ns/b", testutil.Epoch},
				&dataplane.Connection{Started: testutil.Epoch.Add(-time.Hour)}
		}, verdict.Keep, verdict.IPInAnnotation},
		{"connection, host IP", func(e *Evidence) {
			e.Claim, e.Entry.Connection = &Claim{verdict.HostIP, "eth0", testutil.Epoch},
				&dataplane.Connection{Started: testutil.Epoch.Add(-time.Hour)}
		}, verdict.Keep, verdict.HostIP},
		{"TCP connection of terminating pod", func(e *Evidence) {
			e.PodTerminating = true
			e.Entry.Connection = &dataplane.Connection{TCP: true}
		}, verdict.Keep, verdict.PodTerminating},
		{"old TCP connection of terminating pod, IP reused", func(e *Evidence) {
			e.PodTerminating, e.Claim, e.Entry.Connection = true, &Claim{verdict.IPInUse, "ns/b", testutil.Epoch},
				&dataplane.Connection{TCP: true, Started: testutil.Epoch.Add(-time.Hour)}
		}, verdict.Keep, verdict.PodTerminating},
		{"non-TCP connection of terminating pod", func(e *Evidence) {
			e.PodTerminating = true
			e.Entry.Connection = &dataplane.Connection{}
		}, verdict.Remove, verdict.PodNotFound},
		{"non-connection entry of terminating pod", func(e *Evidence) { e.PodTerminating = true }, verdict.Remove,
			verdict.PodNotFound},
	} {
		t.Run(test.name, func(t *testing.T) {
			e := staleEvidence()
			test.change(&e)
			got := Decide(e)
			if got.Verdict != test.verdict || got.Reason != test.reason {
				t.Errorf("got %s %s, want %s %s", got.Verdict, got.Reason, test.verdict, test.reason)
			}
			if got.Message == "" {
				t.Error("decision has no message")
			}
			if _, decided := Precheck(e); !decided && e.Queried && got.Reason == verdict.BatchFull {
				t.Error("expected Precheck to decide BatchFull")
			}
		})
	}
}

// TestDecideOrder verifies that rules apply in order of precedence. It disables the matching rule at each step.
func TestDecideOrder(t *testing.T) {
	e := staleEvidence()
	e.Entry.Protected = "flags"
	e.Entry.Peer = true
	e.Entry.Interface = 1
	e.Now = testutil.Epoch.Add(5 * time.Second)
	e.BatchFull = true
	e.Queried = false
	e.QueryError = "injected error"
	e.Scope, e.Claim, e.RemoteClaim = ScopeCluster, &Claim{Reason: verdict.HostIP, Owner: "eth0"},
		&Claim{Reason: verdict.IPInUseOnOtherNode, Owner: "ns/c"}
	r := *e.Release
	r.Reason = verdict.SandboxLost
	r.Primary = false
	r.NotBefore = testutil.Epoch.Add(time.Minute)
	released := &r
	e.NonMember = "ns/b"
	e.Release = nil
	for _, row := range []struct {
		reason verdict.Reason // expected at this step
		next   func()         // disables the matching rule
	}{
		{verdict.HostIP, func() { e.Claim = nil }},
		{verdict.ReleaseNotObserved, func() { e.Release, e.Claim = released, &Claim{Reason: verdict.HostIP, Owner: "eth0"} }},
		{verdict.PeerOnly, func() { e.Entry.Peer = false }},
		{verdict.Protected, func() { e.Entry.Protected = "" }},
		{verdict.SandboxLost, func() { e.ScrubOnSandboxLoss = true }},
		{verdict.SandboxLost, func() { r.Reason = verdict.PodNotFound }},
		{verdict.TerminationPending, func() { e.HasRuntime, e.SandboxMayExist = true, true }},
		{verdict.GracePeriodActive, func() { e.Now = testutil.Epoch.Add(10 * time.Second) }},
		{verdict.BatchFull, func() { e.BatchFull = false }},
		{verdict.Unconfirmed, func() { e.Queried = true }},
		{verdict.Unconfirmed, func() { e.QueryError = "" }},
		{verdict.SandboxRunning, func() { r.NotBefore = testutil.Epoch }},
		{verdict.HostIP, func() { e.Claim = &Claim{Reason: verdict.IPInAnnotation, Owner: "ns/b"}; e.Entry.Interface = 9 }},
		{verdict.NotMember, func() { e.NonMember = "" }},
		{verdict.InterfaceDeleted, func() {
			e.Entry.Interface = 1
			e.ReportOnlyReason, e.Unattributed, e.MayLeaveNode = "no writer", true, true // these override only Remove
		}},
		{verdict.IPInAnnotation, func() { e.Claim = &Claim{Reason: verdict.SandboxExists, Owner: "ns/b"} }},
		{verdict.SandboxExists, func() { e.Claim = &Claim{Reason: verdict.IPInUse, Owner: "ns/b"} }},
		{verdict.IPInUse, func() { e.Claim = nil }},
		{verdict.InterfaceExists, func() { e.Entry.Interface = 0 }},
		{verdict.SecondaryIP, func() { r.Primary = true }},
		{verdict.IPInUseOnOtherNode, func() { e.RemoteClaim = nil }},
		{verdict.ReportOnly, func() { e.ReportOnlyReason = "" }},
		{verdict.Unattributed, func() { e.Unattributed = false }},
		{verdict.NotNodeLocal, func() { e.MayLeaveNode = false }},
		{verdict.PodNotFound, func() {}},
	} {
		if got := Decide(e); got.Reason != row.reason {
			t.Fatalf("got %s %s (%s), want %s", got.Verdict, got.Reason, got.Message, row.reason)
		}
		row.next()
	}
}

// TestDecideMessages verifies that messages name the releasing pod, the current owner or the error.
func TestDecideMessages(t *testing.T) {
	for _, test := range []struct {
		change func(*Evidence)
		want   string
	}{
		{func(e *Evidence) { e.Release.Reason = verdict.IPReleased }, "pod ns/a no longer holds the IP"},
		{func(e *Evidence) { e.Release.Reason = verdict.PodFinished }, "pod ns/a has finished"},
		{func(e *Evidence) { e.Release.Reason = verdict.PodNotFound }, "pod ns/a was deleted"},
		{func(e *Evidence) {
			e.Release.Reason = verdict.SandboxLost
			e.ScrubOnSandboxLoss = true
		}, "the sandbox of pod ns/a no longer exists, but the pod status still lists the IP"},
		{func(e *Evidence) { e.Release.Reason = verdict.SandboxLost }, "set onSandboxLoss: Scrub to remove the entry"},
		{func(e *Evidence) { e.Now = testutil.Epoch.Add(4 * time.Second) },
			"pod ns/a was deleted; 4s of 10s grace period elapsed"},
		{func(e *Evidence) { e.Release.NotBefore = testutil.Epoch.Add(time.Minute) },
			"its containers may run until 2026-07-01T12:01:00Z"},
		{func(e *Evidence) { e.QueryError = "injected error" }, "injected error"},
		{func(e *Evidence) { e.Claim = &Claim{Reason: verdict.HostIP, Owner: "eth0"} },
			"assigned to host interface eth0"},
		{func(e *Evidence) { e.Claim = &Claim{Reason: verdict.IPInUse, Owner: "ns/b"} }, "pod ns/b now holds the IP"},
		{func(e *Evidence) { e.Claim = &Claim{Reason: verdict.IPInAnnotation, Owner: "ns/b"} }, "an annotation of pod ns/b"},
		{func(e *Evidence) { e.Claim = &Claim{Reason: verdict.SandboxExists, Owner: "a sandbox of pod ns/b"} },
			"a sandbox of pod ns/b holds the IP"},
		{func(e *Evidence) {
			e.HasRuntime = true
			e.SandboxMayExist = true
			e.Release.NotBefore = testutil.Epoch.Add(time.Hour)
		},
			"its sandbox may still exist in the container runtime"},
		{func(e *Evidence) {
			e.Scope = ScopeCluster
			e.RemoteClaim = &Claim{Reason: verdict.IPInUseOnOtherNode, Owner: "ns/c"}
		},
			"pod ns/c now holds the IP"},
		{func(e *Evidence) { e.Entry.Interface = 2 }, "interface 2 of the entry still exists"},
		{func(e *Evidence) {
			e.Entry.Interface = 9
			e.Claim = &Claim{Reason: verdict.IPInUse, Owner: "ns/b"}
		},
			"the entry refers to deleted interface 9"},
		{func(e *Evidence) { e.Entry.Protected = "host flag is set" }, "host flag is set"},
		{func(e *Evidence) { e.Release, e.Claim = nil, &Claim{Reason: verdict.IPInUse, Owner: "ns/b"} },
			"ns/b holds the IP"},
	} {
		e := staleEvidence()
		test.change(&e)
		if got := Decide(e).Message; !strings.Contains(got, test.want) {
			t.Errorf("message %q does not contain %q", got, test.want)
		}
	}
}

// referenceShouldRemove is an independent implementation of Decide's Remove verdict for the fields that randomEvidence
// sets.
func referenceShouldRemove(e Evidence) bool {
	if e.Release == nil || e.ReportOnlyReason != "" || e.Unattributed || e.MayLeaveNode {
		return false
	}
	unprotected := e.Entry.Protected == "" && !e.Entry.Peer
	released := e.Release.Reason != verdict.SandboxLost || e.ScrubOnSandboxLoss
	containersStopped := !e.Now.Before(e.Release.NotBefore) || (e.HasRuntime && !e.SandboxMayExist)
	waited := !e.Now.Before(e.Release.Since.Add(e.GracePeriod)) && containersStopped && !e.BatchFull
	confirmed := e.Queried && e.QueryError == ""
	notHostIP := e.Claim == nil || e.Claim.Reason != verdict.HostIP
	noInterface := e.Entry.Interface == 0
	interfaceDeleted := !noInterface && e.Interfaces != nil && !e.Interfaces[e.Entry.Interface]
	claimed := e.Claim != nil || e.RemoteClaim != nil
	lookupComplete := e.Scope == ScopeNode || e.Release.Primary
	predatesOwner := claimed && interfaceDeleted || e.NonMember != ""
	unowned := !claimed && lookupComplete && e.Entry.Policy == "" && (noInterface || interfaceDeleted || e.InterfaceOwner != "")
	if c := e.Entry.Connection; c != nil && !predatesOwner {
		if c.TCP && e.PodTerminating {
			return false
		}
		pod := e.Claim // the owner, if it can have a start time
		if pod == nil {
			pod = e.RemoteClaim
		}
		if e.Claim != nil && e.Claim.Reason != verdict.IPInUse {
			pod = nil
		}
		timesAreKnown := pod != nil && !c.Started.IsZero() && !pod.Started.IsZero()
		predatesOwner = timesAreKnown && pod.Started.Sub(c.Started) > time.Second
	}
	return unprotected && released && waited && confirmed && notHostIP && (predatesOwner || unowned)
}

// randomEvidence returns evidence in which conditions that prevent removal are rare, so that every rule is reached.
func randomEvidence(r *rand.Rand) Evidence {
	rarely := func() bool { return r.IntN(8) == 0 }
	seconds := func(n int) time.Time { return testutil.Epoch.Add(time.Duration(r.IntN(n)) * time.Second) }
	e := Evidence{
		Entry: dataplane.Entry{Table: "t", Text: "10.0.0.1", IP: netip.MustParseAddr("10.0.0.1"),
			Interface: []uint32{0, 1, 9}[r.IntN(3)]},
		Scope: []Scope{ScopeNode, ScopeCluster}[r.IntN(2)], ScrubOnSandboxLoss: r.IntN(2) == 0, GracePeriod: 10 * time.Second,
		Now: seconds(60), BatchFull: rarely(), Queried: !rarely(),
		Claim: []*Claim{nil, nil, nil, {Reason: verdict.HostIP, Owner: "h"},
			{Reason: verdict.IPInUse, Owner: "b"},
			{Reason: verdict.IPInAnnotation, Owner: "b"}, {Reason: verdict.SandboxExists, Owner: "b"}}[r.IntN(7)],
		Interfaces: []map[uint32]bool{nil, {}, {1: true}, {1: true}}[r.IntN(4)],
	}
	e.HasRuntime = r.IntN(2) == 0
	e.SandboxMayExist = e.HasRuntime && r.IntN(2) == 0
	for _, field := range []*string{&e.Entry.Protected, &e.Entry.Policy, &e.QueryError, &e.ReportOnlyReason, &e.NonMember,
		&e.InterfaceOwner} {
		if rarely() {
			*field = "set"
		}
	}
	e.Entry.Peer, e.Unattributed, e.MayLeaveNode = rarely(), rarely(), rarely()
	if r.IntN(3) == 0 {
		e.PodTerminating = rarely()
		e.Entry.Connection = &dataplane.Connection{TCP: r.IntN(2) == 0}
		if !rarely() {
			e.Entry.Connection.Started = seconds(5)
		}
	}
	if e.Scope == ScopeCluster && r.IntN(3) == 0 {
		e.RemoteClaim = &Claim{Reason: verdict.IPInUseOnOtherNode, Owner: "c"}
	}
	for _, c := range []*Claim{e.Claim, e.RemoteClaim} {
		if c != nil && c.Reason != verdict.HostIP && c.Reason != verdict.IPInAnnotation && !rarely() {
			c.Started = seconds(5)
		}
	}
	if !rarely() {
		e.Release = &podip.Release{Since: seconds(50), NotBefore: seconds(60), Primary: !rarely(),
			Reason: []verdict.Reason{verdict.IPReleased, verdict.PodFinished, verdict.PodNotFound,
				verdict.SandboxLost}[r.IntN(4)]}
	}
	return e
}

func TestDecideMatchesReference(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	removed := 0
	for range 200_000 {
		e := randomEvidence(r)
		got, want := Decide(e), referenceShouldRemove(e)
		if (got.Verdict == verdict.Remove) != want {
			t.Fatalf("Decide() = %s %s, want remove = %v; evidence %+v, release %+v", got.Verdict, got.Reason, want,
				e, e.Release)
		}
		if want {
			removed++
		}
		// Precheck never returns Remove, and agrees with Decide whenever it decides.
		d, decided := Precheck(e)
		if decided && (d.Verdict == verdict.Remove || d != got) {
			t.Fatalf("Precheck() = %+v, Decide() = %+v; evidence %+v", d, got, e)
		}
		// Removal always requires live queries.
		e.Queried = false
		if d := Decide(e); d.Verdict == verdict.Remove {
			t.Fatalf("got Remove without live queries; evidence %+v, release %+v", e, e.Release)
		}
	}
	if removed < 5000 {
		t.Errorf("insufficient coverage: got %d removals, want at least 5000", removed)
	}
}

// TestDecideConnections verifies that connections of a reused IP are attributed by their start time.
func TestDecideConnections(t *testing.T) {
	noon := time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	pod := podip.PodRef{Namespace: "ns", Name: "a", UID: "A"}
	for _, test := range []struct {
		name   string
		change func(*Evidence)
		want   verdict.Verdict
		reason verdict.Reason
	}{
		{"no owner", func(*Evidence) {}, verdict.Remove, verdict.IPReleased},
		{"TCP, pod terminating", func(e *Evidence) { e.PodTerminating = true }, verdict.Keep, verdict.PodTerminating},
		{"UDP, pod terminating", func(e *Evidence) { e.PodTerminating, e.Entry.Connection.TCP = true, false },
			verdict.Remove, verdict.IPReleased},
		{"predates local owner", func(e *Evidence) {
			e.Claim = &Claim{Reason: verdict.IPInUse, Owner: "ns/b", Started: noon.Add(-5 * time.Second)}
		}, verdict.Remove, verdict.OlderThanPod},
		{"predates remote owner", func(e *Evidence) {
			e.RemoteClaim = &Claim{Reason: verdict.IPInUseOnOtherNode, Owner: "ns/b", Started: noon.Add(-5 * time.Second)}
		}, verdict.Remove, verdict.OlderThanPod},
		{"within start margin", func(e *Evidence) {
			e.Claim = &Claim{Reason: verdict.IPInUse, Owner: "ns/b", Started: noon.Add(-19 * time.Second)}
		}, verdict.Keep, verdict.IPInUse},
		{"newer than owner", func(e *Evidence) {
			e.Claim = &Claim{Reason: verdict.IPInUse, Owner: "ns/b", Started: noon.Add(-time.Minute)}
		}, verdict.Keep, verdict.IPInUse},
		{"pod start time unknown", func(e *Evidence) { e.Claim = &Claim{Reason: verdict.IPInUse, Owner: "ns/b"} },
			verdict.Keep, verdict.IPInUse},
		{"connection start time unknown", func(e *Evidence) {
			e.Claim, e.Entry.Connection.Started = &Claim{Reason: verdict.IPInUse, Owner: "ns/b",
				Started: noon}, time.Time{}
		}, verdict.Keep, verdict.AgeUnknown},
		{"IP annotated", func(e *Evidence) { e.Claim = &Claim{Reason: verdict.IPInAnnotation, Owner: "ns/b", Started: noon} },
			verdict.Keep, verdict.IPInAnnotation},
		{"host IP", func(e *Evidence) { e.Claim = &Claim{Reason: verdict.HostIP, Owner: "eth0", Started: noon} },
			verdict.Keep, verdict.HostIP},
		{"not a connection", func(e *Evidence) {
			e.Claim = &Claim{Reason: verdict.IPInUse, Owner: "ns/b", Started: noon}
			e.Entry.Connection = nil
		}, verdict.Keep, verdict.IPInUse},
	} {
		e := Evidence{
			Entry: dataplane.Entry{IP: testutil.IP("10.0.0.1"),
				Connection: &dataplane.Connection{TCP: true, Started: noon.Add(-20 * time.Second)}}, Scope: ScopeCluster,
			GracePeriod: 10 * time.Second, Now: noon, Queried: true, Interfaces: map[uint32]bool{},
			Release: &podip.Release{Pod: pod, IP: testutil.IP("10.0.0.1"), Primary: true, Reason: verdict.IPReleased,
				Since: noon.Add(-time.Minute), NotBefore: noon.Add(-time.Minute)},
		}
		test.change(&e)
		if d := Decide(e); d.Verdict != test.want || d.Reason != test.reason {
			t.Errorf("%s: got %s %s (%s), want %s %s", test.name, d.Verdict, d.Reason, d.Message, test.want, test.reason)
		}
	}
}
