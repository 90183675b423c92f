//go:build kernel

package dataplane_test

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"runtime"
	"strings"
	"testing"
	"unsafe"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// Keep other goroutines off the main thread. It never exits, so TestPeerIsGone would wait forever for a namespace that it entered.
func init() { runtime.LockOSThread() }

// expectSandboxIPs checks that ReadHost succeeds, and reports exactly the IPs in want, each with the name of its link.
func expectSandboxIPs(t *testing.T, want map[string]string) {
	t.Helper()
	host, err := dataplane.ReadHost()
	testutil.NoError(t, err)
	got := map[string]string{}
	for ip, link := range host.SandboxIPs {
		got[ip.String()] = link
	}
	if !maps.Equal(got, want) {
		t.Errorf("got the sandbox IPs %v, want %v", got, want)
	}
}

// TestReadHostRoutes verifies that ReadHost reports only routes that lead to a single IP directly through an interface. Subnet,
// gateway, blackhole, unreachable and default routes are left out.
func TestReadHostRoutes(t *testing.T) {
	testutil.EnterNetNS(t)
	testutil.Run(t, `link add veth0 up type veth peer name veth1
link set veth1 up
address add 10.0.0.254/24 dev veth0
route add 10.1.0.1/32 dev veth0
route add fd00::1/128 dev veth0
route add 10.1.0.2/32 via 10.0.0.1
route add blackhole 10.1.0.3/32
route add unreachable fd00::3/128
route add default dev veth0
`, "ip", "-batch", "-")

	expectSandboxIPs(t, map[string]string{"10.1.0.1": "veth0", "fd00::1": "veth0"})
}

// TestReadHostPeers verifies that ReadHost reports the addresses at the far end of each port of a bridge, with no capability but
// the agent's. It leaves out those of the host, of a sandbox's other links, and of the remote end of a point-to-point address.
func TestReadHostPeers(t *testing.T) {
	testutil.EnterNetNS(t)
	framework.AddSandbox(t, "dual-stack", `address add 10.1.0.2/24 dev eth0
address add fd00::2/64 dev eth0
address add 10.2.0.2/32 dev lo`)
	framework.AddSandbox(t, "ipv6", "address add fd00::3/64 dev eth0")
	framework.AddSandbox(t, "point-to-point", `address add 10.1.0.4 peer 10.2.0.4 dev eth0
address add fd00::4 peer fd02::4 dev eth0`)
	framework.AddSandbox(t, "empty", "")
	testutil.Run(t, `link add br0 up type bridge
address add 10.1.0.1/24 dev br0
link set dual-stack master br0
link set ipv6 master br0
link set point-to-point master br0
link set empty master br0
link add local0 type veth peer name local1
address add 10.3.0.1/24 dev local1
`, "ip", "-batch", "-")

	testutil.DropCapabilities(t, unix.CAP_NET_ADMIN)
	expectSandboxIPs(t, map[string]string{
		"10.1.0.2": "dual-stack", "fd00::2": "dual-stack", "fd00::3": "ipv6", "10.1.0.4": "point-to-point", "fd00::4": "point-to-point",
	})
}

// TestReadHostIgnoresParentOfMacvlan gives the host a macvlan whose parent is in another namespace. The kernel describes that
// parent with the same attributes as the far end of a veth.
func TestReadHostIgnoresParentOfMacvlan(t *testing.T) {
	testutil.EnterNetNS(t)
	framework.AddSandbox(t, "veth0", fmt.Sprintf(`link add parent type bridge
address add 10.1.0.2/24 dev parent
link add macvlan0 link parent netns %d type macvlan`, unix.Gettid()))
	expectSandboxIPs(t, nil)
}

// TestReadHostPrefersHostRoute verifies that the addresses behind a link with a host route of either family do not count, and that
// such a route does not hide another pod.
func TestReadHostPrefersHostRoute(t *testing.T) {
	testutil.EnterNetNS(t)
	framework.AddSandbox(t, "routed4", "address add 10.1.0.2/32 dev eth0\naddress add 10.1.0.102/32 dev eth0")
	framework.AddSandbox(t, "routed6", "address add fd00::3/128 dev eth0\naddress add 10.1.0.103/32 dev eth0")
	framework.AddSandbox(t, "unrouted", "address add 10.1.0.4/24 dev eth0")
	testutil.Run(t, "route add 10.1.0.2/32 dev routed4\nroute add fd00::3/128 dev routed6", "ip", "-batch", "-")
	expectSandboxIPs(t, map[string]string{"10.1.0.2": "routed4", "fd00::3": "routed6", "10.1.0.4": "unrouted"})
}

