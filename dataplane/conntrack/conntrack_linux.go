package conntrack

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/nfnetlink"
)

const (
	// conntrackSubsystem is NFNL_SUBSYS_CTNETLINK from linux/netfilter/nfnetlink.h.
	conntrackSubsystem = 1
	// IPCTNL_MSG_CT_{GET,DELETE,GET_STATS} from linux/netfilter/nfnetlink_conntrack.h.
	conntrackGet    = 1
	conntrackDelete = 2
	conntrackStats  = 5
	// deleteBatchSize limits the deletes in flight, so that their acknowledgments fit in the socket's receive buffer.
	deleteBatchSize = 100
)

// timestampFiles are the paths of the nf_conntrack_timestamp sysctl. /proc/sys is read-only in containers, so the chart
// mounts the same directory at /run/netfilter.
var timestampFiles = []string{
	"/proc/sys/net/netfilter/nf_conntrack_timestamp", "/run/netfilter/nf_conntrack_timestamp",
}

// Read dumps both IP families and calls visit for each entry that matches filter. With an empty filter it only checks
// access. Errors are of type *dataplane.TableError.
func (Table) Read(ctx context.Context, filter *dataplane.IPFilter, visit func(dataplane.Entry)) error {
	const op = "list conntrack entries"
	c, err := nfnetlink.Dial()
	if err != nil {
		return newTableError(op, err)
	}
	defer c.Close()
	anyFamily := []byte{unix.AF_UNSPEC, 0, 0, 0}
	if filter.Empty() {
		ack, err := c.Request(ctx, conntrackSubsystem<<8|conntrackStats, 0, anyFamily)
		if err == nil && ack.Errno() != 0 {
			err = ack.Errno()
		}
		if err != nil {
			return newTableError(op, err)
		}
		return nil
	}
	err = c.Dump(ctx, conntrackSubsystem<<8|conntrackGet, anyFamily, func(family byte, attributes []byte) error {
		f, err := parseFlow(attributes, false)
		if err != nil {
			return err
		}
		if ip, ok := f.matchIP(filter); ok {
			if f, err = parseFlow(attributes, true); err != nil {
				return err
			}
			visit(f.newEntry(ip, family))
		}
		return nil
	})
	if err != nil {
		return newTableError(op, err)
	}
	return nil
}

func newTableError(op string, err error) *dataplane.TableError {
	return nfnetlink.TableError(op, "kernel does not support ctnetlink (%v); load the nf_conntrack_netlink module", err)
}

// Remove deletes entries and returns one outcome per entry. Requests include the conntrack ID, so a new connection that
// reuses the tuple is kept.
func (Table) Remove(ctx context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	outcomes := make([]dataplane.Outcome, len(entries))
	for i := range outcomes {
		outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: errors.New("not attempted")}
	}
	c, err := nfnetlink.Dial()
	if err == nil {
		defer c.Close()
	}
	for first := 0; first < len(entries); first += deleteBatchSize {
		last := min(first+deleteBatchSize, len(entries))
		if err == nil {
			err = deleteFlows(ctx, c, entries[first:last], outcomes[first:last])
		}
		if err != nil {
			for i := first; i < last; i++ {
				if outcomes[i].Result == dataplane.Failed {
					outcomes[i].Err = newTableError("delete "+entries[i].Text, err)
				}
			}
		}
	}
	return outcomes
}

// deleteFlows sends all delete requests before it reads any acknowledgment, and records the results in outcomes.
func deleteFlows(ctx context.Context, c *nfnetlink.Conn, entries []dataplane.Entry, outcomes []dataplane.Outcome) (err error) {
	seqs := make([]uint32, len(entries))
	for i, e := range entries {
		body := append([]byte{e.Key[0], 0, 0, 0}, e.Key[1:]...) // struct nfgenmsg, then the identifying attributes
		if seqs[i], err = c.Send(conntrackSubsystem<<8|conntrackDelete, unix.NLM_F_ACK, body); err != nil {
			return err
		}
	}
	acks := 0
	return c.Receive(ctx, func(m nfnetlink.Message) (bool, error) {
		i := slices.Index(seqs, m.Header.Seq)
		if i < 0 || m.Header.Type != unix.NLMSG_ERROR {
			return false, nil
		}
		switch n := m.Errno(); n {
		case 0:
			outcomes[i] = dataplane.Outcome{Result: dataplane.Removed}
		case unix.ENOENT:
			outcomes[i] = dataplane.Outcome{Result: dataplane.NotFound}
		default:
			outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: newTableError("delete "+entries[i].Text, n)}
		}
		acks++
		return acks == len(entries), nil
	})
}

// Restore returns dataplane.ErrRecreated, because the kernel recreates entries from traffic.
func (Table) Restore(context.Context, []dataplane.Entry) error { return dataplane.ErrRecreated }

// EnableTimestamps sets net.netfilter.nf_conntrack_timestamp=1 in the caller's network namespace and reports whether
// the value changed.
func EnableTimestamps() (changed bool, err error) {
	before, err := os.ReadFile(timestampFiles[0])
	if err != nil {
		return false, fmt.Errorf("read conntrack timestamp sysctl: %w", err)
	}
	if len(before) > 0 && before[0] == '1' {
		return false, nil
	}
	for _, file := range timestampFiles {
		if err = os.WriteFile(file, []byte("1\n"), 0o644); err == nil {
			return true, nil
		}
	}
	return false, fmt.Errorf("enable conntrack timestamps: %w; set net.netfilter.nf_conntrack_timestamp=1 on the node", err)
}
