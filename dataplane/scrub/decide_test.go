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
)

// stale is evidence that leads to Remove; each row of the table differs from it in what the row is about.
func stale() Evidence {
	return Evidence{
		Entry: entryOf("t", "10.0.0.1"), Scope: ScopeNode, Grace: 10 * time.Second, Now: testutil.Epoch.Add(10 * time.Second),
		Queried: true,
		Release: &podip.Release{Pod: podip.PodRef{Namespace: "ns", Name: "a", UID: "A"}, IP: testutil.IP("10.0.0.1"), Primary: true, Reason: dataplane.PodGone,
			Since: testutil.Epoch, NotBefore: testutil.Epoch},
		Interfaces: map[uint32]bool{1: true, 2: true},
	}
}

func TestDecide(t *testing.T) {
	other, elsewhere := &Claim{Reason: dataplane.PodHasAddress, Owner: "ns/b"}, &Claim{Reason: dataplane.UsedElsewhere, Owner: "ns/c"}
	loss := func(e *Evidence, change func(*podip.Release)) {
		r := *e.Release
		change(&r)
		e.Release = &r
	}
	for _, test := range []struct {
		name    string
		change  func(*Evidence)
		verdict dataplane.Verdict
		reason  dataplane.Reason
	}{
		{"nobody holds the IP", func(*Evidence) {}, dataplane.Remove, dataplane.PodGone},
		{"the pod lost it", func(e *Evidence) { loss(e, func(r *podip.Release) { r.Reason = dataplane.AddressLost }) }, dataplane.Remove,
			dataplane.AddressLost},
		{"the pod has ended", func(e *Evidence) { loss(e, func(r *podip.Release) { r.Reason = dataplane.PodFinished }) }, dataplane.Remove,
			dataplane.PodFinished},
		{"nobody is known to have lost it", func(e *Evidence) { e.Release = nil }, dataplane.Keep, dataplane.LossNotSeen},
		{"nobody is known to have lost it, a pod has it", func(e *Evidence) { e.Release, e.Claim = nil, other }, dataplane.Keep,
			dataplane.PodHasAddress},
		{"nobody is known to have lost it, the node has it", func(e *Evidence) {
			e.Release, e.Claim = nil, &Claim{Reason: dataplane.HostAddress, Owner: "eth0"}
		}, dataplane.Keep, dataplane.HostAddress},
		{"the entry is protected", func(e *Evidence) { e.Entry.Protected = "flags say host" }, dataplane.Keep, dataplane.Protected},
		{"protected does not wait", func(e *Evidence) { e.Entry.Protected, e.Now = "flags say host", testutil.Epoch }, dataplane.Keep,
			dataplane.Protected},
		{"another's, who talked to the address", func(e *Evidence) { e.Entry.Peer = true }, dataplane.Keep, dataplane.PeerOnly},
		{"a lost sandbox", func(e *Evidence) { loss(e, func(r *podip.Release) { r.Reason = dataplane.SandboxLost }) }, dataplane.Keep,
			dataplane.SandboxLost},
		{"a lost sandbox is reported at once", func(e *Evidence) {
			e.Now = testutil.Epoch
			loss(e, func(r *podip.Release) { r.Reason = dataplane.SandboxLost })
		}, dataplane.Keep, dataplane.SandboxLost},
		{"a lost sandbox, where that counts", func(e *Evidence) {
			e.ScrubOnSandboxLoss = true
			loss(e, func(r *podip.Release) { r.Reason = dataplane.SandboxLost })
		}, dataplane.Remove, dataplane.SandboxLost},
		{"a lost sandbox, where that counts, a moment before the grace ends", func(e *Evidence) {
			e.ScrubOnSandboxLoss, e.Now = true, testutil.Epoch.Add(10*time.Second-1)
			loss(e, func(r *podip.Release) { r.Reason = dataplane.SandboxLost })
		}, dataplane.Wait, dataplane.SandboxLost},
		{"a moment before the grace ends", func(e *Evidence) { e.Now = testutil.Epoch.Add(10*time.Second - 1) }, dataplane.Wait, dataplane.Waiting},
		{"lost in the future: the clock was set back", func(e *Evidence) { e.Now = testutil.Epoch.Add(-time.Hour) }, dataplane.Wait,
			dataplane.MayStillRun},
		{"its containers may run",
			func(e *Evidence) { loss(e, func(r *podip.Release) { r.NotBefore = testutil.Epoch.Add(time.Minute) }) }, dataplane.Wait,
			dataplane.MayStillRun},
		{"its containers may run a moment more", func(e *Evidence) {
			e.Now = testutil.Epoch.Add(time.Minute - 1)
			loss(e, func(r *podip.Release) { r.NotBefore = testutil.Epoch.Add(time.Minute) })
		}, dataplane.Wait, dataplane.MayStillRun},
		{"its containers cannot run any more", func(e *Evidence) {
			e.Now = testutil.Epoch.Add(time.Minute)
			loss(e, func(r *podip.Release) { r.NotBefore = testutil.Epoch.Add(time.Minute) })
		}, dataplane.Remove, dataplane.PodGone},
		{"its containers may run, and the runtime was not asked", func(e *Evidence) {
			e.HasRuntime, e.Queried = true, false
			loss(e, func(r *podip.Release) { r.NotBefore = testutil.Epoch.Add(time.Minute) })
		}, dataplane.Keep, dataplane.Unconfirmed},
		{"its containers may run, and the runtime has no sandbox", func(e *Evidence) {
			e.HasRuntime = true
			loss(e, func(r *podip.Release) { r.NotBefore = testutil.Epoch.Add(time.Minute) })
		}, dataplane.Remove, dataplane.PodGone},
		{"the runtime has no sandbox, a moment before the grace ends", func(e *Evidence) {
			e.HasRuntime, e.Now = true, testutil.Epoch.Add(10*time.Second-1)
			loss(e, func(r *podip.Release) { r.NotBefore = testutil.Epoch.Add(time.Minute) })
		}, dataplane.Wait, dataplane.Waiting},
		{"the runtime has its sandbox", func(e *Evidence) {
			e.HasRuntime, e.SandboxMayExist = true, true
			loss(e, func(r *podip.Release) { r.NotBefore = testutil.Epoch.Add(time.Minute) })
		}, dataplane.Wait, dataplane.SandboxRunning},
		{"the runtime has its sandbox, and the interface is gone", func(e *Evidence) {
			e.HasRuntime, e.SandboxMayExist, e.Claim, e.Entry.Interface = true, true, other, 9
			loss(e, func(r *podip.Release) { r.NotBefore = testutil.Epoch.Add(time.Minute) })
		}, dataplane.Wait, dataplane.SandboxRunning},
		{"the runtime has its sandbox, without an address, for too long", func(e *Evidence) {
			e.HasRuntime, e.SandboxMayExist, e.Now = true, true, testutil.Epoch.Add(time.Minute)
			loss(e, func(r *podip.Release) { r.NotBefore = testutil.Epoch.Add(time.Minute) })
		}, dataplane.Remove, dataplane.PodGone},
		{"the runtime has its sandbox, of a pod that lost the address and lives", func(e *Evidence) {
			e.HasRuntime, e.SandboxMayExist = true, true
			loss(e, func(r *podip.Release) { r.Reason = dataplane.AddressLost })
		}, dataplane.Remove, dataplane.AddressLost},
		{"a sandbox holds the IP", func(e *Evidence) {
			e.HasRuntime, e.Claim = true, &Claim{Reason: dataplane.SandboxExists, Owner: "ns/b"}
		}, dataplane.Keep, dataplane.SandboxExists},
		{"a sandbox has the address, whose own is said to be lost", func(e *Evidence) {
			e.HasRuntime, e.ScrubOnSandboxLoss, e.Claim = true, true, &Claim{Reason: dataplane.SandboxExists, Owner: "ns/a"}
			loss(e, func(r *podip.Release) { r.Reason = dataplane.SandboxLost })
		}, dataplane.Keep, dataplane.SandboxExists},
		{"a sandbox has the address, the interface is gone", func(e *Evidence) {
			e.HasRuntime, e.Claim, e.Entry.Interface = true, &Claim{Reason: dataplane.SandboxExists, Owner: "ns/b"}, 9
		}, dataplane.Remove, dataplane.InterfaceGone},
		{"a connection, and a sandbox holds the IP", func(e *Evidence) {
			e.HasRuntime, e.Claim, e.Entry.Connection = true, &Claim{dataplane.SandboxExists, "ns/b", testutil.Epoch},
				&dataplane.Connection{Started: testutil.Epoch.Add(-time.Hour)}
		}, dataplane.Keep, dataplane.SandboxExists},
		{"a connection older than another node's pod, and an annotation holds the IP", func(e *Evidence) {
			e.Scope, e.Entry.Connection = ScopeCluster, &dataplane.Connection{Started: testutil.Epoch.Add(-time.Hour)}
			e.Claim, e.RemoteClaim = &Claim{Reason: dataplane.Annotated, Owner: "ns/b"}, &Claim{dataplane.UsedElsewhere, "ns/c", testutil.Epoch}
		}, dataplane.Keep, dataplane.Annotated},
		{"a connection older than another node's pod, and a sandbox holds the IP", func(e *Evidence) {
			e.HasRuntime, e.Scope, e.Entry.Connection = true, ScopeCluster, &dataplane.Connection{Started: testutil.Epoch.Add(-time.Hour)}
			e.Claim, e.RemoteClaim = &Claim{Reason: dataplane.SandboxExists, Owner: "ns/b"}, &Claim{dataplane.UsedElsewhere, "ns/c", testutil.Epoch}
		}, dataplane.Keep, dataplane.SandboxExists},
		{"the batch is full", func(e *Evidence) { e.BatchFull = true }, dataplane.Wait, dataplane.BatchFull},
		{"the batch is full, so nobody was asked", func(e *Evidence) { e.BatchFull, e.Queried = true, false }, dataplane.Wait,
			dataplane.BatchFull},
		{"nobody was asked", func(e *Evidence) { e.Queried = false }, dataplane.Keep, dataplane.Unconfirmed},
		{"asked in vain", func(e *Evidence) { e.QueryError = "on fire" }, dataplane.Keep, dataplane.Unconfirmed},
		{"asked in vain, the interface gone", func(e *Evidence) { e.QueryError, e.Entry.Interface = "on fire", 9 }, dataplane.Keep,
			dataplane.Unconfirmed},
		{"the node holds the IP", func(e *Evidence) { e.Claim = &Claim{Reason: dataplane.HostAddress, Owner: "eth0"} }, dataplane.Keep,
			dataplane.HostAddress},
		{"the node has the address, the interface gone", func(e *Evidence) {
			e.Claim, e.Entry.Interface = &Claim{Reason: dataplane.HostAddress, Owner: "eth0"}, 9
		}, dataplane.Keep, dataplane.HostAddress},
		{"another pod has it", func(e *Evidence) { e.Claim = other }, dataplane.Keep, dataplane.PodHasAddress},
		{"another pod has it, the interface is there", func(e *Evidence) { e.Claim, e.Entry.Interface = other, 1 },
			dataplane.Keep, dataplane.PodHasAddress},
		{"another pod has it, the interface is gone", func(e *Evidence) { e.Claim, e.Entry.Interface = other, 9 },
			dataplane.Remove, dataplane.InterfaceGone},
		{"another pod has it, the interfaces are not known", func(e *Evidence) {
			e.Claim, e.Entry.Interface, e.Interfaces = other, 9, nil
		}, dataplane.Keep, dataplane.PodHasAddress},
		{"an annotation has it", func(e *Evidence) { e.Claim = &Claim{Reason: dataplane.Annotated, Owner: "ns/b"} }, dataplane.Keep,
			dataplane.Annotated},
		{"an annotation has it, the interface is gone", func(e *Evidence) {
			e.Claim, e.Entry.Interface = &Claim{Reason: dataplane.Annotated, Owner: "ns/b"}, 9
		}, dataplane.Remove, dataplane.InterfaceGone},
		{"nobody has it, the interface is there", func(e *Evidence) { e.Entry.Interface = 2 }, dataplane.Keep, dataplane.InterfaceExists},
		{"nobody has it, the interface is now that of a pod with another address", func(e *Evidence) {
			e.Entry.Interface, e.InterfaceOwner = 2, "ns/b"
		}, dataplane.Remove, dataplane.PodGone},
		{"nobody has it, the interfaces are not known", func(e *Evidence) { e.Entry.Interface, e.Interfaces = 9, nil },
			dataplane.Keep, dataplane.InterfaceExists},
		{"nobody has it, the interface is gone", func(e *Evidence) { e.Entry.Interface = 9 }, dataplane.Remove, dataplane.PodGone},
		{"no interface is left on the node", func(e *Evidence) {
			e.Entry.Interface, e.Interfaces = 9, map[uint32]bool{}
		}, dataplane.Remove, dataplane.PodGone},
		{"the whole cluster's, and nobody has it", func(e *Evidence) { e.Scope = ScopeCluster }, dataplane.Remove, dataplane.PodGone},
		{"the whole cluster's, a pod of another node has it", func(e *Evidence) {
			e.Scope, e.RemoteClaim = ScopeCluster, elsewhere
		}, dataplane.Keep, dataplane.UsedElsewhere},
		{"the whole cluster's, a pod of another node has it, the interface is gone", func(e *Evidence) {
			e.Scope, e.RemoteClaim, e.Entry.Interface = ScopeCluster, elsewhere, 9
		}, dataplane.Remove, dataplane.InterfaceGone},
		{"the whole cluster's, a second address", func(e *Evidence) {
			e.Scope = ScopeCluster
			loss(e, func(r *podip.Release) { r.Primary = false })
		}, dataplane.Keep, dataplane.SecondaryIP},
		{"this node's, a second address", func(e *Evidence) { loss(e, func(r *podip.Release) { r.Primary = false }) },
			dataplane.Remove, dataplane.PodGone},
		{"the whole cluster's, a second address that a pod of this node has", func(e *Evidence) {
			e.Scope, e.Claim = ScopeCluster, other
			loss(e, func(r *podip.Release) { r.Primary = false })
		}, dataplane.Keep, dataplane.PodHasAddress},
		{"a connection", func(e *Evidence) { e.Entry.Connection = &dataplane.Connection{TCP: true} }, dataplane.Remove, dataplane.PodGone},
		{"a connection, and a pod has the address, with no times", func(e *Evidence) {
			e.Claim, e.Entry.Connection = other, &dataplane.Connection{}
		}, dataplane.Keep, dataplane.AgeUnknown},
		{"a connection, and another node's pod has the address, with no times", func(e *Evidence) {
			e.Scope, e.RemoteClaim, e.Entry.Connection = ScopeCluster, elsewhere, &dataplane.Connection{}
		}, dataplane.Keep, dataplane.AgeUnknown},
		{"a connection that began when the pod was not started", func(e *Evidence) {
			e.Claim, e.Entry.Connection = other, &dataplane.Connection{Started: testutil.Epoch}
		}, dataplane.Keep, dataplane.PodHasAddress},
		{"a connection that began just before the pod", func(e *Evidence) {
			e.Claim, e.Entry.Connection = &Claim{dataplane.PodHasAddress, "ns/b", testutil.Epoch},
				&dataplane.Connection{Started: testutil.Epoch.Add(-time.Second)}
		}, dataplane.Keep, dataplane.PodHasAddress},
		{"a connection that began long enough before the pod", func(e *Evidence) {
			e.Claim, e.Entry.Connection = &Claim{dataplane.PodHasAddress, "ns/b", testutil.Epoch},
				&dataplane.Connection{Started: testutil.Epoch.Add(-time.Second - 1)}
		}, dataplane.Remove, dataplane.OlderThanPod},
		{"a connection that began long enough before another node's pod", func(e *Evidence) {
			e.Scope, e.RemoteClaim, e.Entry.Connection = ScopeCluster, &Claim{dataplane.UsedElsewhere, "ns/c", testutil.Epoch},
				&dataplane.Connection{Started: testutil.Epoch.Add(-time.Hour)}
		}, dataplane.Remove, dataplane.OlderThanPod},
		{"a connection that began just before another node's pod", func(e *Evidence) {
			e.Scope, e.RemoteClaim, e.Entry.Connection = ScopeCluster, &Claim{dataplane.UsedElsewhere, "ns/c", testutil.Epoch},
				&dataplane.Connection{Started: testutil.Epoch}
		}, dataplane.Keep, dataplane.UsedElsewhere},
		{"a connection, and an annotation holds the IP", func(e *Evidence) {
			e.Claim, e.Entry.Connection = &Claim{dataplane.Annotated, "ns/b", testutil.Epoch}, &dataplane.Connection{Started: testutil.Epoch.Add(-time.Hour)}
		}, dataplane.Keep, dataplane.Annotated},
		{"a connection, and the node holds the IP", func(e *Evidence) {
			e.Claim, e.Entry.Connection = &Claim{dataplane.HostAddress, "eth0", testutil.Epoch}, &dataplane.Connection{Started: testutil.Epoch.Add(-time.Hour)}
		}, dataplane.Keep, dataplane.HostAddress},
		{"a TCP connection of a pod that is ending", func(e *Evidence) {
			e.PodTerminating, e.Entry.Connection = true, &dataplane.Connection{TCP: true}
		}, dataplane.Keep, dataplane.Terminating},
		{"an old TCP connection of a pod that is ending, and a pod holds the IP", func(e *Evidence) {
			e.PodTerminating, e.Claim, e.Entry.Connection = true, &Claim{dataplane.PodHasAddress, "ns/b", testutil.Epoch},
				&dataplane.Connection{TCP: true, Started: testutil.Epoch.Add(-time.Hour)}
		}, dataplane.Keep, dataplane.Terminating},
		{"another connection of a pod that is ending", func(e *Evidence) {
			e.PodTerminating, e.Entry.Connection = true, &dataplane.Connection{}
		}, dataplane.Remove, dataplane.PodGone},
		{"what is no connection, of a pod that is ending", func(e *Evidence) { e.PodTerminating = true }, dataplane.Remove, dataplane.PodGone},
	} {
		t.Run(test.name, func(t *testing.T) {
			e := stale()
			test.change(&e)
			got := Decide(e)
			if got.Verdict != test.verdict || got.Reason != test.reason {
				t.Errorf("%s %s, want %s %s", got.Verdict, got.Reason, test.verdict, test.reason)
			}
			if got.Message == "" {
				t.Error("no message")
			}
			if _, decided := Precheck(e); !decided && e.Queried && got.Reason == dataplane.BatchFull {
				t.Error("a full batch needs nobody to be asked")
			}
		})
	}
}

