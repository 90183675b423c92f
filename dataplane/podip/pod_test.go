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
	ip := testutil.IP("10.0.0.1")
	for _, test := range []struct {
		name        string
		pod         podip.Pod
		has, claims bool
	}{
		{"primary IP", podip.Pod{Phase: podip.PodRunning, IPs: []netip.Addr{ip}}, true, false},
		{"secondary IP", podip.Pod{Phase: podip.PodRunning, IPs: []netip.Addr{testutil.IP("fd00::1"), ip}}, true,
			false},
		{"annotated IP", podip.Pod{Phase: podip.PodRunning, AnnotatedIPs: []netip.Addr{ip}}, false, true},
		{"annotated IP of pending pod",
			podip.Pod{Phase: podip.PodPending, AnnotatedIPs: []netip.Addr{testutil.IP("10.0.0.2"), ip}}, false, true},
		{"pending pod", podip.Pod{Phase: podip.PodPending, IPs: []netip.Addr{ip}}, true, false},
		{"terminating pod", podip.Pod{Phase: podip.PodRunning, Terminating: true, IPs: []netip.Addr{ip},
			AnnotatedIPs: []netip.Addr{ip}}, true, true},
		{"lost sandbox", podip.Pod{Phase: podip.PodRunning, SandboxLost: true, IPs: []netip.Addr{ip}}, true,
			false},
		{"stopped containers that may restart",
			podip.Pod{Phase: podip.PodRunning, Stopped: true, IPs: []netip.Addr{ip}}, true, false},
		{"unknown phase", podip.Pod{Phase: "Unknown", IPs: []netip.Addr{ip}, AnnotatedIPs: []netip.Addr{ip}}, true,
			true},
		{"succeeded pod", podip.Pod{Phase: podip.PodSucceeded, IPs: []netip.Addr{ip}, AnnotatedIPs: []netip.Addr{ip}},
			false, false},
		{"failed pod", podip.Pod{Phase: podip.PodFailed, IPs: []netip.Addr{ip}, AnnotatedIPs: []netip.Addr{ip}}, false,
			false},
		{"hostNetwork pod", podip.Pod{Phase: podip.PodRunning, HostNetwork: true, IPs: []netip.Addr{ip},
			AnnotatedIPs: []netip.Addr{ip}}, false, false},
		{"different IP", podip.Pod{Phase: podip.PodRunning, IPs: []netip.Addr{testutil.IP("10.0.0.2")},
			AnnotatedIPs: []netip.Addr{testutil.IP("10.0.0.2")}}, false, false},
	} {
		if has, claims := test.pod.HasIP(ip), test.pod.HasAnnotatedIP(ip, test.pod.Created); has != test.has ||
			claims != test.claims {
			t.Errorf("%s: HasIP = %v, HasAnnotatedIP = %v; want %v, %v", test.name, has, claims, test.has, test.claims)
		}
	}
}

// TestPodHasLostSandbox verifies that only a running pod with an IP can lose its sandbox. A pending pod may not have
// one yet.
func TestPodHasLostSandbox(t *testing.T) {
	ips := []netip.Addr{testutil.IP("10.0.0.1")}
	for _, test := range []struct {
		pod  podip.Pod
		want bool
	}{
		{podip.Pod{Phase: podip.PodRunning, SandboxLost: true, IPs: ips}, true},
		{podip.Pod{Phase: podip.PodRunning, SandboxLost: true, Terminating: true, IPs: ips}, true},
		{podip.Pod{Phase: podip.PodRunning, IPs: ips}, false},
		{podip.Pod{Phase: podip.PodRunning, SandboxLost: true}, false},
		{podip.Pod{Phase: podip.PodPending, SandboxLost: true, IPs: ips}, false},
		{podip.Pod{Phase: podip.PodSucceeded, SandboxLost: true, IPs: ips}, false},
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
