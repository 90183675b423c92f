package liveness

import (
	"iter"
	"net/netip"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/util/validation"
)

// minPrefixLength is the length from which a prefix of a name counts as a truncated form of it. Controllers truncate
// names to fit 63-character labels, often with an affix of their own.
const minPrefixLength = 40

// maxFormerNames bounds the earlier names of a record. A kubelet can change its hostname label at will.
const maxFormerNames = 16

// record describes a Node or gossip member that exists or recently existed.
type record struct {
	// names lists the names that the record keeps alive. The first is its own.
	names []string
	live  bool
	// epoch and updated identify the last creation or deletion.
	epoch   uint64
	updated time.Time
}

// ownName returns the name of the Node or member itself.
func (r *record) ownName() string { return r.names[0] }

// index finds records by any of their names or aliases. It is not safe for concurrent use.
type index struct {
	records map[string]*record   // by name and UID
	byName  map[string][]*record // by exact name
	byAlias map[string][]*record // by short name, and by the first minPrefixLength characters
	live    int                  // number of live records
}

func newIndex() *index {
	return &index{records: map[string]*record{}, byName: map[string][]*record{}, byAlias: map[string][]*record{}}
}

// set creates or updates the record with the given key. It adds update.names to the record's earlier names, because
// entries may still use an earlier name. If the record has accumulated too many names, set first drops all but the
// record's own name.
func (x *index) set(key string, update record) {
	r := x.records[key]
	if r == nil {
		r = &record{}
		x.records[key] = r
	}
	// An update without names only marks a deletion, and must leave the record's names intact.
	hasTooManyNames := len(r.names) > maxFormerNames+len(update.names)
	if len(update.names) > 0 && hasTooManyNames {
		r.names = []string{r.ownName()}
		x.rebuild()
		r = x.records[key] // rebuild replaced the record
	}

	if r.live {
		x.live--
	}
	if update.live {
		x.live++
	}
	r.live = update.live
	r.epoch = update.epoch
	r.updated = update.updated
	for _, name := range update.names {
		x.addName(r, name)
	}
}

// addName indexes r under a name, and under the short and truncated forms of that name. It does nothing if the name is
// empty or r already has the name.
func (x *index) addName(r *record, name string) {
	if name == "" || slices.Contains(r.names, name) {
		return
	}
	r.names = append(r.names, name)
	x.byName[name] = append(x.byName[name], r)
	for _, short := range ShortNames(name) {
		x.byAlias[short] = append(x.byAlias[short], r)
	}
	if prefix := prefixOf(name); prefix != "" {
		x.byAlias[prefix] = append(x.byAlias[prefix], r)
	}
}

// rebuild recreates all records and the lookup maps. No deletion precedes the zero time, so no record is dropped.
func (x *index) rebuild() { x.prune(time.Time{}) }

// find returns a live record that matches the name. If no match is live, find returns the most recently deleted match.
// It returns nil if nothing matches.
func (x *index) find(name string) *record {
	var latest *record
	for r := range x.matches(name) {
		if r.live {
			return r
		}
		if latest == nil || r.epoch > latest.epoch {
			latest = r
		}
	}
	return latest
}

// matches iterates over the records that name could refer to, exact matches first. A record may occur more than once.
func (x *index) matches(name string) iter.Seq[*record] {
	return func(yield func(*record) bool) {
		yieldAll := func(records []*record) bool {
			for _, r := range records {
				if !yield(r) {
					return false
				}
			}
			return true
		}

		if !yieldAll(x.byName[name]) {
			return
		}
		// name is a short form of the record's name: "n1" matches "n1.example.com".
		if !yieldAll(x.byAlias[name]) {
			return
		}
		// The record's name is a short form of name: "n1.example.com" matches "n1".
		for _, short := range ShortNames(name) {
			if !yieldAll(x.byName[short]) {
				return
			}
		}
		// name is the record's name, truncated to at least minPrefixLength characters.
		for _, r := range x.byAlias[prefixOf(name)] {
			isTruncatedName := slices.ContainsFunc(r.names, func(full string) bool { return strings.HasPrefix(full, name) })
			if isTruncatedName && !yield(r) {
				return
			}
		}
	}
}

// prune drops the records of Nodes or members that were deleted before the cutoff. It rebuilds the index from
// copies of the remaining records.
func (x *index) prune(cutoff time.Time) {
	records := x.records
	*x = *newIndex()
	for key, r := range records {
		if r.live || !r.updated.Before(cutoff) {
			x.set(key, *r)
		}
	}
}

// prefixOf returns the fixed-length prefix by which truncated names are indexed, or "" if name is too short for one.
func prefixOf(name string) string {
	if len(name) < minPrefixLength {
		return ""
	}
	return name[:minPrefixLength]
}

// ShortNames returns the shorter forms of a domain name, for example "n1.eu" and "n1" for "n1.eu.example". It returns
// nil if name has no dots or is too long for a domain name.
func ShortNames(name string) []string {
	if len(name) > validation.DNS1123SubdomainMaxLength {
		return nil
	}
	var names []string
	for {
		lastDot := strings.LastIndexByte(name, '.')
		if lastDot <= 0 {
			return names
		}
		name = name[:lastDot]
		names = append(names, name)
	}
}

func isIP(name string) bool {
	_, err := netip.ParseAddr(name)
	return err == nil
}
