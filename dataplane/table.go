package dataplane

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"
)

// A Table is one configured group of kernel tables that hold pod addresses: the ipsets that a regular expression
// matches, the BPF maps of a glob. Its methods are called by one goroutine at a time. Their errors are of type
// *TableError where the operator can do something.
type Table interface {
	// Read calls found for each entry that holds one of those addresses; nil: any; with none it only looks how the
	// table's state is. What is not one address's alone (a network, a nomatch, a set's member) is not told. After an
	// error what was found is still true, and what was not found proves nothing.
	Read(ctx context.Context, wanted *IPFilter, found func(Entry)) error
	// Remove deletes entries that Read found, unless they have changed since. The outcomes are in the
	// entries' order.
	Remove(ctx context.Context, entries []Entry) []Outcome
	// Restore puts back entries that Remove removed, unless the table has such an entry again. ErrMadeAnew: such
	// entries come by themselves.
	Restore(ctx context.Context, entries []Entry) error
}

// ErrMadeAnew is why nothing is put back where the next packet, or the next pod, has it made.
var ErrRecreated = errors.New("it is made anew when it is needed")

// An Entry is one entry of a kernel table that holds the address of a pod.
type Entry struct {
	// Table is the name of the ipset, or the path of the BPF map's pin.
	Table string
	// Address is the pod's: never IPv4 in IPv6, never with a zone.
	IP netip.Addr
	// Peer tells that the entry is another's, who only talked to the address.
	Peer bool
	// Text is the entry as people write it, such as 10.0.0.1,tcp:80.
	Text string
	// Key and Value are its bytes as the kernel has them. Key finds it; Value is all else that is needed to put it
	// back.
	Key, Value []byte
	// Protected says why the entry must stay whatever its address is; empty if nothing protects it.
	Protected string
	// Interface is the index of the pod's host interface by the entry's own word; 0 where it does not tell.
	Interface uint32
	// Connection is set for entries that are connections.
	Connection *Connection
	// Policy is set for entries that a pod has from a network policy: the policy's namespace, a hyphen, and its name.
	// Where the one ends and the other begins cannot be told.
	Policy string
	// Others are addresses that the entry stands for as well: it is used while somebody has one of them.
	OtherIPs []netip.Addr
	// ForGood tells that the entry cannot be put back: it goes only while every pod of the node shows its address.
	Irreversible bool
}

// any reports whether something is so of one of the entry's addresses.
func (e *Entry) AnyIP(is func(netip.Addr) bool) bool {
	return is(e.IP) || slices.ContainsFunc(e.OtherIPs, is)
}

// A Connection is what an entry tells of itself that is one.
type Connection struct {
	TCP     bool
	Started time.Time // zero where the kernel does not keep it
}

// An Outcome is what became of the removal of an entry.
type Outcome struct {
	Result Result
	Err    error // for Failed; for WasChanged where the newer entry was lost
}

// A Result is a way for the removal of an entry to end.
type Result string

// How the removal of an entry ends.
const (
	Removed  Result = "Removed"     // by the kernel's word
	NotFound Result = "AlreadyGone" // somebody else removed it before
	Conflict Result = "WasChanged"  // it is not the entry that was read; left alone
	Failed   Result = "Failed"      // it is probably still there
	Deferred Result = "NotBegun"    // others took so long that it is to be asked again who has the address
)

// A TableError says that a table, or a part of it, cannot be read or cleaned, in a way that the operator may be able to
// mend.
type TableError struct {
	State   TableState
	Message string // what was being done, to what, why it failed, what to do
}

func (e *TableError) Error() string { return string(e.State) + ": " + e.Message }

// A TableState says whether a table could be read, in the words of status.State.
type TableState string

// The states of a table.
const (
	StateOK           TableState = "OK"
	StateNotInstalled TableState = "NotInstalled" // there is no such table here; it may come later
	StateForbidden    TableState = "Forbidden"    // the kernel refuses it to this process
	StateUnavailable  TableState = "Unavailable"  // it cannot be read now
	StateInvalid      TableState = "Invalid"      // it is not what the configuration says
)

// maxMessages is how many causes an error of a table names.
const maxMessages = 3

// joined is the errors of a table's parts as one: the most severe state, and what the first few say.
func JoinErrors(errs []*TableError) error {
	if len(errs) == 0 {
		return nil
	}
	whole := TableError{State: StateOK}
	for i, e := range errs {
		if severity[e.State] > severity[whole.State] {
			whole.State = e.State
		}
		switch {
		case i == 0:
			whole.Message = e.Message
		case i < maxMessages:
			whole.Message += "; " + e.Message
		case i == maxMessages:
			whole.Message += fmt.Sprintf("; and %d more", len(errs)-maxMessages)
		}
	}
	return &whole
}

// severity orders the states of tables.
var severity = map[TableState]int{StateOK: 0, StateNotInstalled: 1, StateInvalid: 2, StateUnavailable: 3,
	StateForbidden: 4}

var ErrDumpInterrupted = errors.New("it changed so much meanwhile that it could not be read to its end")
