package ipset

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/nfnetlink"
)

const (
	// deleteBatchSize is the maximum number of entries per request. It keeps requests to tens of kilobytes.
	deleteBatchSize = 500
	// ipsetSubsystem is NFNL_SUBSYS_IPSET from linux/netfilter/nfnetlink.h.
	ipsetSubsystem = 6
	// IPSET_CMD_* from linux/netfilter/ipset/ip_set.h.
	ipsetCmdList = 7
	ipsetCmdAdd  = 9
	ipsetCmdDel  = 10
	ipsetCmdTest = 11
	// ipsetErrExist is IPSET_ERR_EXIST: the entry is missing on delete, or already exists on add.
	ipsetErrExist = 4103
)

// ipsetErrors describes the IPSET_ERR_* codes from ip_set.h and ip_set_hash.h that an add or delete can return.
var ipsetErrors = map[int]string{
	4097: "ipset protocol error", 4098: "unsupported set type",
	4100: "set is busy",
	4102: "set type mismatch", ipsetErrExist: "entry not found",
	4104: "invalid prefix length", 4106: "invalid address family",
	4107: "set does not support timeouts", 4109: "expected an IPv4 address", 4110: "expected an IPv6 address",
	4111: "set does not support counters", 4112: "set does not support comments",
	4352: "set is full",
}

// Read calls visit for each host entry that matches filter. Errors are of type *dataplane.TableError, with
// StateNotInstalled if no set is selected.
func (t *Table) Read(ctx context.Context, filter *dataplane.IPFilter, visit func(dataplane.Entry)) error {
	c, err := dialIPSet()
	if err != nil {
		return newTableError("list ipsets", err)
	}
	defer c.Close()
	sets, err := t.listSets(ctx, c)
	if err != nil {
		return newTableError("list ipsets", err)
	}
	if len(sets) == 0 {
		return &dataplane.TableError{State: dataplane.StateNotInstalled,
			Message: fmt.Sprintf("no ipset matches %q with a type in %v; the network plugin may not be running on this node",
				t.NamePattern, t.Types)}
	}
	if filter.Empty() {
		return nil
	}
	var errs []*dataplane.TableError
	for _, set := range sets {
		if err := c.readSet(ctx, set, filter, visit); err != nil {
			errs = append(errs, newTableError("read ipset "+set, err))
		}
	}
	return dataplane.JoinErrors(errs)
}

// listSets returns the names of the selected sets.
func (t *Table) listSets(ctx context.Context, c *ipsetConn) ([]string, error) {
	var names []string
	err := c.dumpSets(ctx, newHeadersRequest(""), func(m setMessage) error {
		if t.NamePattern.MatchString(m.name) && slices.Contains(t.Types, m.typeName) && !m.masked &&
			(t.ExcludeMaxElem == 0 || m.maxElem != t.ExcludeMaxElem) {
			names = append(names, m.name)
		}
		return nil
	})
	return names, err
}

func newTableError(op string, err error) *dataplane.TableError {
	return nfnetlink.TableError(op, "kernel does not support ipsets (%v); load the ip_set module", err)
}

// newHeadersRequest encodes a request for the header of a set, or of all sets if set is empty.
func newHeadersRequest(set string) []byte {
	return nfnetlink.AppendAttr(newRequest(set), ipsetAttrFlags|nfnetlink.AttrNetByteOrder,
		binary.BigEndian.AppendUint32(nil, ipsetFlagListHeader))
}

// Remove deletes entries and returns one outcome per entry, based on the kernel's acknowledgments. Sets that support the
// nomatch flag are read again first: a delete ignores that flag, and would remove an exception added since Read.
func (t *Table) Remove(ctx context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	outcomes := make([]dataplane.Outcome, len(entries))
	c, err := dialIPSet()
	if err != nil {
		for i := range outcomes {
			outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: newTableError("delete ipset entries", err)}
		}
		return outcomes
	}
	defer c.Close()
	bySet := map[string][]int{}
	for i := range entries {
		bySet[entries[i].Table] = append(bySet[entries[i].Table], i)
	}
	for set, indexes := range bySet {
		t.removeFromSet(ctx, c, set, entries, indexes, outcomes)
	}
	return outcomes
}

