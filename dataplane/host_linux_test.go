//go:build kernel

package dataplane_test

import (
	"maps"
	"net/netip"
	"testing"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
)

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

	host, err := dataplane.ReadHost()
	testutil.NoError(t, err)
	want := map[netip.Addr]string{testutil.IP("10.1.0.1"): "veth0", testutil.IP("fd00::1"): "veth0"}
	if !maps.Equal(host.SandboxIPs, want) {
		t.Errorf("got routes %v, want %v", host.SandboxIPs, want)
	}
}