// With all that speaks for each row at once the first one decides; without what speaks for that, the next.
func TestDecideOrder(t *testing.T) {
	e := stale()
	e.Entry.Protected, e.Entry.Peer, e.Entry.Interface = "flags", true, 1
	e.Now, e.BatchFull, e.Queried, e.QueryError = testutil.Epoch.Add(5*time.Second), true, false, "on fire"
	e.Scope, e.Claim, e.RemoteClaim = ScopeCluster, &Claim{Reason: dataplane.HostAddress, Owner: "eth0"},
		&Claim{Reason: dataplane.UsedElsewhere, Owner: "ns/c"}
	r := *e.Release
	r.Reason, r.Primary, r.NotBefore = dataplane.SandboxLost, false, testutil.Epoch.Add(time.Minute)
	released := &r
	e.Release = nil
	for _, row := range []struct {
		reason dataplane.Reason // this row's
		next   func()           // takes away what speaks for it
	}{
		{dataplane.HostAddress, func() { e.Claim = nil }},
		{dataplane.LossNotSeen, func() { e.Release, e.Claim = released, &Claim{Reason: dataplane.HostAddress, Owner: "eth0"} }},
		{dataplane.PeerOnly, func() { e.Entry.Peer = false }},
		{dataplane.Protected, func() { e.Entry.Protected = "" }},
		{dataplane.SandboxLost, func() { e.ScrubOnSandboxLoss = true }},
		{dataplane.SandboxLost, func() { r.Reason = dataplane.PodGone }},
		{dataplane.MayStillRun, func() { e.HasRuntime, e.SandboxMayExist = true, true }},
		{dataplane.Waiting, func() { e.Now = testutil.Epoch.Add(10 * time.Second) }},
		{dataplane.BatchFull, func() { e.BatchFull = false }},
		{dataplane.Unconfirmed, func() { e.Queried = true }},
		{dataplane.Unconfirmed, func() { e.QueryError = "" }},
		{dataplane.SandboxRunning, func() { r.NotBefore = testutil.Epoch }},
		{dataplane.HostAddress, func() { e.Claim = &Claim{Reason: dataplane.Annotated, Owner: "ns/b"}; e.Entry.Interface = 9 }},
		{dataplane.InterfaceGone, func() { e.Entry.Interface = 1 }},
		{dataplane.Annotated, func() { e.Claim = &Claim{Reason: dataplane.SandboxExists, Owner: "ns/b"} }},
		{dataplane.SandboxExists, func() { e.Claim = &Claim{Reason: dataplane.PodHasAddress, Owner: "ns/b"} }},
		{dataplane.PodHasAddress, func() { e.Claim = nil }},
		{dataplane.InterfaceExists, func() { e.Entry.Interface = 0 }},
		{dataplane.SecondaryIP, func() { r.Primary = true }},
		{dataplane.UsedElsewhere, func() { e.RemoteClaim = nil }},
		{dataplane.PodGone, func() {}},
	} {
		if got := Decide(e); got.Reason != row.reason {
			t.Fatalf("%s %s (%s), want %s", got.Verdict, got.Reason, got.Message, row.reason)
		}
		row.next()
	}
}