// removeFromSet deletes the entries at the given indexes, which all belong to set, and fills in their outcomes. The kernel
// aborts a batch at the first missing entry, so the remainder of the batch is sent again.
func (t *Table) removeFromSet(ctx context.Context, c *ipsetConn, set string, entries []dataplane.Entry, indexes []int,
	outcomes []dataplane.Outcome) {
	indexes, err := c.filterUnchanged(ctx, set, entries, indexes, outcomes)
	if err != nil {
		for _, i := range indexes {
			outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: newTableError("read ipset "+set+" again", err)}
		}
		return
	}
	for chunk := range slices.Chunk(indexes, deleteBatchSize) {
		for len(chunk) > 0 {
			keys := make([][]byte, len(chunk))
			for k, i := range chunk {
				keys[k] = entries[i].Key
			}
			done, err := c.modifySet(ctx, ipsetCmdDel, set, keys)
			for _, i := range chunk[:done] {
				outcomes[i] = dataplane.Outcome{Result: dataplane.Removed}
			}
			chunk = chunk[done:]
			if err == nil {
				break
			}
			errno, _ := errors.AsType[unix.Errno](err)
			switch errno {
			case ipsetErrExist:
				outcomes[chunk[0]] = dataplane.Outcome{Result: dataplane.NotFound}
				chunk = chunk[1:]
				continue
			case unix.ENOENT: // the set was destroyed
				for _, i := range chunk {
					outcomes[i] = dataplane.Outcome{Result: dataplane.NotFound}
				}
			default:
				for _, i := range chunk {
					outcomes[i] = dataplane.Outcome{Result: dataplane.Failed,
						Err: newTableError("delete "+entries[i].Text+" from ipset "+set, err)}
				}
			}
			chunk = nil
		}
	}
}

// filterUnchanged returns the indexes of entries that are unchanged since Read and marks the rest as Conflict. On error
// it returns all indexes.
func (c *ipsetConn) filterUnchanged(ctx context.Context, set string, entries []dataplane.Entry, indexes []int,
	outcomes []dataplane.Outcome) ([]int, error) {
	if !slices.ContainsFunc(indexes, func(i int) bool { return mayBeNoMatch(entries[i].Key) }) {
		return indexes, nil // without nomatch, the key fully identifies an entry
	}
	filter := dataplane.NewIPFilter()
	for _, i := range indexes {
		filter.Add(entries[i].IP)
	}
	present := map[string]bool{}
	if err := c.readSet(ctx, set, filter, func(e dataplane.Entry) { present[string(e.Key)] = true }); err != nil {
		return indexes, err
	}
	var unchanged []int
	for _, i := range indexes {
		if present[string(entries[i].Key)] {
			unchanged = append(unchanged, i)
		} else {
			outcomes[i] = dataplane.Outcome{Result: dataplane.Conflict} // changed or deleted
		}
	}
	return unchanged, nil
}

// mayBeNoMatch reports whether the set type of key supports the nomatch flag. Only types with a CIDR attribute do.
func mayBeNoMatch(key []byte) bool {
	m, err := parseMember(key)
	return err == nil && m.cidr != nil
}

// Restore re-adds entries with their extensions. Existing entries are not overwritten.
func (t *Table) Restore(ctx context.Context, entries []dataplane.Entry) error {
	c, err := dialIPSet()
	if err != nil {
		return newTableError("restore ipset entries", err)
	}
	defer c.Close()
	var errs []error
	for _, e := range entries {
		_, err := c.modifySet(ctx, ipsetCmdAdd, e.Table, [][]byte{slices.Concat(e.Key, e.Value)})
		if err != nil && !errors.Is(err, unix.Errno(ipsetErrExist)) {
			errs = append(errs, newTableError("restore "+e.Text+" to ipset "+e.Table, err))
		}
	}
	return errors.Join(errs...)
}

// Lookup returns the presence of each entry, in order. Like Remove and Restore, it finds sets by Entry.Table and ignores
// the fields of t.
func (t *Table) Lookup(ctx context.Context, entries []dataplane.Entry) ([]dataplane.Presence, error) {
	c, err := dialIPSet()
	if err != nil {
		return nil, newTableError("look up ipset entries", err)
	}
	defer c.Close()
	filter := dataplane.NewIPFilter()
	bySet := map[string][]int{}
	for i := range entries {
		filter.Add(entries[i].IP)
		bySet[entries[i].Table] = append(bySet[entries[i].Table], i)
	}
	presence := make([]dataplane.Presence, len(entries))
	for set, indexes := range bySet {
		found := map[string]bool{}
		var generation uint32
		// Dumping a large set would delay a restore, so read only the header if all entries are known to be absent.
		if slices.ContainsFunc(indexes, func(i int) bool { return !c.isAbsent(ctx, &entries[i]) }) {
			generation, err = c.dumpEntries(ctx, set, filter, func(e dataplane.Entry) { found[e.Text] = true })
		} else {
			err = c.dumpSets(ctx, newHeadersRequest(set), func(m setMessage) error {
				generation = cmp.Or(generation, m.initVal)
				return nil
			})
		}
		if err != nil && !errors.Is(err, unix.ENOENT) {
			return nil, newTableError("read ipset "+set, err)
		}
		for _, i := range indexes {
			e := &entries[i]
			setReplaced := e.Generation != 0 && e.Generation != generation
			switch {
			case err != nil, setReplaced: // err can only be ENOENT here
				presence[i] = dataplane.TableDeleted
			case found[e.Text]:
				presence[i] = dataplane.Present
			default:
				presence[i] = dataplane.Absent
			}
		}
	}
	return presence, nil
}

