package podip_test

import (
	"net/netip"
	"testing"
	"time"

	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/podip"
)

// TestPodHasIP verifies that status and annotation IPs count only for non-terminal pods on the pod network.
func TestPodHasIP(t *testing.T) {
	a := testutil.IP("10.0.0.1")
	for _, test := range []struct {
		name        string
		pod         podip.Pod
		has, claims bool
	}{
		{"primary IP", podip.Pod{Phase: podip.PodRunning, IPs: []netip.Addr{a}}, true, false},
		{"secondary IP", podip.Pod{Phase: podip.PodRunning, IPs: []netip.Addr{testutil.IP("fd00::1"), a}}, true,
			false},
		{"annotated IP", podip.Pod{Phase: podip.PodRunning, AnnotatedIPs: []netip.Addr{a}}, false, true},
		{"annotated IP of pending pod",
			podip.Pod{Phase: podip.PodPending, AnnotatedIPs: []netip.Addr{testutil.IP("10.0.0.2"), a}}, false, true},
		{"pending pod", podip.Pod{Phase: podip.PodPending, IPs: []netip.Addr{a}}, true, false},
		{"terminating pod", podip.Pod{Phase: podip.PodRunning, Terminating: true, IPs: []netip.Addr{a},
			AnnotatedIPs: []netip.Addr{a}}, true, true},
		{"lost sandbox", podip.Pod{Phase: podip.PodRunning, SandboxLost: true, IPs: []netip.Addr{a}}, true,
			false},
		{"stopped containers that may restart",
			podip.Pod{Phase: podip.PodRunning, Stopped: true, IPs: []netip.Addr{a}}, true, false},
		{"unknown phase", podip.Pod{Phase: "Unknown", IPs: []netip.Addr{a}, AnnotatedIPs: []netip.Addr{a}}, true,
			true},
		{"succeeded pod", podip.Pod{Phase: podip.PodSucceeded, IPs: []netip.Addr{a}, AnnotatedIPs: []netip.Addr{a}},
			false, false},
		{"failed pod", podip.Pod{Phase: podip.PodFailed, IPs: []netip.Addr{a}, AnnotatedIPs: []netip.Addr{a}}, false,
			false},
		{"hostNetwork pod", podip.Pod{Phase: podip.PodRunning, HostNetwork: true, IPs: []netip.Addr{a},
			AnnotatedIPs: []netip.Addr{a}}, false, false},
		{"different IP", podip.Pod{Phase: podip.PodRunning, IPs: []netip.Addr{testutil.IP("10.0.0.2")},
			AnnotatedIPs: []netip.Addr{testutil.IP("10.0.0.2")}}, false, false},
	} {
		if has, claims := test.pod.HasIP(a), test.pod.HasAnnotatedIP(a, test.pod.Created); has != test.has ||
			claims != test.claims {
			t.Errorf("%s: HasIP = %v, HasAnnotatedIP = %v; want %v, %v", test.name, has, claims, test.has, test.claims)
		}
	}
}

// TestPodHasLostSandbox verifies that only a running pod with an IP can lose its sandbox. A pending pod may not have
// one yet.
func TestPodHasLostSandbox(t *testing.T) {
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
			t.Errorf("HasLostSandbox() of %+v = %v, want %v", test.pod, got, test.want)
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
