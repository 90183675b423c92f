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
	// conntrackSubsystem is NFNL_SUBSYS_CTNETLINK of linux/netfilter/nfnetlink.h.
	conntrackSubsystem = 1
	// The commands: for a list, for a deletion, for the table's size.
	conntrackGet, conntrackDelete, conntrackStats = 1, 2, 5
	// flowsAtOnce is how many deletions are sent before their answers are read: these must fit into the socket's
	// buffer.
	flowsAtOnce = 100
)

// timestampFiles turn the keeping of connections' starts on, in this network namespace. A container may not write the
// first one; the chart mounts the same folder for the second.
var timestampFiles = []string{
	"/proc/sys/net/netfilter/nf_conntrack_timestamp", "/run/netfilter/nf_conntrack_timestamp",
}

// Read reads the table, once for all addresses, of both families.
func (Table) Read(ctx context.Context, wanted *dataplane.IPFilter, found func(dataplane.Entry)) error {
	const what = "read the connections"
	c, err := nfnetlink.Dial()
	if err != nil {
		return explainConntrack(what, err)
	}
	defer c.Close()
	anyFamily := []byte{unix.AF_UNSPEC, 0, 0, 0}
	if wanted.Empty() {
		if err := ask(ctx, c, conntrackSubsystem<<8|conntrackStats, anyFamily); err != nil {
			return explainConntrack(what, err)
		}
		return nil
	}
	err = c.Dump(ctx, conntrackSubsystem<<8|conntrackGet, anyFamily, func(family byte, attributes []byte) error {
		f, err := parseFlow(attributes, false)
		if err != nil {
			return err
		}
		if a, is := f.endOf(wanted); is {
			if f, err = parseFlow(attributes, true); err != nil {
				return err
			}
			found(f.entry(a, family))
		}
		return nil
	})
	if err != nil {
		return explainConntrack(what, err)
	}
	return nil
}

// ask sends a request and returns the kernel's error.
func ask(ctx context.Context, c *nfnetlink.Conn, kind uint16, body []byte) error {
	b, seq := c.AppendRequest(nil, kind, unix.NLM_F_ACK, body)
	if err := c.Send(b); err != nil {
		return err
	}
	return c.Receive(ctx, func(m nfnetlink.Message) (bool, error) {
		if m.Seq != seq || m.Type != unix.NLMSG_ERROR {
			return false, nil
		}
		if n := m.Errno(); n != 0 {
			return true, n
		}
		return true, nil
	})
}

func explainConntrack(what string, err error) *dataplane.TableError {
	return nfnetlink.TableError(what, "this kernel cannot tell of them (%v); is the module nf_conntrack_netlink there?", err)
}

// Remove deletes connections by their kernel's numbers: one that has ended, and was opened again, is another.
func (Table) Remove(ctx context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	outcomes := make([]dataplane.Outcome, len(entries))
	for i := range outcomes {
		outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: errors.New("not tried")}
	}
	c, err := nfnetlink.Dial()
	if err == nil {
		defer c.Close()
	}
	for first := 0; first < len(entries); first += flowsAtOnce {
		last := min(first+flowsAtOnce, len(entries))
		if err == nil {
			err = deleteFlows(ctx, c, entries[first:last], outcomes[first:last])
		}
		if err != nil {
			for i := first; i < last; i++ {
				if outcomes[i].Result == dataplane.Failed {
					outcomes[i].Err = explainConntrack("delete "+entries[i].Text, err)
				}
			}
		}
	}
	return outcomes
}

// deleteFlows sends all deletions at once and reads their answers.
func deleteFlows(ctx context.Context, c *nfnetlink.Conn, entries []dataplane.Entry, outcomes []dataplane.Outcome) error {
	var b []byte
	numbers := make([]uint32, len(entries))
	for i, e := range entries {
		body := append([]byte{e.Key[0], 0, 0, 0}, e.Key[1:]...)
		b, numbers[i] = c.AppendRequest(b, conntrackSubsystem<<8|conntrackDelete, unix.NLM_F_ACK, body)
	}
	if err := c.Send(b); err != nil {
		return err
	}
	answers := 0
	return c.Receive(ctx, func(m nfnetlink.Message) (bool, error) {
		i := slices.Index(numbers, m.Seq)
		if i < 0 || m.Type != unix.NLMSG_ERROR {
			return false, nil
		}
		switch n := m.Errno(); n {
		case 0:
			outcomes[i] = dataplane.Outcome{Result: dataplane.Removed}
		case unix.ENOENT:
			outcomes[i] = dataplane.Outcome{Result: dataplane.NotFound}
		default:
			outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: explainConntrack("delete "+entries[i].Text, n)}
		}
		answers++
		return answers == len(entries), nil
	})
}

// Restore has nothing to do.
func (Table) Restore(context.Context, []dataplane.Entry) error { return dataplane.ErrRecreated }

// EnableTimestamps has the kernel keep when connections begin, in the network namespace of the caller. It returns
// whether that was not so before.
func EnableTimestamps() (changed bool, err error) {
	before, err := os.ReadFile(timestampFiles[0])
	if err != nil {
		return false, fmt.Errorf("read whether the kernel keeps when connections begin: %w", err)
	}
	if len(before) > 0 && before[0] == '1' {
		return false, nil
	}
	for _, file := range timestampFiles {
		if err = os.WriteFile(file, []byte("1\n"), 0o644); err == nil {
			return true, nil
		}
	}
	return false, fmt.Errorf("have the kernel keep when connections begin: %w; set "+
		"net.netfilter.nf_conntrack_timestamp=1 on the node", err)
}
