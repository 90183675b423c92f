package kernel

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/scrub"
)

// maxLost is how many losses are remembered of which entries were found.
const maxLost = 1000

// LostAddresses remembers what became of the entries of lost addresses. It is safe for concurrent use.
type LostAddresses struct {
	mu    sync.Mutex
	found map[lostAddressID]*LostAddress // guarded by mu
	order []lostAddressID                // the oldest first; guarded by mu
}

// A LostAddress is an address that a pod of this node has lost, and what became of its entries in kernel tables.
type LostAddress struct {
	Address string             `json:"address"` // that a pod of this node has lost
	Pod     podip.PodRef       `json:"pod"`     // whose it was
	Since   time.Time          `json:"since"`   // when the loss was seen
	Reason  string             `json:"reason"`  // how it was lost
	Pending bool               `json:"pending"` // its entries may still be in a table
	Tables  []LostAddressTable `json:"tables"`  // what became of its entries in kernel tables
}

// A LostAddressTable says what became of those entries of a target that a reason applies to.
type LostAddressTable struct {
	Target  string `json:"target"`  // the table's name
	Removed int    `json:"removed"` // how many entries went
	Kept    int    `json:"kept"`    // how many stay for now
	Reason  string `json:"reason"`  // why
	Message string `json:"message"` // the same in a sentence
}

// A lostAddressID is one pod's loss of an address.
type lostAddressID struct {
	address netip.Addr
	pod     string // UID
	since   int64
}

func idOf(address netip.Addr, pod podip.PodRef, since time.Time) lostAddressID {
	return lostAddressID{address, pod.UID, since.UnixNano()}
}

// Add takes in one look at the tables. Removed entries add up; kept ones replace those of the look before.
func (r *LostAddresses) Add(reports []scrub.TargetReport) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i := range reports {
		t := &reports[i]
		whole := t.State == dataplane.StateOK // else what it does not tell of may be there
		for id, known := range r.found {
			if whole && t.SweptIPs[id.address] {
				known.forgetKept(t.Target) // it is reported again, or has gone since
			}
		}
		for j := range t.Findings {
			if f := &t.Findings[j]; !f.Since.IsZero() && (whole || f.Removed) {
				r.of(f).add(t.Target, f)
			}
		}
	}
}

// of is the loss that a finding is about. The caller holds mu.
func (r *LostAddresses) of(f *scrub.Finding) *LostAddress {
	id := idOf(f.IP, f.Pod, f.Since)
	if known := r.found[id]; known != nil {
		return known
	}
	if r.found == nil {
		r.found = map[lostAddressID]*LostAddress{}
	}
	if len(r.order) == maxLost {
		delete(r.found, r.order[0])
		r.order = slices.Delete(r.order, 0, 1)
	}
	one := &LostAddress{Address: f.IP.String(), Pod: f.Pod, Since: f.Since.UTC(), Reason: string(f.ReleaseReason),
		Tables: []LostAddressTable{}}
	r.found[id], r.order = one, append(r.order, id)
	return one
}

func (r *LostAddress) forgetKept(target string) {
	for i := range r.Tables {
		if r.Tables[i].Target == target {
			r.Tables[i].Kept = 0
		}
	}
	r.Tables = slices.DeleteFunc(r.Tables, func(row LostAddressTable) bool {
		return row.Target == target && row.Removed == 0
	})
}

// add counts an entry.
func (r *LostAddress) add(target string, f *scrub.Finding) {
	i := slices.IndexFunc(r.Tables, func(row LostAddressTable) bool {
		return row.Target == target && row.Reason == string(f.Reason)
	})
	if i < 0 {
		i = len(r.Tables)
		r.Tables = append(r.Tables, LostAddressTable{Target: target, Reason: string(f.Reason)})
	}
	row := &r.Tables[i]
	row.Message = f.Message
	if f.Removed {
		row.Removed++
	} else {
		row.Kept++
	}
}

// All are the losses whose entries may still be in a table, and the others that left some, the newest first.
func (r *LostAddresses) All(pending []podip.Release) []LostAddress {
	r.mu.Lock()
	found := make(map[lostAddressID]LostAddress, len(r.found)+len(pending))
	for id, known := range r.found {
		if len(known.Tables) > 0 {
			one := *known
			one.Tables = slices.Clone(known.Tables)
			found[id] = one
		}
	}
	r.mu.Unlock()
	for _, p := range pending {
		id := idOf(p.IP, p.Pod, p.Since)
		one, known := found[id]
		if !known {
			one = LostAddress{Address: p.IP.String(), Pod: p.Pod, Since: p.Since.UTC(), Reason: string(p.Reason),
				Tables: []LostAddressTable{}}
		}
		one.Pending = true
		found[id] = one
	}
	return slices.SortedFunc(maps.Values(found), func(a, b LostAddress) int {
		if c := b.Since.Compare(a.Since); c != 0 {
			return c
		}
		return strings.Compare(a.Address+a.Pod.UID, b.Address+b.Pod.UID)
	})
}
