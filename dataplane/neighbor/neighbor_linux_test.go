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

// testNeighbor describes a neighbor table entry.
type testNeighbor struct {
	ip      string
	state   int  // unix.NUD_*
	flags   int  // netlink.NTF_*
	macByte byte // the last byte of the MAC address 02:00:00:00:00:xx
}

// setNeighbors creates or replaces neighbors on link.
func setNeighbors(t *testing.T, link netlink.Link, neighbors ...testNeighbor) {
	t.Helper()
	for _, n := range neighbors {
		err := netlink.NeighSet(&netlink.Neigh{
			LinkIndex:    link.Attrs().Index,
			IP:           testutil.IP(n.ip).AsSlice(),
			State:        n.state,
			Flags:        n.flags,
			HardwareAddr: []byte{2, 0, 0, 0, 0, n.macByte}, // a locally administered MAC address
		})
		if err != nil {
			t.Fatalf("set neighbor %s: %v", n.ip, err)
		}
	}
}

// createVeth creates a veth pair, and returns one end after bringing it up.
func createVeth(t *testing.T) netlink.Link {
	t.Helper()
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
	return link
}

// expectReadIPs checks that an unfiltered Read returns exactly the IPs in want, which must be sorted. It ignores link-local
// neighbors, which the kernel may add by itself.
func expectReadIPs(t *testing.T, want ...string) {
	t.Helper()
	var got []string
	for _, e := range testutil.ReadAll(t, Table{}, nil) {
		if !e.IP.IsLinkLocalUnicast() {
			got = append(got, e.IP.String())
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("Read() returned %v, want %v", got, want)
	}
}

// expectKernelIPs checks that the kernel's neighbors on link have exactly the wanted IPs. want must be sorted. Only
// private IPs count. Neighbors in state FAILED do not count, because a deleted neighbor can linger in that state.
func expectKernelIPs(t *testing.T, link netlink.Link, want ...string) {
	t.Helper()
	neighbors, err := netlink.NeighList(link.Attrs().Index, netlink.FAMILY_ALL)
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, n := range neighbors {
		if n.IP.IsPrivate() && n.State != unix.NUD_FAILED {
			got = append(got, n.IP.String())
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("the kernel has neighbors %v, want %v", got, want)
	}
}

// TestNeighbors verifies Read, Remove and Restore against the kernel's neighbor table.
func TestNeighbors(t *testing.T) {
	testutil.EnterNetNS(t)
	link := createVeth(t)
	table := Table{}

	// Read skips static, externally learned, failed and router entries.
	setNeighbors(t, link,
		testNeighbor{ip: "10.0.0.1", state: unix.NUD_REACHABLE, macByte: 1},
		testNeighbor{ip: "10.0.0.2", state: unix.NUD_STALE, macByte: 2},
		testNeighbor{ip: "10.0.0.3", state: unix.NUD_PERMANENT, macByte: 3},
		testNeighbor{ip: "10.0.0.4", state: unix.NUD_NOARP, macByte: 4},
		testNeighbor{ip: "10.0.0.5", state: unix.NUD_REACHABLE, flags: netlink.NTF_EXT_LEARNED, macByte: 5},
		testNeighbor{ip: "10.0.0.6", state: unix.NUD_FAILED, macByte: 6},
		testNeighbor{ip: "fd00::1", state: unix.NUD_STALE, macByte: 6},
		testNeighbor{ip: "fd00::2", state: unix.NUD_STALE, flags: netlink.NTF_ROUTER, macByte: 7},
	)
	expectReadIPs(t, "10.0.0.1", "10.0.0.2", "fd00::1")

	// A filter that names such entries does not bring them back.
	entries := testutil.ReadAll(t, table, testutil.IPFilter("10.0.0.1", "10.0.0.2", "10.0.0.3", "fd00::1", "fd00::2"))
	const firstMAC = "02:00:00:00:00:01" // of 10.0.0.1
	if len(entries) != 3 || !strings.Contains(entries[0].Text, firstMAC) {
		t.Fatalf("got entries %v, want those of 10.0.0.1, 10.0.0.2 and fd00::1", testutil.EntryTexts(entries))
	}

	// Remove keeps an entry whose MAC address has changed since it was read, as when another pod reuses the IP.
	setNeighbors(t, link, testNeighbor{ip: "10.0.0.2", state: unix.NUD_STALE, macByte: 9})
	testutil.ExpectOutcomes(t, table.Remove(t.Context(), entries), dataplane.Removed, dataplane.Conflict, dataplane.Removed)

	// An entry that is already removed, or has become permanent, is reported as not found.
	removed := entries[:1] // 10.0.0.1
	testutil.ExpectOutcomes(t, table.Remove(t.Context(), removed), dataplane.NotFound)
	setNeighbors(t, link, testNeighbor{ip: "10.0.0.1", state: unix.NUD_PERMANENT, macByte: 1})
	testutil.ExpectOutcomes(t, table.Remove(t.Context(), removed), dataplane.NotFound)

	// Only fd00::1 is gone. 10.0.0.1 was added again, and 10.0.0.6 is not listed because it is in state FAILED.
	expectKernelIPs(t, link, "10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4", "10.0.0.5", "fd00::2")

	// Restore leaves it to the kernel to recreate entries.
	if err := table.Restore(t.Context(), entries); !errors.Is(err, dataplane.ErrRecreated) {
		t.Errorf("Restore() = %v, want ErrRecreated", err)
	}

	// Without CAP_NET_ADMIN, Remove fails and names the capability.
	entries = testutil.ReadAll(t, table, testutil.IPFilter("10.0.0.2"))
	testutil.DropCapabilities(t)
	outcome := table.Remove(t.Context(), entries)[0]
	if outcome.Result != dataplane.Failed || !strings.Contains(outcome.Err.Error(), "CAP_NET_ADMIN") {
		t.Errorf("got %v, want a missing capability error", outcome)
	}
}
