package liveness

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/util/validation"
)

const (
	// minPrefixLength is the length from which a prefix of a name may be a truncated form of it. Controllers truncate
	// names to fit 63-character labels, often with an affix of their own.
	minPrefixLength = 40
	// maxNames bounds the names of a record. A kubelet can change its hostname label at will.
	maxNames = 16
	// A deletion is forgotten only if it is older than retention, which exceeds the longest grace period of 24 hours,
	// and is not among the latest minDeletions. That of a control plane Node is never forgotten, because its lock must stay.
	retention    = 25 * time.Hour
	minDeletions = 5000
)

// record describes a Node or gossip member that exists or once existed.
type record struct {
	// names holds the record's own name, followed by its hostname labels. Entries may still use a former label.
	names []string
	live  bool
	epoch uint64 // of the last event
	// controlPlane is true if the Node had a control plane or etcd role when it was last seen.
	controlPlane bool

	// deletionTime is by the local clock, which times the waits. timestamp is the same moment as the SweepReport has it.
	deletionTime time.Time
	timestamp    time.Time
	nodeCount    int64 // from a stored SweepReport
	held         bool
	skewed       bool
}

// index finds records by any of their names or aliases. It is not safe for concurrent use.
type index struct {
	records  map[string]*record   // by own name
	byName   map[string][]*record // by each name
	byShort  map[string][]*record // by the short forms of each name
	byPrefix map[string][]*record // by the first minPrefixLength characters of each name
	live     int                  // number of live records
}

func newIndex() *index {
	x := &index{records: map[string]*record{}}
	x.rebuild()
	return x
}

// add returns the record with the given name, creating it if necessary, and adds the hostnames that are not empty.
func (x *index) add(name string, hostnames ...string) *record {
	r := x.records[name]
	if r == nil {
		r = &record{names: []string{name}}
		x.records[name] = r
		x.link(r, name)
	}
	for _, hostname := range hostnames {
		if hostname == "" || slices.Contains(r.names, hostname) {
			continue
		}
		if len(r.names) == maxNames {
			r.names = r.names[:1]
			x.rebuild()
		}
		r.names = append(r.names, hostname)
		x.link(r, hostname)
	}
	return r
}

func (x *index) link(r *record, name string) {
	x.byName[name] = append(x.byName[name], r)
	for _, short := range shortNames(name) {
		x.byShort[short] = append(x.byShort[short], r)
	}
	if len(name) > minPrefixLength {
		prefix := name[:minPrefixLength]
		x.byPrefix[prefix] = append(x.byPrefix[prefix], r)
	}
}

func (x *index) rebuild() {
	x.byName, x.byShort, x.byPrefix = map[string][]*record{}, map[string][]*record{}, map[string][]*record{}
	for _, r := range x.records {
		for _, name := range r.names {
			x.link(r, name)
		}
	}
}

// find returns the best record that has the name, a longer form of it ("n1.example.com" for "n1") or a shorter one.
func (x *index) find(name string) *record {
	if r := x.records[name]; r != nil && r.live {
		return r
	}
	matches := slices.Concat(x.byName[name], x.byShort[name])
	for _, short := range shortNames(name) {
		matches = append(matches, x.byName[short]...)
	}
	return best(matches)
}

// findByPrefix returns the best record with a longer name that starts with the given one, which must have at least
// minPrefixLength characters.
func (x *index) findByPrefix(name string) *record {
	if len(name) < minPrefixLength {
		return nil
	}
	isLonger := func(full string) bool { return full != name && strings.HasPrefix(full, name) }
	var matches []*record
	for _, r := range x.byPrefix[name[:minPrefixLength]] {
		if slices.ContainsFunc(r.names, isLonger) {
			matches = append(matches, r)
		}
	}
	return best(matches)
}

// best returns a live record, or else the one with the latest event, or nil if there are no records.
func best(records []*record) *record {
	var latest *record
	isLater := func(a, b *record) bool {
		return a.epoch > b.epoch || (a.epoch == b.epoch && a.deletionTime.After(b.deletionTime))
	}
	for _, r := range records {
		if r.live {
			return r
		}
		if latest == nil || isLater(r, latest) {
			latest = r
		}
	}
	return latest
}

func (x *index) namedByIP() bool {
	for name, r := range x.records {
		if r.live && !isIP(name) {
			return false
		}
	}
	return true
}

// deletions returns the records that are not live, newest first.
func (x *index) deletions() []*record {
	var deleted []*record
	for _, r := range x.records {
		if !r.live {
			deleted = append(deleted, r)
		}
	}
	slices.SortFunc(deleted, func(a, b *record) int {
		return cmp.Or(b.timestamp.Compare(a.timestamp), strings.Compare(a.names[0], b.names[0]))
	})
	return deleted
}

func (x *index) prune(now time.Time) {
	for i, r := range x.deletions() {
		if i >= minDeletions && now.Sub(r.deletionTime) > retention && !r.controlPlane {
			delete(x.records, r.names[0])
		}
	}
	x.rebuild()
}

// shortNames returns the shorter forms of a domain name, for example "n1.eu" and "n1" for "n1.eu.example". It returns
// nil if name has no dots or is too long for a domain name.
func shortNames(name string) []string {
	if len(name) > validation.DNS1123SubdomainMaxLength {
		return nil
	}
	var names []string
	for {
		shorter, _, found := strings.CutLast(name, ".")
		if !found || shorter == "" {
			return names
		}
		name = shorter
		names = append(names, name)
	}
}

func isIP(name string) bool {
	_, err := netip.ParseAddr(name)
	return err == nil
}
