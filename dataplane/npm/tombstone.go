package npm

import (
	"net/netip"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/writer"
)

// Tombstone records a removed set member that its writer may still consider present. It is self-contained, so that it can
// be restored after its target has been removed from the configuration.
type Tombstone struct {
	Target string       `json:"target"`
	Pod    podip.PodRef `json:"pod"` // the last pod that released the IP and belonged in the set
	// Moved is true once Pod has been seen with another IP, or finished with any IP. Both make the writer drop the member.
	Moved bool `json:"moved,omitempty"`
	// Restored is true while the member is back in its set. The writer may not know about a restored member, so the tombstone
	// is kept in order to revoke the member later.
	Restored bool `json:"restored,omitempty"`

	// The remaining fields are those of dataplane.Entry.
	Set        string     `json:"set"`
	Generation uint32     `json:"generation,omitempty"`
	IP         netip.Addr `json:"ip"`
	Text       string     `json:"entry"`
	Key        []byte     `json:"key"`
	Value      []byte     `json:"value,omitempty"`
}

func newTombstone(removal *writer.Removal, cache *membershipCache) Tombstone {
	e := &removal.Entry
	t := Tombstone{
		Target: removal.Target, Pod: removal.Pod,
		Set: e.Table, Generation: e.Generation, IP: e.IP, Text: e.Text, Key: e.Key, Value: e.Value,
	}
	// Several pods may have released the IP. NPM attributes the member to the last one that belonged in the set.
	var last time.Time
	for _, r := range removal.Releases {
		if !r.HeldUntil.Before(last) && cache.belongs(r.Identity, e) {
			t.Pod, last = r.Pod, r.HeldUntil
		}
	}
	return t
}

// ID identifies the member across all sets.
func (t *Tombstone) ID() string { return writer.EntryID(t.Set, t.Text) }

// Entry returns the member as it was read from its set.
func (t *Tombstone) Entry() dataplane.Entry {
	return dataplane.Entry{Table: t.Set, Generation: t.Generation, IP: t.IP, Text: t.Text, Key: t.Key, Value: t.Value}
}