// ipsetConn is a netlink connection to the ipset subsystem. It is not safe for concurrent use.
type ipsetConn struct{ *nfnetlink.Conn }

func dialIPSet() (*ipsetConn, error) {
	c, err := nfnetlink.Dial()
	return &ipsetConn{c}, err
}

// ipsetError adds a description to ipset-specific error codes.
func ipsetError(n unix.Errno) error {
	if text, ok := ipsetErrors[int(n)]; ok {
		return fmt.Errorf("%s (%w)", text, n)
	}
	return n
}

// dumpSets sends a list request and calls fn for each message. On error the results may be incomplete.
func (c *ipsetConn) dumpSets(ctx context.Context, body []byte, fn func(setMessage) error) error {
	err := c.Conn.Dump(ctx, ipsetSubsystem<<8|ipsetCmdList, body, func(_ byte, attributes []byte) error {
		m, err := parseSetMessage(attributes)
		if err != nil {
			return err
		}
		return fn(m)
	})
	if errno, ok := errors.AsType[unix.Errno](err); ok {
		return ipsetError(errno)
	}
	return err
}

// readSet calls visit for each host entry that matches filter. A missing set is treated as empty.
func (c *ipsetConn) readSet(ctx context.Context, set string, filter *dataplane.IPFilter,
	visit func(dataplane.Entry)) error {
	if _, err := c.dumpEntries(ctx, set, filter, visit); !errors.Is(err, unix.ENOENT) {
		return err
	}
	return nil
}

// dumpEntries is like readSet, but also returns the set's generation, and ENOENT if the set is missing.
func (c *ipsetConn) dumpEntries(ctx context.Context, set string, filter *dataplane.IPFilter,
	visit func(dataplane.Entry)) (generation uint32, err error) {
	err = c.dumpSets(ctx, newRequest(set), func(m setMessage) error {
		generation = cmp.Or(generation, m.initVal)
		return forEachEntry(m.entries, func(data []byte) error {
			member, err := parseMember(data)
			if err != nil {
				return err
			}
			if ip, ok := member.matchHostIP(filter); ok {
				key, value := splitAttrs(data)
				visit(dataplane.Entry{Table: set, Generation: generation, IP: ip, Text: member.format(), Key: key, Value: value})
			}
			return nil
		})
	})
	return generation, err
}

// modifySet adds or deletes entries and returns the number processed before the first error. Adding an existing entry
// or deleting a missing one fails with ipsetErrExist.
func (c *ipsetConn) modifySet(ctx context.Context, command uint16, set string, entries [][]byte) (done int, err error) {
	ack, err := c.Request(ctx, ipsetSubsystem<<8|command, unix.NLM_F_EXCL, newEntriesRequest(set, entries, 1))
	if err != nil {
		return 0, err
	}
	if ack.Errno() == 0 {
		return len(entries), nil
	}
	if lineNo, ok := parseErrorLineNo(ack.Data); ok {
		done = min(lineNo-1, len(entries)-1)
	}
	return done, ipsetError(ack.Errno())
}

// isAbsent reports whether the set definitely lacks e. A false result does not prove that e is present, because
// IPSET_CMD_TEST also matches a subnet that contains the IP.
func (c *ipsetConn) isAbsent(ctx context.Context, e *dataplane.Entry) bool {
	body := nfnetlink.AppendAttr(newRequest(e.Table), ipsetAttrData|nfnetlink.AttrNested, e.Key)
	ack, err := c.Request(ctx, ipsetSubsystem<<8|ipsetCmdTest, 0, body)
	return err == nil && ack.Errno() == ipsetErrExist
}
