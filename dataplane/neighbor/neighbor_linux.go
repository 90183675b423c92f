package neighbor

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/nfnetlink"
)

const (
	// lasting are the states of neighbours that somebody set for good, or that need no hardware address; unknown those
	// of which none is known.
	lasting = unix.NUD_PERMANENT | unix.NUD_NOARP
	unknown = unix.NUD_INCOMPLETE | unix.NUD_FAILED
	// special are the flags of neighbours that are more than an answer that was once heard: routers, what is answered
	// for others, and what another program or the hardware keeps.
	special = netlink.NTF_ROUTER | netlink.NTF_PROXY | netlink.NTF_EXT_LEARNED | netlink.NTF_OFFLOADED
)

// Read reads the tables of both families.
func (Table) Read(_ context.Context, wanted *dataplane.IPFilter, found func(dataplane.Entry)) error {
	if wanted.Empty() {
		return nil
	}
	all, err := netlink.NeighList(0, netlink.FAMILY_ALL)
	if err != nil {
		return explainNeighbors("read the neighbours", err)
	}
	for i := range all {
		if e, is := neighborEntry(&all[i]); is && wanted.Has(e.IP) {
			found(e)
		}
	}
	return nil
}

// neighborEntry is what is reported of a neighbour; false for those that nobody may remove.
func neighborEntry(n *netlink.Neigh) (dataplane.Entry, bool) {
	a, ok := netip.AddrFromSlice(n.IP)
	if a = a.Unmap(); !ok || a.IsUnspecified() || a.IsMulticast() || n.State&(lasting|unknown) != 0 ||
		n.State == unix.NUD_NONE || n.Flags&special != 0 || n.FlagsExt != 0 {
		return dataplane.Entry{}, false
	}
	index := binary.NativeEndian.AppendUint32(nil, uint32(n.LinkIndex))
	return dataplane.Entry{
		Table: TargetName, IP: a, Text: fmt.Sprintf("%s on interface %d, %s", a, n.LinkIndex, n.HardwareAddr),
		Key: append(index, a.AsSlice()...), Value: n.HardwareAddr,
	}, true
}

func explainNeighbors(what string, err error) *dataplane.TableError {
	if errors.Is(err, netlink.ErrDumpInterrupted) {
		err = dataplane.ErrDumpInterrupted
	}
	return nfnetlink.TableError(what, "", err)
}

// Remove deletes neighbours that still have the same hardware address, and that nobody has made lasting.
func (n Table) Remove(ctx context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	outcomes := make([]dataplane.Outcome, len(entries))
	now := map[string]dataplane.Entry{}
	err := n.Read(ctx, nil, func(e dataplane.Entry) { now[string(e.Key)] = e })
	for i, e := range entries {
		there, is := now[string(e.Key)]
		switch {
		case err != nil:
			outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: err}
		case !is:
			outcomes[i] = dataplane.Outcome{Result: dataplane.NotFound} // or of a kind that stays: whoever looks again does not find it
		case !bytes.Equal(there.Value, e.Value):
			outcomes[i] = dataplane.Outcome{Result: dataplane.Conflict}
		default:
			outcomes[i] = deleteNeighbor(e)
		}
	}
	return outcomes
}

func deleteNeighbor(e dataplane.Entry) dataplane.Outcome {
	index := binary.NativeEndian.Uint32(e.Key)
	err := netlink.NeighDel(&netlink.Neigh{LinkIndex: int(index), IP: e.IP.AsSlice()})
	switch {
	case err == nil:
		return dataplane.Outcome{Result: dataplane.Removed}
	case errors.Is(err, unix.ENOENT), errors.Is(err, unix.ENODEV):
		return dataplane.Outcome{Result: dataplane.NotFound}
	}
	return dataplane.Outcome{Result: dataplane.Failed, Err: explainNeighbors("delete neighbour "+e.Text, err)}
}

// Restore has nothing to do.
func (Table) Restore(context.Context, []dataplane.Entry) error { return dataplane.ErrRecreated }