// The sentences name who lost the address, who has it, and what went wrong.
func TestDecideSays(t *testing.T) {
	for _, test := range []struct {
		change func(*Evidence)
		words  string
	}{
		{func(e *Evidence) { e.Release.Reason = dataplane.AddressLost }, "pod ns/a no longer holds the IP"},
		{func(e *Evidence) { e.Release.Reason = dataplane.PodFinished }, "pod ns/a has finished"},
		{func(e *Evidence) { e.Release.Reason = dataplane.PodGone }, "pod ns/a was deleted"},
		{func(e *Evidence) {
			e.Release.Reason, e.ScrubOnSandboxLoss = dataplane.SandboxLost, true
		}, "the sandbox of pod ns/a no longer exists, but the pod status still lists the IP"},
		{func(e *Evidence) { e.Release.Reason = dataplane.SandboxLost }, "set onSandboxLoss: Scrub to remove the entry"},
		{func(e *Evidence) { e.Now = testutil.Epoch.Add(4 * time.Second) }, "pod ns/a was deleted; 4s of 10s grace period elapsed"},
		{func(e *Evidence) { e.Release.NotBefore = testutil.Epoch.Add(time.Minute) }, "its containers may run until 2026-07-01T12:01:00Z"},
		{func(e *Evidence) { e.QueryError = "the server was on fire" }, "the server was on fire"},
		{func(e *Evidence) { e.Claim = &Claim{Reason: dataplane.HostAddress, Owner: "eth0"} }, "assigned to host interface eth0"},
		{func(e *Evidence) { e.Claim = &Claim{Reason: dataplane.PodHasAddress, Owner: "ns/b"} }, "pod ns/b now holds the IP"},
		{func(e *Evidence) { e.Claim = &Claim{Reason: dataplane.Annotated, Owner: "ns/b"} }, "an annotation of pod ns/b"},
		{func(e *Evidence) { e.Claim = &Claim{Reason: dataplane.SandboxExists, Owner: "a sandbox of pod ns/b"} },
			"a sandbox of pod ns/b holds the IP"},
		{func(e *Evidence) {
			e.HasRuntime, e.SandboxMayExist, e.Release.NotBefore = true, true, testutil.Epoch.Add(time.Hour)
		},
			"its sandbox may still exist in the container runtime"},
		{func(e *Evidence) {
			e.Scope, e.RemoteClaim = ScopeCluster, &Claim{Reason: dataplane.UsedElsewhere, Owner: "ns/c"}
		},
			"pod ns/c now holds the IP"},
		{func(e *Evidence) { e.Entry.Interface = 2 }, "interface 2 of the entry still exists"},
		{func(e *Evidence) {
			e.Entry.Interface, e.Claim = 9, &Claim{Reason: dataplane.PodHasAddress, Owner: "ns/b"}
		},
			"the entry refers to deleted interface 9"},
		{func(e *Evidence) { e.Entry.Protected = "its flags say so" }, "its flags say so"},
		{func(e *Evidence) { e.Release, e.Claim = nil, &Claim{Reason: dataplane.PodHasAddress, Owner: "ns/b"} },
			"ns/b holds the IP"},
	} {
		e := stale()
		test.change(&e)
		if got := Decide(e).Message; !strings.Contains(got, test.words) {
			t.Errorf("%q does not say %q", got, test.words)
		}
	}
}

