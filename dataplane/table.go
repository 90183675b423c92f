package dataplane

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
)

// Table is a configured group of kernel tables that hold pod IPs, such as the ipsets matching a regular expression or
// the BPF maps matching a glob. Implementations need not be safe for concurrent use. Errors that an operator can act on
// are of type *TableError.
type Table interface {
	// Read calls visit for each entry whose IP matches the filter. A nil filter matches all entries; an empty one only
	// checks the table's state. Entries that do not belong to a single IP (CIDRs, nomatch entries, nested sets) are
	// skipped. On error, the reported entries are valid but may be incomplete.
	//
	// An entry with several IPs in a non-nil filter is visited once for each, consecutively, unless they are its OtherIPs.
	Read(ctx context.Context, filter *IPFilter, visit func(Entry)) error
	// Remove deletes entries returned by Read, unless they have since been modified. It returns one Outcome per entry,
	// in order.
	Remove(ctx context.Context, entries []Entry) []Outcome
	// Restore re-adds removed entries without overwriting existing ones. It returns ErrRecreated if the table recreates
	// its entries on demand.
	Restore(ctx context.Context, entries []Entry) error
}

// ErrRecreated is returned by Table.Restore if the next packet or pod recreates the entries.
var ErrRecreated = errors.New("the entry is recreated on demand")

// Entry is a kernel table entry that holds a pod IP.
type Entry struct {
	// Table identifies the kernel table, for example by ipset name or BPF pin path.
	Table string
	// Generation changes when the kernel table is replaced by another of the same name. It is 0 if unknown.
	Generation uint32
	// IP is the pod IP. It is never IPv4-mapped and has no zone.
	IP netip.Addr
	// Peer is true if IP is only the remote peer, and the entry belongs to another endpoint.
	Peer bool
	// Text is the human-readable form, such as "10.0.0.1,tcp:80".
	Text string
	// Key and Value are the raw kernel encoding. Key identifies the entry; Value holds the remaining data needed to
	// restore it.
	Key, Value []byte
	// Endpoint is the ID of an attached HNS endpoint that had IP when the entry was read. It is set only for set members.
	Endpoint string
	// Connection is set for connection tracking entries.
	Connection *Connection
	// Policy is "<namespace>-<name>" of the NetworkPolicy that produced the entry, if any. Both parts may contain
	// hyphens, so the value cannot be split.
	Policy string
	// AppliedPolicies has the Policy of every entry on the same HNS endpoint. It is set only if Policy is.
	AppliedPolicies []string
	// OtherIPs are additional IPs of the entry. The entry is in use while any of them has an owner.
	OtherIPs []netip.Addr
}

// AnyIP reports whether match returns true for e.IP or any of e.OtherIPs.
func (e *Entry) AnyIP(match func(netip.Addr) bool) bool {
	return match(e.IP) || slices.ContainsFunc(e.OtherIPs, match)
}

// GroupByTable returns the indexes of entries, keyed by Entry.Table.
func GroupByTable(entries []Entry) map[string][]int {
	indexes := map[string][]int{}
	for i := range entries {
		indexes[entries[i].Table] = append(indexes[entries[i].Table], i)
	}
	return indexes
}

// Connection holds the conntrack fields of an Entry.
type Connection struct {
	TCP bool
	// Started is when the connection began or, if it predates the kernel's timestamps, a later time. It is zero if unknown.
	Started time.Time
	// Packets is nil unless the kernel counts the packets of this connection.
	Packets *PacketCounts
	// Unacknowledged is true if the server of a TCP connection has not acknowledged all that the client has sent.
	Unacknowledged bool
	// Opening is true if the client of a TCP connection is waiting for the answer to its SYN.
	Opening bool
	// Bypassed is true if some packets may not pass conntrack, as in a flowtable. Packets and Unacknowledged then prove nothing.
	Bypassed bool
}

// PacketCounts are the numbers of packets that each side of a connection has sent.
type PacketCounts struct {
	Client, Server uint64
	ClientBytes    uint64 // the size of the client's packets, without their IP headers
}

// Presence is the result of looking up an entry.
type Presence string

// Lookup results.
const (
	Present      Presence = "Present"
	Absent       Presence = "Absent"
	TableDeleted Presence = "TableDeleted" // the table does not exist, or does not match a non-zero Entry.Generation
)

// Outcome is the result of removing one entry.
type Outcome struct {
	Result Result
	Err    error // set for Failed, and for Conflict if the newer entry was lost
}

// FailAll returns n Failed outcomes with the given error.
func FailAll(n int, err error) []Outcome {
	return slices.Repeat([]Outcome{{Result: Failed, Err: err}}, n)
}

// Result classifies an Outcome.
type Result string

// Valid results.
const (
	Removed  Result = "Removed"  // the kernel confirmed the removal
	NotFound Result = "NotFound" // the entry no longer existed
	Conflict Result = "Conflict" // modified since it was read; not removed
	Failed   Result = "Failed"   // the entry probably still exists
	Deferred Result = "Deferred" // not attempted in time; recheck IP ownership before retrying
)

// TableError reports that all or part of a table cannot be read or modified, for a reason an operator may be able to
// fix.
type TableError struct {
	State   v1alpha1.State
	Message string // the operation, the cause and the remedy
}

func (e *TableError) Error() string { return string(e.State) + ": " + e.Message }

// StateOf returns the state and message to report for the result of an operation on a table. An error that is not a
// *TableError counts as Unavailable.
func StateOf(err error) (v1alpha1.State, string) {
	if err == nil {
		return v1alpha1.OK, ""
	}
	if tableErr, ok := errors.AsType[*TableError](err); ok {
		return tableErr.State, tableErr.Message
	}
	return v1alpha1.Unavailable, err.Error()
}

// Errorf returns a TableError with a formatted message. state is one of:
//   - NotInstalled: the table does not exist, but may be created later.
//   - Forbidden: the process lacks privileges.
//   - Unavailable: the table is temporarily unreadable.
//   - Invalid: the table does not match the configuration.
func Errorf(state v1alpha1.State, format string, args ...any) *TableError {
	return &TableError{State: state, Message: fmt.Sprintf(format, args...)}
}

// JoinErrors returns a *TableError with the most severe state and the first few messages of errs, or nil if errs is
// empty.
func JoinErrors(errs []*TableError) error {
	if len(errs) == 0 {
		return nil
	}
	const maxMessages = 3
	joined := TableError{State: v1alpha1.OK}
	for i, e := range errs {
		if e.State.WorseThan(joined.State) {
			joined.State = e.State
		}
		switch {
		case i == 0:
			joined.Message = e.Message
		case i < maxMessages:
			joined.Message += "; " + e.Message
		case i == maxMessages:
			joined.Message += fmt.Sprintf("; and %d more", len(errs)-maxMessages)
		}
	}
	return &joined
}

// ErrDumpInterrupted indicates that concurrent changes prevented a complete read of a table.
var ErrDumpInterrupted = errors.New("dump interrupted by concurrent changes")
