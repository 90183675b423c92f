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
	"github.com/unstale/unstale/status/api/v1alpha1"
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

	sets, err := t.listSets(ctx, c)
	if err != nil {
		return newTableError("list ipsets", err)
	}
	if len(sets) == 0 {
		message := fmt.Sprintf("no ipset matches %q with a type in %v; the network plugin may not be running on this node",
			t.NamePattern, t.Types)
		return &dataplane.TableError{State: v1alpha1.NotInstalled, Message: message}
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

// listSets returns the names of the sets that t selects. It reads only their headers.
func (t *Table) listSets(ctx context.Context, c *ipsetConn) ([]string, error) {
	const allSets = ""
	var names []string
	err := c.dumpSets(ctx, newHeadersRequest(allSets), func(header setMessage) error {
		if t.selectsSet(header) {
			names = append(names, header.name)
		}
		return nil
	})
	return names, err
}

// selectsSet reports whether the set with the given header belongs to t.
func (t *Table) selectsSet(header setMessage) bool {
	if header.masked {
		return false // its entries stand for more than one IP
	}
	if t.ExcludeMaxElem != 0 && header.maxElem == t.ExcludeMaxElem {
		return false
	}
	return t.names.MatchString(header.name) && slices.Contains(t.Types, header.typeName)
}

func newTableError(op string, err error) *dataplane.TableError {
	return nfnetlink.TableError(op, "kernel does not support ipsets (%v); load the ip_set module", err)
}

// newHeadersRequest encodes a request for the header of a set, or of all sets if set is empty.
func newHeadersRequest(set string) []byte {
	flags := binary.BigEndian.AppendUint32(nil, ipsetFlagListHeader)
	return nfnetlink.AppendAttr(newRequest(set), ipsetAttrFlags|nfnetlink.AttrNetByteOrder, flags)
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

	for set, indexes := range groupBySet(entries) {
		c.removeFromSet(ctx, set, entries, indexes, outcomes)
	}
	return outcomes
}

// groupBySet returns the indexes of entries, keyed by the name of their set.
func groupBySet(entries []dataplane.Entry) map[string][]int {
	indexesBySet := map[string][]int{}
	for i := range entries {
		set := entries[i].Table
		indexesBySet[set] = append(indexesBySet[set], i)
	}
	return indexesBySet
}

// removeFromSet deletes entries[i] for each i in indexes, and stores the result in outcomes[i]. All of these entries
// must belong to the named set. removeFromSet skips the entries that filterUnchanged rejects.
func (c *ipsetConn) removeFromSet(ctx context.Context, set string, entries []dataplane.Entry, indexes []int,
	outcomes []dataplane.Outcome) {
	unchanged, err := c.filterUnchanged(ctx, set, entries, indexes, outcomes)
	if err != nil {
		for _, i := range indexes {
			outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: newTableError("read ipset "+set+" again", err)}
		}
		return
	}
	for batch := range slices.Chunk(unchanged, deleteBatchSize) {
		c.deleteBatch(ctx, set, entries, batch, outcomes)
	}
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

// filterUnchanged returns the indexes of the entries that are safe to delete from the named set.
//
// A nomatch entry may have replaced a regular entry since Read. A delete ignores the nomatch flag, and would remove the
// new entry. filterUnchanged therefore reads the set again if the set supports the flag. If entries[i] is no longer a
// regular member, filterUnchanged sets outcomes[i] to Conflict.
func (c *ipsetConn) filterUnchanged(ctx context.Context, set string, entries []dataplane.Entry, indexes []int,
	outcomes []dataplane.Outcome) ([]int, error) {
	supportsNoMatch := slices.ContainsFunc(indexes, func(i int) bool { return mayBeNoMatch(entries[i].Key) })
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
		attrs := slices.Concat(e.Key, e.Value)
		_, err := c.modifySet(ctx, ipsetCmdAdd, e.Table, [][]byte{attrs})
		alreadyExists := errors.Is(err, unix.Errno(ipsetErrExist))
		if err != nil && !alreadyExists {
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
	for set, indexes := range groupBySet(entries) {
		// Dumping a large set would delay a restore, so test the entries one by one first. If all are absent, read only the
		// set's generation, which shows whether another set has taken its name.
		anyMayBePresent := slices.ContainsFunc(indexes, func(i int) bool { return !c.isAbsent(ctx, &entries[i]) })
		found := map[string]bool{} // by Entry.Text
		var generation uint32
		if anyMayBePresent {
			generation, err = c.dumpEntries(ctx, set, filter, func(e dataplane.Entry) { found[e.Text] = true })
		} else {
			generation, err = c.readGeneration(ctx, set)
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

// dialIPSet opens a connection in the network namespace of the calling thread. The caller must call Close.
func dialIPSet() (*ipsetConn, error) {
	conn, err := nfnetlink.Dial()
	if err != nil {
		return nil, err
	}
	return &ipsetConn{Conn: conn}, nil
}

// ipsetError returns errno as an error, with a description if it is specific to ipset.
func ipsetError(errno unix.Errno) error {
	if description, ok := ipsetErrors[int(errno)]; ok {
		return fmt.Errorf("%s (%w)", description, errno)
	}
	return errno
}

// dumpSets sends a list request and calls fn for each message. On error the results may be incomplete.
func (c *ipsetConn) dumpSets(ctx context.Context, body []byte, fn func(setMessage) error) error {
	err := c.Conn.Dump(ctx, nfnetlink.MessageType(ipsetSubsystem, ipsetCmdList), body, func(_ byte, attributes []byte) error {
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
	_, err := c.dumpEntries(ctx, set, filter, visit)
	if errors.Is(err, unix.ENOENT) {
		return nil
	}
	return err
}

// readGeneration returns the generation of a set without reading its entries, or ENOENT if the set is missing. The
// generation is the set's random hash seed, so it changes when another set takes the name. It is 0 before Linux 5.11.
func (c *ipsetConn) readGeneration(ctx context.Context, set string) (generation uint32, err error) {
	err = c.dumpSets(ctx, newHeadersRequest(set), func(m setMessage) error {
		generation = cmp.Or(generation, m.initVal) // only the first message has a header
		return nil
	})
	return generation, err
}

// dumpEntries calls visit for each single-IP entry of set that matches filter. It returns the set's generation (see
// readGeneration), or ENOENT if the set is missing.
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
	ack, err := c.Request(ctx, nfnetlink.MessageType(ipsetSubsystem, command), unix.NLM_F_EXCL, newEntriesRequest(set, entries))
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
	ack, err := c.Request(ctx, nfnetlink.MessageType(ipsetSubsystem, ipsetCmdTest), 0, body)
	// Despite its name, ipsetErrExist is the kernel's answer to a test for a missing entry.
	return err == nil && ack.Errno() == ipsetErrExist
}