// slowRemove says when an entry may be removed, as one would tell it to an operator: only if all of this holds.
func slowRemove(e Evidence) bool {
	if e.Release == nil {
		return false
	}
	mayBeTouched := e.Entry.Protected == "" && !e.Entry.Peer
	reallyLost := e.Release.Reason != dataplane.SandboxLost || e.ScrubOnSandboxLoss
	containersEnded := !e.Now.Before(e.Release.NotBefore) || (e.HasRuntime && !e.SandboxMayExist)
	waited := !e.Now.Before(e.Release.Since.Add(e.Grace)) && containersEnded && !e.BatchFull
	answered := e.Queried && e.QueryError == ""
	notTheNodes := e.Claim == nil || e.Claim.Reason != dataplane.HostAddress
	namesNoInterface := e.Entry.Interface == 0
	interfaceIsGone := !namesNoInterface && e.Interfaces != nil && !e.Interfaces[e.Entry.Interface]
	somebodyHasIt := e.Claim != nil || e.RemoteClaim != nil
	everyoneAsked := e.Scope == ScopeNode || e.Release.Primary
	provablyTheOldOnes := somebodyHasIt && interfaceIsGone
	nobodys := !somebodyHasIt && everyoneAsked && (namesNoInterface || interfaceIsGone)
	if c := e.Entry.Connection; c != nil && !provablyTheOldOnes {
		if c.TCP && e.PodTerminating {
			return false
		}
		pod := e.Claim // that has the address, and of which it is known since when
		if pod == nil {
			pod = e.RemoteClaim
		}
		if e.Claim != nil && e.Claim.Reason != dataplane.PodHasAddress {
			pod = nil
		}
		timesAreKnown := pod != nil && !c.Started.IsZero() && !pod.Started.IsZero()
		provablyTheOldOnes = timesAreKnown && pod.Started.Sub(c.Started) > time.Second
	}
	return mayBeTouched && reallyLost && waited && answered && notTheNodes && (provablyTheOldOnes || nobodys)
}

