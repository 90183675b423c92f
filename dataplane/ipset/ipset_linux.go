package ipset

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/nfnetlink"
)

const (
	// deleteBatchSize is the maximum number of entries per request. It keeps requests to tens of kilobytes.
	deleteBatchSize = 500
	// Message types: NFNL_SUBSYS_IPSET (linux/netfilter/nfnetlink.h) in the high byte, and IPSET_CMD_* (ipset/ip_set.h) in
	// the low byte.
	ipsetCmdList = 6<<8 | 7
	ipsetCmdAdd  = 6<<8 | 9
	ipsetCmdDel  = 6<<8 | 10
	ipsetCmdTest = 6<<8 | 11
	// ipsetErrExist is IPSET_ERR_EXIST: the entry is missing on delete, or already exists on add.
	ipsetErrExist = 4103
)

// ipsetErrors describes the IPSET_ERR_* codes from ip_set.h and ip_set_hash.h that an add or delete can return.
var ipsetErrors = map[int]string{
	4097:          "ipset protocol error",
	4098:          "unsupported set type",
	4100:          "set is busy",
	4102:          "set type mismatch",
	ipsetErrExist: "entry not found",
	4104:          "invalid prefix length",
	4106:          "invalid address family",
	4107:          "set does not support timeouts",
	4109:          "expected an IPv4 address",
	4110:          "expected an IPv6 address",
	4111:          "set does not support counters",
	4112:          "set does not support comments",
	4352:          "set is full",
}

// Read calls visit for each single-IP entry of the selected sets that matches filter. With an empty filter it only lists
// the sets. A failure in one set does not prevent reading the others. Errors are of type *dataplane.TableError, with
// NotInstalled if no set is selected.
func (t *Table) Read(ctx context.Context, filter *dataplane.IPFilter, visit func(dataplane.Entry)) error {
	c, err := dialIPSet()
	if err != nil {
		return newTableError("list ipsets", err)
	}
	defer c.Close()

	var sets []string
	err = c.dumpSets(ctx, newHeadersRequest(""), func(header setMessage) error {
		// The entries of a masked set stand for more than one IP.
		excluded := header.masked || t.ExcludeMaxElem != 0 && header.maxElem == t.ExcludeMaxElem
		if !excluded && t.names.MatchString(header.name) && slices.Contains(t.Types, header.typeName) {
			sets = append(sets, header.name)
		}
		return nil
	})
	if err != nil {
		return newTableError("list ipsets", err)
	}
	if len(sets) == 0 {
		return dataplane.Errorf(v1alpha1.NotInstalled,
			"no ipset matches %q with a type in %v; the network plugin may not be running on this node", t.NamePattern, t.Types)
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

func newTableError(op string, err error) *dataplane.TableError {
	return nfnetlink.TableError(op, "kernel does not support ipsets (%v); load the ip_set module", err)
}

// newHeadersRequest encodes a request for the header of a set, or of all sets if set is empty.
func newHeadersRequest(set string) []byte {
	flags := binary.BigEndian.AppendUint32(nil, ipsetFlagListHeader)
	return nfnetlink.AppendAttr(newRequest(set), ipsetAttrFlags|nfnetlink.AttrNetByteOrder, flags)
}

// Remove deletes entries and returns one outcome per entry, based on the kernel's acknowledgments.
func (t *Table) Remove(ctx context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	c, err := dialIPSet()
	if err != nil {
		return dataplane.FailAll(len(entries), newTableError("delete ipset entries", err))
	}
	defer c.Close()

	outcomes := make([]dataplane.Outcome, len(entries))
	for set, indexes := range dataplane.GroupByTable(entries) {
		unchanged, err := c.filterUnchanged(ctx, set, entries, indexes, outcomes)
		if err != nil {
			for _, i := range indexes {
				outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: newTableError("read ipset "+set+" again", err)}
			}
			continue
		}
		for batch := range slices.Chunk(unchanged, deleteBatchSize) {
			c.deleteBatch(ctx, set, entries, batch, outcomes)
		}
	}
	return outcomes
}

// deleteBatch deletes entries[i] from the named set for each i in pending, and stores the result in outcomes[i]. The
// kernel aborts a request at the first missing entry, so deleteBatch sends the remaining entries again.
func (c *ipsetConn) deleteBatch(ctx context.Context, set string, entries []dataplane.Entry, pending []int,
	outcomes []dataplane.Outcome) {
	for len(pending) > 0 {
		keys := make([][]byte, len(pending))
		for k, i := range pending {
			keys[k] = entries[i].Key
		}
		deleted, err := c.modifySet(ctx, ipsetCmdDel, set, keys)
		for _, i := range pending[:deleted] {
			outcomes[i] = dataplane.Outcome{Result: dataplane.Removed}
		}
		if err == nil {
			return
		}

		pending = pending[deleted:]
		errno, _ := errors.AsType[unix.Errno](err)
		switch errno {
		case ipsetErrExist: // despite its name, this means that the first pending entry is missing
			outcomes[pending[0]] = dataplane.Outcome{Result: dataplane.NotFound}
			pending = pending[1:]
		case unix.ENOENT: // the set was destroyed
			for _, i := range pending {
				outcomes[i] = dataplane.Outcome{Result: dataplane.NotFound}
			}
			return
		default:
			for _, i := range pending {
				op := "delete " + entries[i].Text + " from ipset " + set
				outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: newTableError(op, err)}
			}
			return
		}
	}
}

