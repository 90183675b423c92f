package neighbor

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/nfnetlink"
)

const (
	// Static and unresolved neighbors are never removed. The states are described in rtnetlink(7).
	staticStates     = unix.NUD_PERMANENT | unix.NUD_NOARP
	unresolvedStates = unix.NUD_INCOMPLETE | unix.NUD_FAILED
	// protectedFlags mark router, proxy, externally learned and offloaded entries, which are never removed.
	protectedFlags = netlink.NTF_ROUTER | netlink.NTF_PROXY | netlink.NTF_EXT_LEARNED | netlink.NTF_OFFLOADED
	// clockTick is the unit of a neighbor's ages: 1/USER_HZ.
	clockTick = 10 * time.Millisecond
)

// Read calls visit for each removable IPv4 or IPv6 neighbor that matches filter. Errors are of type
// *dataplane.TableError.
func (Table) Read(_ context.Context, filter *dataplane.IPFilter, visit func(dataplane.Entry)) error {
	if filter.Empty() {
		return nil
	}

	now := time.Now()
	neighbors, err := netlink.NeighList(0, netlink.FAMILY_ALL) // on all interfaces
	if err != nil {
		return newTableError("list neighbors", err)
	}
	for i := range neighbors {
		entry, removable := neighborEntry(&neighbors[i])
		if removable && filter.Has(entry.IP) {
			entry.Answered = now.Add(-time.Duration(neighbors[i].Confirmed) * clockTick)
			visit(entry)
		}
	}
	return nil
}

// neighborEntry returns false if n must not be removed.
func neighborEntry(n *netlink.Neigh) (dataplane.Entry, bool) {
	ip, ok := netip.AddrFromSlice(n.IP)
	ip = ip.Unmap()
	if !ok || ip.IsUnspecified() || ip.IsMulticast() {
		return dataplane.Entry{}, false
	}

	staticOrUnresolved := n.State&(staticStates|unresolvedStates) != 0 || n.State == unix.NUD_NONE
	// Any extended flag, such as NTF_EXT_MANAGED, also protects a neighbor.
	protected := n.Flags&protectedFlags != 0 || n.FlagsExt != 0
	if staticOrUnresolved || protected {
		return dataplane.Entry{}, false
	}

	// The key is the interface index followed by the IP.
	key := binary.NativeEndian.AppendUint32(nil, uint32(n.LinkIndex))
	key = append(key, ip.AsSlice()...)
	return dataplane.Entry{
		Table: TargetName,
		IP:    ip,
		Text:  fmt.Sprintf("%s on interface %d, %s", ip, n.LinkIndex, n.HardwareAddr),
		Key:   key,
		Value: n.HardwareAddr,
	}, true
}

func newTableError(op string, err error) *dataplane.TableError {
	if errors.Is(err, netlink.ErrDumpInterrupted) {
		err = dataplane.ErrDumpInterrupted
	}
	return nfnetlink.TableError(op, "", err)
}

// Remove reads the table again, and deletes the neighbors that are still removable and have the same MAC address. It returns
// one outcome per entry.
func (t Table) Remove(ctx context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	currentByKey := map[string]dataplane.Entry{}
	if err := t.Read(ctx, nil, func(e dataplane.Entry) { currentByKey[string(e.Key)] = e }); err != nil {
		return dataplane.FailAll(len(entries), err)
	}

	outcomes := make([]dataplane.Outcome, len(entries))
	for i, e := range entries {
		current, found := currentByKey[string(e.Key)]
		switch {
		case !found: // deleted, or no longer removable
			outcomes[i] = dataplane.Outcome{Result: dataplane.NotFound}
		case !bytes.Equal(current.Value, e.Value): // the IP now resolves to another MAC address
			outcomes[i] = dataplane.Outcome{Result: dataplane.Conflict}
		default:
			outcomes[i] = deleteNeighbor(e)
		}
	}
	return outcomes
}

func deleteNeighbor(e dataplane.Entry) dataplane.Outcome {
	index := binary.NativeEndian.Uint32(e.Key) // the key starts with the interface index
	err := netlink.NeighDel(&netlink.Neigh{LinkIndex: int(index), IP: e.IP.AsSlice()})
	switch {
	case err == nil:
		return dataplane.Outcome{Result: dataplane.Removed}
	case errors.Is(err, unix.ENOENT), errors.Is(err, unix.ENODEV):
		return dataplane.Outcome{Result: dataplane.NotFound}
	}
	return dataplane.Outcome{Result: dataplane.Failed, Err: newTableError("delete neighbor "+e.Text, err)}
}

// Restore returns dataplane.ErrRecreated, because the kernel resolves neighbors on demand.
func (Table) Restore(context.Context, []dataplane.Entry) error { return dataplane.ErrRecreated }