func randomEvidence(r *rand.Rand) Evidence {
	rarely := func() bool { return r.IntN(8) == 0 }
	seconds := func(n int) time.Time { return testutil.Epoch.Add(time.Duration(r.IntN(n)) * time.Second) }
	e := Evidence{
		Entry: dataplane.Entry{Table: "t", Text: "10.0.0.1", IP: netip.MustParseAddr("10.0.0.1"),
			Interface: []uint32{0, 1, 9}[r.IntN(3)]},
		Scope: []Scope{ScopeNode, ScopeCluster}[r.IntN(2)], ScrubOnSandboxLoss: r.IntN(2) == 0, Grace: 10 * time.Second,
		Now: seconds(60), BatchFull: rarely(), Queried: !rarely(),
		Claim: []*Claim{nil, nil, nil, {Reason: dataplane.HostAddress, Owner: "h"}, {Reason: dataplane.PodHasAddress, Owner: "b"},
			{Reason: dataplane.Annotated, Owner: "b"}, {Reason: dataplane.SandboxExists, Owner: "b"}}[r.IntN(7)],
		Interfaces: []map[uint32]bool{nil, {}, {1: true}, {1: true}}[r.IntN(4)],
	}
	e.HasRuntime = r.IntN(2) == 0
	e.SandboxMayExist = e.HasRuntime && r.IntN(2) == 0
	if rarely() {
		e.Entry.Protected = "protected"
	}
	e.Entry.Peer = rarely()
	if r.IntN(3) == 0 {
		e.PodTerminating, e.Entry.Connection = rarely(), &dataplane.Connection{TCP: r.IntN(2) == 0}
		if !rarely() {
			e.Entry.Connection.Started = seconds(5)
		}
	}
	if rarely() {
		e.QueryError = "on fire"
	}
	if e.Scope == ScopeCluster && r.IntN(3) == 0 {
		e.RemoteClaim = &Claim{Reason: dataplane.UsedElsewhere, Owner: "c"}
	}
	for _, c := range []*Claim{e.Claim, e.RemoteClaim} {
		if c != nil && c.Reason != dataplane.HostAddress && c.Reason != dataplane.Annotated && !rarely() {
			c.Started = seconds(5)
		}
	}
	if !rarely() {
		e.Release = &podip.Release{Since: seconds(50), NotBefore: seconds(60), Primary: !rarely(),
			Reason: []dataplane.Reason{dataplane.AddressLost, dataplane.PodFinished, dataplane.PodGone, dataplane.SandboxLost}[r.IntN(4)]}
	}
	return e
}