// filterUnchanged returns the indexes of the entries that are safe to delete, and sets the other outcomes to Conflict. A
// nomatch entry may have replaced a regular entry since Read, and a delete ignores that flag.
func (c *ipsetConn) filterUnchanged(ctx context.Context, set string, entries []dataplane.Entry, indexes []int,
	outcomes []dataplane.Outcome) ([]int, error) {
	supportsNoMatch := slices.ContainsFunc(indexes, func(i int) bool {
		m, err := parseMember(entries[i].Key)
		return err == nil && m.cidr != nil // only types with a CIDR attribute have the flag
	})
	if !supportsNoMatch {
		return indexes, nil
	}

	filter := dataplane.NewIPFilter()
	for _, i := range indexes {
		filter.Add(entries[i].IP)
	}
	currentKeys := map[string]bool{}
	err := c.readSet(ctx, set, filter, func(e dataplane.Entry) { currentKeys[string(e.Key)] = true })
	if err != nil {
		return nil, err
	}

	var unchanged []int
	for _, i := range indexes {
		if currentKeys[string(entries[i].Key)] {
			unchanged = append(unchanged, i)
		} else {
			outcomes[i] = dataplane.Outcome{Result: dataplane.Conflict} // changed or deleted
		}
	}
	return unchanged, nil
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

// Lookup reports, in order, whether each entry is present in its set, is absent, or belongs to a set that has been
// destroyed or replaced. Like Remove and Restore, it finds sets by Entry.Table and ignores the fields of t.
func (t *Table) Lookup(ctx context.Context, entries []dataplane.Entry) ([]dataplane.Presence, error) {
	c, err := dialIPSet()
	if err != nil {
		return nil, newTableError("look up ipset entries", err)
	}
	defer c.Close()

	filter := dataplane.NewIPFilter()
	for i := range entries {
		filter.Add(entries[i].IP)
	}

	presence := make([]dataplane.Presence, len(entries))
	for set, indexes := range dataplane.GroupByTable(entries) {
		// Dumping a large set would delay a restore, so test the entries one by one first. If all are absent, read only the
		// set's generation, which shows whether another set has taken its name.
		anyMayBePresent := slices.ContainsFunc(indexes, func(i int) bool { return !c.isAbsent(ctx, &entries[i]) })
		found := map[string]bool{} // by Entry.Text
		var generation uint32
		if anyMayBePresent {
			generation, err = c.dumpEntries(ctx, set, filter, func(e dataplane.Entry) { found[e.Text] = true })
		} else {
			err = c.dumpSets(ctx, newHeadersRequest(set), func(m setMessage) error {
				generation = cmp.Or(generation, m.initVal)
				return nil
			})
		}
		setDestroyed := errors.Is(err, unix.ENOENT)
		if err != nil && !setDestroyed {
			return nil, newTableError("read ipset "+set, err)
		}

		for _, i := range indexes {
			e := &entries[i]
			// Before Linux 5.11, sets have no generation, so a replacement cannot be detected.
			setReplaced := e.Generation != 0 && e.Generation != generation
			switch {
			case setDestroyed, setReplaced:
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
	conn, err := nfnetlink.Dial()
	if err != nil {
		return nil, err
	}
	return &ipsetConn{Conn: conn}, nil
}

func ipsetError(errno unix.Errno) error {
	if description, ok := ipsetErrors[int(errno)]; ok {
		return fmt.Errorf("%s (%w)", description, errno)
	}
	return errno
}

func (c *ipsetConn) dumpSets(ctx context.Context, body []byte, fn func(setMessage) error) error {
	err := c.Conn.Dump(ctx, ipsetCmdList, body, func(_ byte, attributes []byte) error {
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

// readSet treats a missing set as empty.
func (c *ipsetConn) readSet(ctx context.Context, set string, filter *dataplane.IPFilter,
	visit func(dataplane.Entry)) error {
	_, err := c.dumpEntries(ctx, set, filter, visit)
	if errors.Is(err, unix.ENOENT) {
		return nil
	}
	return err
}

// dumpEntries calls visit for each single-IP entry of set that matches filter. It returns the set's generation,
// which is setMessage.initVal, or ENOENT if the set is missing.
func (c *ipsetConn) dumpEntries(ctx context.Context, set string, filter *dataplane.IPFilter,
	visit func(dataplane.Entry)) (generation uint32, err error) {
	visitIfMatching := func(data []byte) error {
		m, err := parseMember(data)
		if err != nil {
			return err
		}
		if ip, ok := m.matchHostIP(filter); ok {
			key, value := splitAttrs(data)
			visit(dataplane.Entry{Table: set, Generation: generation, IP: ip, Text: m.format(), Key: key, Value: value})
		}
		return nil
	}

	err = c.dumpSets(ctx, newRequest(set), func(m setMessage) error {
		generation = cmp.Or(generation, m.initVal) // only the first message has a header
		return forEachEntry(m.entries, visitIfMatching)
	})
	return generation, err
}

// modifySet adds or deletes entries and returns the number processed before the first error. Adding an existing entry
// or deleting a missing one fails with ipsetErrExist.
func (c *ipsetConn) modifySet(ctx context.Context, command uint16, set string, entries [][]byte) (done int, err error) {
	// Without NLM_F_EXCL, the kernel would accept a duplicate add and a delete of a missing entry.
	ack, err := c.Request(ctx, command, unix.NLM_F_EXCL, newEntriesRequest(set, entries))
	if err != nil {
		return 0, err
	}
	if ack.Errno() == 0 {
		return len(entries), nil
	}

	if lineNo, ok := parseErrorLineNo(ack.Data); ok {
		// Line numbers start at 1. The upper bound keeps done a valid index of the failed entry.
		done = min(lineNo-1, len(entries)-1)
	}
	return done, ipsetError(ack.Errno())
}

// isAbsent reports whether e is definitely missing from its set. A false result does not prove that e is present,
// because IPSET_CMD_TEST also matches a subnet that contains the IP.
func (c *ipsetConn) isAbsent(ctx context.Context, e *dataplane.Entry) bool {
	body := nfnetlink.AppendAttr(newRequest(e.Table), ipsetAttrData|nfnetlink.AttrNested, e.Key)
	ack, err := c.Request(ctx, ipsetCmdTest, 0, body)
	// Despite its name, ipsetErrExist is the kernel's answer to a test for a missing entry.
	return err == nil && ack.Errno() == ipsetErrExist
}