// TestReadHostLimitsPeerIPs verifies that only eight addresses of a link count, in both families together, and that the rest of
// a long reply does not affect the next link.
func TestReadHostLimitsPeerIPs(t *testing.T) {
	testutil.EnterNetNS(t)
	want := map[string]string{"10.2.0.1": "ordinary"}
	var commands strings.Builder
	for i := 1; i <= 250; i++ {
		fmt.Fprintf(&commands, "address add 10.1.0.%d/24 dev eth0\naddress add fd00::%[1]d/64 dev eth0\n", i)
		if i <= 8 {
			want[fmt.Sprint("10.1.0.", i)] = "greedy"
		}
	}
	framework.AddSandbox(t, "greedy", commands.String())
	framework.AddSandbox(t, "ordinary", "address add 10.2.0.1/24 dev eth0")
	expectSandboxIPs(t, want)
}

// TestReadHostWithoutCapability verifies that a namespace that the caller may not read adds nothing, and is no error.
func TestReadHostWithoutCapability(t *testing.T) {
	testutil.EnterNetNS(t)
	framework.AddSandbox(t, "veth0", "address add 10.1.0.2/24 dev eth0")
	testutil.DropCapabilities(t)
	expectSandboxIPs(t, nil)
}

// failSetsockopt makes setsockopt(2) fail with errno on the caller's thread, which must stay locked until it exits.
func failSetsockopt(t *testing.T, errno unix.Errno) {
	t.Helper()
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // load the number of the system call
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_SETSOCKOPT, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(errno)},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	if _, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&program))); errno != 0 {
		t.Fatalf("install a seccomp filter: %v", errno)
	}
}

// TestReadHostWithoutStrictChecking plays a kernel before 4.20, which would answer with the host's own addresses.
func TestReadHostWithoutStrictChecking(t *testing.T) {
	testutil.EnterNetNS(t)
	framework.AddSandbox(t, "veth0", "address add 10.1.0.2/24 dev eth0")
	testutil.Run(t, "address add 10.1.0.1/24 dev veth0", "ip", "-batch", "-")
	failSetsockopt(t, unix.ENOPROTOOPT)
	expectSandboxIPs(t, nil)
}

// TestReadHostFails verifies that an unexpected error is not mistaken for a link without addresses.
func TestReadHostFails(t *testing.T) {
	testutil.EnterNetNS(t)
	framework.AddSandbox(t, "veth0", "address add 10.1.0.2/24 dev eth0")
	failSetsockopt(t, unix.ENOMEM)
	if _, err := dataplane.ReadHost(); !errors.Is(err, unix.ENOMEM) || !strings.Contains(err.Error(), "veth0") {
		t.Errorf("got the error %v, want ENOMEM and the name of the link", err)
	}
}

// TestPeerIsGone removes a link, and a whole namespace, after the link was listed.
func TestPeerIsGone(t *testing.T) {
	for _, gone := range []string{"link", "namespace"} {
		t.Run(gone, func(t *testing.T) {
			testutil.EnterNetNS(t)
			release := framework.AddSandbox(t, "veth0", "address add 10.1.0.2/24 dev eth0")
			link := testutil.Must(netlink.LinkByName("veth0"))
			if ips, err := dataplane.ReadPeerIPs(link.Attrs()); len(ips) != 1 || err != nil {
				t.Fatalf("before the removal: got %v and the error %v, want one IP", ips, err)
			}

			if gone == "link" {
				testutil.NoError(t, netlink.LinkDel(link))
			} else {
				release()
			}
			// The kernel destroys a namespace asynchronously, and the link with it.
			apiserver.Eventually(t, "the link to be gone", func() error {
				_, err := netlink.LinkByName("veth0")
				if _, notFound := errors.AsType[netlink.LinkNotFoundError](err); notFound {
					return nil
				}
				return cmp.Or(err, errors.New("it still exists"))
			})

			if ips, err := dataplane.ReadPeerIPs(link.Attrs()); len(ips) != 0 || err != nil {
				t.Errorf("got %v and the error %v, want neither", ips, err)
			}
		})
	}
}