func TestDecideAgreesWithPlainWords(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	removed := 0
	for range 200_000 {
		e := randomEvidence(r)
		got, want := Decide(e), slowRemove(e)
		if (got.Verdict == dataplane.Remove) != want {
			t.Fatalf("Decide says %s %s, plain words say remove = %v: %+v, loss %+v", got.Verdict, got.Reason, want,
				e, e.Release)
		}
		if want {
			removed++
		}
		// The first part of the table never settles on what only the second may say, and what it settles the answers do
		// not change.
		d, decided := Precheck(e)
		if decided && (d.Verdict == dataplane.Remove || d != got) {
			t.Fatalf("unasked %+v, asked %+v: %+v", d, got, e)
		}
		// Nothing goes of which nobody was asked, whatever else is known.
		e.Queried = false
		if d := Decide(e); d.Verdict == dataplane.Remove {
			t.Fatalf("removed without asking: %+v, loss %+v", e, e.Release)
		}
	}
	if removed < 5000 {
		t.Errorf("only %d of the drawn entries could be removed: the test compares little", removed)
	}
}

// Whose a connection is with an address that another pod has by now is told by its age, if the kernel keeps it.
func TestDecideOnConnections(t *testing.T) {
	noon := time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	pod := podip.PodRef{Namespace: "ns", Name: "a", UID: "A"}
	for _, test := range []struct {
		name   string
		change func(*Evidence)
		want   dataplane.Verdict
		reason dataplane.Reason
	}{
		{"nobody holds the IP", func(*Evidence) {}, dataplane.Remove, dataplane.AddressLost},
		{"its pod is still ending", func(e *Evidence) { e.PodTerminating = true }, dataplane.Keep, dataplane.Terminating},
		{"UDP of a pod that is still ending", func(e *Evidence) { e.PodTerminating, e.Entry.Connection.TCP = true, false },
			dataplane.Remove, dataplane.AddressLost},
		{"begun before the pod that has it now", func(e *Evidence) {
			e.Claim = &Claim{Reason: dataplane.PodHasAddress, Owner: "ns/b", Started: noon.Add(-5 * time.Second)}
		}, dataplane.Remove, dataplane.OlderThanPod},
		{"begun before the pod elsewhere that has it now", func(e *Evidence) {
			e.RemoteClaim = &Claim{Reason: dataplane.UsedElsewhere, Owner: "ns/b", Started: noon.Add(-5 * time.Second)}
		}, dataplane.Remove, dataplane.OlderThanPod},
		{"less than a second before it", func(e *Evidence) {
			e.Claim = &Claim{Reason: dataplane.PodHasAddress, Owner: "ns/b", Started: noon.Add(-19 * time.Second)}
		}, dataplane.Keep, dataplane.PodHasAddress},
		{"after it", func(e *Evidence) {
			e.Claim = &Claim{Reason: dataplane.PodHasAddress, Owner: "ns/b", Started: noon.Add(-time.Minute)}
		}, dataplane.Keep, dataplane.PodHasAddress},
		{"nobody knows when that pod began", func(e *Evidence) { e.Claim = &Claim{Reason: dataplane.PodHasAddress, Owner: "ns/b"} },
			dataplane.Keep, dataplane.PodHasAddress},
		{"nobody knows when it was begun", func(e *Evidence) {
			e.Claim, e.Entry.Connection.Started = &Claim{Reason: dataplane.PodHasAddress, Owner: "ns/b", Started: noon}, time.Time{}
		}, dataplane.Keep, dataplane.AgeUnknown},
		{"an annotation has it", func(e *Evidence) { e.Claim = &Claim{Reason: dataplane.Annotated, Owner: "ns/b", Started: noon} },
			dataplane.Keep, dataplane.Annotated},
		{"the node has it", func(e *Evidence) { e.Claim = &Claim{Reason: dataplane.HostAddress, Owner: "eth0", Started: noon} },
			dataplane.Keep, dataplane.HostAddress},
		{"no connection", func(e *Evidence) {
			e.Claim, e.Entry.Connection = &Claim{Reason: dataplane.PodHasAddress, Owner: "ns/b", Started: noon}, nil
		}, dataplane.Keep, dataplane.PodHasAddress},
	} {
		e := Evidence{
			Entry: dataplane.Entry{IP: testutil.IP("10.0.0.1"),
				Connection: &dataplane.Connection{TCP: true, Started: noon.Add(-20 * time.Second)}}, Scope: ScopeCluster,
			Grace: 10 * time.Second, Now: noon, Queried: true, Interfaces: map[uint32]bool{},
			Release: &podip.Release{Pod: pod, IP: testutil.IP("10.0.0.1"), Primary: true, Reason: dataplane.AddressLost,
				Since: noon.Add(-time.Minute), NotBefore: noon.Add(-time.Minute)},
		}
		test.change(&e)
		if d := Decide(e); d.Verdict != test.want || d.Reason != test.reason {
			t.Errorf("%s: %s %s (%s), want %s %s", test.name, d.Verdict, d.Reason, d.Message, test.want, test.reason)
		}
	}
}
