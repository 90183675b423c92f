package podip_test

import (
	"net/netip"
	"testing"
	"time"

	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/podip"
)

// What a pod's own word on an address counts for.
func TestPodHas(t *testing.T) {
	a := testutil.IP("10.0.0.1")
	for _, test := range []struct {
		name        string
		pod         podip.Pod
		has, claims bool
	}{
		{"in the status", podip.Pod{Phase: podip.PodRunning, IPs: []netip.Addr{a}}, true, false},
		{"in the status, as the second", podip.Pod{Phase: podip.PodRunning, IPs: []netip.Addr{testutil.IP("fd00::1"), a}}, true,
			false},
		{"in an annotation", podip.Pod{Phase: podip.PodRunning, AnnotatedIPs: []netip.Addr{a}}, false, true},
		{"in an annotation of one that has not started",
			podip.Pod{Phase: podip.PodPending, AnnotatedIPs: []netip.Addr{testutil.IP("10.0.0.2"), a}}, false, true},
		{"in the status of one that has not started", podip.Pod{Phase: podip.PodPending, IPs: []netip.Addr{a}}, true, false},
		{"of one being deleted", podip.Pod{Phase: podip.PodRunning, Terminating: true, IPs: []netip.Addr{a},
			AnnotatedIPs: []netip.Addr{a}}, true, true},
		{"of one whose sandbox is lost", podip.Pod{Phase: podip.PodRunning, SandboxLost: true, IPs: []netip.Addr{a}}, true,
			false},
		{"of one whose containers have ended, but that may start them again",
			podip.Pod{Phase: podip.PodRunning, Stopped: true, IPs: []netip.Addr{a}}, true, false},
		{"in a phase nobody knows", podip.Pod{Phase: "Unknown", IPs: []netip.Addr{a}, AnnotatedIPs: []netip.Addr{a}}, true,
			true},
		{"of one that succeeded", podip.Pod{Phase: podip.PodSucceeded, IPs: []netip.Addr{a}, AnnotatedIPs: []netip.Addr{a}},
			false, false},
		{"of one that failed", podip.Pod{Phase: podip.PodFailed, IPs: []netip.Addr{a}, AnnotatedIPs: []netip.Addr{a}}, false,
			false},
		{"of one with the node's network", podip.Pod{Phase: podip.PodRunning, HostNetwork: true, IPs: []netip.Addr{a},
			AnnotatedIPs: []netip.Addr{a}}, false, false},
		{"another address", podip.Pod{Phase: podip.PodRunning, IPs: []netip.Addr{testutil.IP("10.0.0.2")},
			AnnotatedIPs: []netip.Addr{testutil.IP("10.0.0.2")}}, false, false},
	} {
		if has, claims := test.pod.HasIP(a), test.pod.HasAnnotatedIP(a, test.pod.Created); has != test.has || claims != test.claims {
			t.Errorf("%s: has %v, claims %v; want %v, %v", test.name, has, claims, test.has, test.claims)
		}
	}
}

// A lost sandbox is one of a pod that runs and shows an address. That of one that has not started is only not there
// yet.
func TestPodLostSandbox(t *testing.T) {
	a := []netip.Addr{testutil.IP("10.0.0.1")}
	for _, test := range []struct {
		pod  podip.Pod
		want bool
	}{
		{podip.Pod{Phase: podip.PodRunning, SandboxLost: true, IPs: a}, true},
		{podip.Pod{Phase: podip.PodRunning, SandboxLost: true, Terminating: true, IPs: a}, true},
		{podip.Pod{Phase: podip.PodRunning, IPs: a}, false},
		{podip.Pod{Phase: podip.PodRunning, SandboxLost: true}, false},
		{podip.Pod{Phase: podip.PodPending, SandboxLost: true, IPs: a}, false},
		{podip.Pod{Phase: podip.PodSucceeded, SandboxLost: true, IPs: a}, false},
	} {
		if got := test.pod.HasLostSandbox(); got != test.want {
			t.Errorf("%+v: %v", test.pod, got)
		}
	}
}

func TestGracePeriod(t *testing.T) {
	for n, want := range map[int64]time.Duration{-1: 0, 0: 0, 1: time.Second, 30: 30 * time.Second,
		3600: 10 * time.Minute, 1 << 62: 10 * time.Minute} {
		if got := podip.GracePeriod(n); got != want {
			t.Errorf("GracePeriod(%d) = %s, want %s", n, got, want)
		}
	}
}
