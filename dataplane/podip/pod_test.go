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
	otherIP := testutil.IP("10.0.0.2")
	ips := []netip.Addr{ip}

	tests := []struct {
		name            string
		pod             podip.Pod
		wantIP          bool
		wantAnnotatedIP bool
	}{
		{
			name:   "primary IP",
			pod:    podip.Pod{Phase: podip.PodRunning, IPs: ips},
			wantIP: true,
		},
		{
			name:   "secondary IP",
			pod:    podip.Pod{Phase: podip.PodRunning, IPs: []netip.Addr{testutil.IP("fd00::1"), ip}},
			wantIP: true,
		},
		{
			name:            "annotated IP",
			pod:             podip.Pod{Phase: podip.PodRunning, AnnotatedIPs: ips},
			wantAnnotatedIP: true,
		},
		{
			name:            "annotated IP of pending pod",
			pod:             podip.Pod{Phase: podip.PodPending, AnnotatedIPs: []netip.Addr{otherIP, ip}},
			wantAnnotatedIP: true,
		},
		{
			name:   "pending pod",
			pod:    podip.Pod{Phase: podip.PodPending, IPs: ips},
			wantIP: true,
		},
		{
			name:            "terminating pod",
			pod:             podip.Pod{Phase: podip.PodRunning, Terminating: true, IPs: ips, AnnotatedIPs: ips},
			wantIP:          true,
			wantAnnotatedIP: true,
		},
		{
			// HasIP follows the status. Release.Overrides accounts for the lost sandbox.
			name:   "lost sandbox",
			pod:    podip.Pod{Phase: podip.PodRunning, SandboxLost: true, IPs: ips},
			wantIP: true,
		},
		{
			name:   "stopped containers that may restart",
			pod:    podip.Pod{Phase: podip.PodRunning, Stopped: true, IPs: ips},
			wantIP: true,
		},
		{
			name:            "unknown phase",
			pod:             podip.Pod{Phase: "Unknown", IPs: ips, AnnotatedIPs: ips},
			wantIP:          true,
			wantAnnotatedIP: true,
		},
		{
			name: "succeeded pod",
			pod:  podip.Pod{Phase: podip.PodSucceeded, IPs: ips, AnnotatedIPs: ips},
		},
		{
			name: "failed pod",
			pod:  podip.Pod{Phase: podip.PodFailed, IPs: ips, AnnotatedIPs: ips},
		},
		{
			name: "hostNetwork pod",
			pod:  podip.Pod{Phase: podip.PodRunning, HostNetwork: true, IPs: ips, AnnotatedIPs: ips},
		},
		{
			name: "different IP",
			pod:  podip.Pod{Phase: podip.PodRunning, IPs: []netip.Addr{otherIP}, AnnotatedIPs: []netip.Addr{otherIP}},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			if got := test.pod.HasIP(ip); got != test.wantIP {
				t.Errorf("HasIP() = %v, want %v", got, test.wantIP)
			}
			if got := test.pod.HasAnnotatedIP(ip, test.pod.Created); got != test.wantAnnotatedIP {
				t.Errorf("HasAnnotatedIP() = %v, want %v", got, test.wantAnnotatedIP)
			}
		})
	}
}

// TestPodHasLostSandbox verifies that only a running pod with an IP can lose its sandbox. A pending pod may not have
// one yet.
func TestPodHasLostSandbox(t *testing.T) {
	ips := []netip.Addr{testutil.IP("10.0.0.1")}
	for _, test := range []struct {
		name string
		pod  podip.Pod
		want bool
	}{
		{name: "running", pod: podip.Pod{Phase: podip.PodRunning, SandboxLost: true, IPs: ips}, want: true},
		{name: "terminating", pod: podip.Pod{Phase: podip.PodRunning, SandboxLost: true, Terminating: true, IPs: ips}, want: true},
		{name: "sandbox exists", pod: podip.Pod{Phase: podip.PodRunning, IPs: ips}, want: false},
		{name: "no IP", pod: podip.Pod{Phase: podip.PodRunning, SandboxLost: true}, want: false},
		{name: "pending", pod: podip.Pod{Phase: podip.PodPending, SandboxLost: true, IPs: ips}, want: false},
		{name: "succeeded", pod: podip.Pod{Phase: podip.PodSucceeded, SandboxLost: true, IPs: ips}, want: false},
	} {
		if got := test.pod.HasLostSandbox(); got != test.want {
			t.Errorf("%s: HasLostSandbox() = %v, want %v", test.name, got, test.want)
		}
	}
}

// TestGracePeriod verifies that terminationGracePeriodSeconds is clamped to between 0 and 10 minutes.
func TestGracePeriod(t *testing.T) {
	tests := []struct {
		seconds int64
		want    time.Duration
	}{
		{seconds: -1, want: 0},
		{seconds: 0, want: 0},
		{seconds: 1, want: time.Second},
		{seconds: 30, want: 30 * time.Second},
		{seconds: 3600, want: 10 * time.Minute},
		{seconds: 1 << 62, want: 10 * time.Minute}, // would overflow a Duration
	}
	for _, test := range tests {
		if got := podip.GracePeriod(test.seconds); got != test.want {
			t.Errorf("GracePeriod(%d) = %s, want %s", test.seconds, got, test.want)
		}
	}
}
