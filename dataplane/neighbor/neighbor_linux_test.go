//go:build linux && kernel

package neighbor

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
)

// TestNeighbors verifies Read, Remove and Restore against the kernel's neighbor table.
func TestNeighbors(t *testing.T) {
	testutil.EnterNetNS(t)
	if err := netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "a"}, PeerName: "b"}); err != nil {
		t.Fatal(err)
	}
	link, err := netlink.LinkByName("a")
	if err != nil {
		t.Fatal(err)
	}
	if err := netlink.LinkSetUp(link); err != nil {
		t.Fatal(err)
	}
	add := func(ip string, state, flags int, mac byte) {
		t.Helper()
		n := &netlink.Neigh{
			LinkIndex: link.Attrs().Index, IP: testutil.IP(ip).AsSlice(), State: state, Flags: flags,
			HardwareAddr: []byte{2, 0, 0, 0, 0, mac},
		}
		if err := netlink.NeighSet(n); err != nil {
			t.Fatalf("%s: %v", ip, err)
		}
	}

	// Read skips static, externally learned, failed and router entries.
	add("10.0.0.1", unix.NUD_REACHABLE, 0, 1)
	add("10.0.0.2", unix.NUD_STALE, 0, 2)
	add("10.0.0.3", unix.NUD_PERMANENT, 0, 3)
	add("10.0.0.4", unix.NUD_NOARP, 0, 4)
	add("10.0.0.5", unix.NUD_REACHABLE, netlink.NTF_EXT_LEARNED, 5)
	add("10.0.0.6", unix.NUD_FAILED, 0, 6)
	add("fd00::1", unix.NUD_STALE, 0, 6)
	add("fd00::2", unix.NUD_STALE, netlink.NTF_ROUTER, 7)
	var current []string
	for _, e := range testutil.ReadAll(t, Table{}, nil) {
		if !e.IP.IsLinkLocalUnicast() {
			current = append(current, e.IP.String())
		}
	}
	slices.Sort(current)
	if !slices.Equal(current, []string{"10.0.0.1", "10.0.0.2", "fd00::1"}) {
		t.Errorf("unexpected entries %v", current)
	}
	got := testutil.ReadAll(t, Table{}, testutil.IPFilter("10.0.0.1", "10.0.0.2", "10.0.0.3", "fd00::1", "fd00::2"))
	if len(got) != 3 || !strings.Contains(got[0].Text, "02:00:00:00:00:01") {
		t.Fatalf("unexpected entries %v", testutil.EntryTexts(got))
	}

	// Remove keeps an entry whose MAC address has changed since it was read.
	add("10.0.0.2", unix.NUD_STALE, 0, 9) // IP reused by another pod
	testutil.ExpectOutcomes(t, Table{}.Remove(t.Context(), got), dataplane.Removed, dataplane.Conflict, dataplane.Removed)

	// An entry that is already removed, or has become permanent, is reported as not found.
	testutil.ExpectOutcomes(t, Table{}.Remove(t.Context(), got[:1]), dataplane.NotFound)
	add("10.0.0.1", unix.NUD_PERMANENT, 0, 1)
	testutil.ExpectOutcomes(t, Table{}.Remove(t.Context(), got[:1]), dataplane.NotFound)
	all, err := netlink.NeighList(link.Attrs().Index, netlink.FAMILY_ALL)
	if err != nil {
		t.Fatal(err)
	}
	var remaining []string
	for _, n := range all {
		if n.IP.IsPrivate() && n.State != unix.NUD_FAILED {
			remaining = append(remaining, n.IP.String())
		}
	}
	slices.Sort(remaining)
	if !slices.Equal(remaining, []string{"10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4", "10.0.0.5", "fd00::2"}) {
		t.Errorf("remaining entries: %v", remaining)
	}

	// Restore leaves it to the kernel to recreate entries.
	if err := (Table{}).Restore(t.Context(), got); !errors.Is(err, dataplane.ErrRecreated) {
		t.Errorf("Restore() = %v, want ErrRecreated", err)
	}

	// Without CAP_NET_ADMIN, Remove fails and names the capability.
	entries := testutil.ReadAll(t, Table{}, testutil.IPFilter("10.0.0.2"))
	testutil.DropCapabilities(t)
	if o := (Table{}).Remove(t.Context(), entries); o[0].Result != dataplane.Failed ||
		!strings.Contains(o[0].Err.Error(), "CAP_NET_ADMIN") {
		t.Errorf("got %v, want a missing capability error", o)
	}
}
