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

// maxReleases limits the releases tracked by ReleaseHistory. The oldest is evicted first.
const maxReleases = 1000

// ReleaseHistory tracks sweep results by released IP. The zero value is ready to use. It is safe for concurrent use.
type ReleaseHistory struct {
	mu       sync.Mutex
	releases map[releaseKey]*ReleasedIP // guarded by mu
	order    []releaseKey               // oldest first; guarded by mu
}

// ReleasedIP describes an IP released by a pod on this node and the state of its kernel table entries.
type ReleasedIP struct {
	IP      string            `json:"ip"`      // the released IP
	Pod     podip.PodRef      `json:"pod"`     // the pod that released the IP
	Since   time.Time         `json:"since"`   // when the release was observed
	Reason  string            `json:"reason"`  // why the IP was released
	Pending bool              `json:"pending"` // whether entries may remain in a table
	Tables  []ReleasedIPTable `json:"tables"`  // entry counts by target and reason
}

// ReleasedIPTable counts the entries of a released IP for one target and reason.
type ReleasedIPTable struct {
	Target  string `json:"target"`  // target name
	Removed int    `json:"removed"` // number of entries removed
	Kept    int    `json:"kept"`    // number of entries currently kept
	Reason  string `json:"reason"`  // machine-readable reason for the verdict
	Message string `json:"message"` // human-readable explanation of the verdict
}

// releaseKey identifies one release of an IP by a pod.
type releaseKey struct {
	ip    netip.Addr
	pod   string // UID
	since int64  // Unix nanoseconds
}

func newReleaseKey(ip netip.Addr, pod podip.PodRef, since time.Time) releaseKey {
	return releaseKey{ip, pod.UID, since.UnixNano()}
}

// Add records the results of a sweep. Removed counts accumulate across sweeps. Kept counts describe the current state,
// so they are replaced, but only by a sweep that read the whole table.
func (h *ReleaseHistory) Add(reports []scrub.TargetReport) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for i := range reports {
		t := &reports[i]
		complete := t.State == dataplane.StateOK // a partial read may omit existing entries
		for id, release := range h.releases {
			if complete && t.SweptIPs[id.ip] {
				release.resetKept(t.Target) // remaining entries are counted again below
			}
		}
		for j := range t.Findings {
			f := &t.Findings[j]
			released := !f.Since.IsZero()
			if released && (complete || f.Removed) {
				h.getOrCreateLocked(f).addFinding(t.Target, f)
			}
		}
	}
}

// getOrCreateLocked returns the release that f belongs to, evicting the oldest if necessary. The caller must hold h.mu.
func (h *ReleaseHistory) getOrCreateLocked(f *scrub.Finding) *ReleasedIP {
	id := newReleaseKey(f.IP, f.Pod, f.Since)
	if existing := h.releases[id]; existing != nil {
		return existing
	}
	if h.releases == nil {
		h.releases = map[releaseKey]*ReleasedIP{}
	}
	if len(h.order) == maxReleases {
		delete(h.releases, h.order[0])
		h.order = slices.Delete(h.order, 0, 1)
	}
	release := &ReleasedIP{IP: f.IP.String(), Pod: f.Pod, Since: f.Since.UTC(), Reason: string(f.ReleaseReason),
		Tables: []ReleasedIPTable{}}
	h.releases[id] = release
	h.order = append(h.order, id)
	return release
}

// resetKept sets the kept counts of a target to zero, and drops the rows that become empty.
func (r *ReleasedIP) resetKept(target string) {
	for i := range r.Tables {
		if r.Tables[i].Target == target {
			r.Tables[i].Kept = 0
		}
	}
	r.Tables = slices.DeleteFunc(r.Tables, func(row ReleasedIPTable) bool {
		return row.Target == target && row.Removed == 0
	})
}

// addFinding counts f as removed or kept.
func (r *ReleasedIP) addFinding(target string, f *scrub.Finding) {
	i := slices.IndexFunc(r.Tables, func(row ReleasedIPTable) bool {
		return row.Target == target && row.Reason == string(f.Reason)
	})
	if i < 0 {
		i = len(r.Tables)
		r.Tables = append(r.Tables, ReleasedIPTable{Target: target, Reason: string(f.Reason)})
	}
	row := &r.Tables[i]
	row.Message = f.Message
	if f.Removed {
		row.Removed++
	} else {
		row.Kept++
	}
}

// All returns the given pending releases and all recorded releases that have removed or kept entries, newest first. The
// result is a copy.
func (h *ReleaseHistory) All(pending []podip.Release) []ReleasedIP {
	h.mu.Lock()
	releases := make(map[releaseKey]ReleasedIP, len(h.releases)+len(pending))
	for id, tracked := range h.releases {
		if len(tracked.Tables) > 0 {
			release := *tracked
			release.Tables = slices.Clone(tracked.Tables)
			releases[id] = release
		}
	}
	h.mu.Unlock()
	for _, p := range pending {
		id := newReleaseKey(p.IP, p.Pod, p.Since)
		release, tracked := releases[id]
		if !tracked {
			release = ReleasedIP{IP: p.IP.String(), Pod: p.Pod, Since: p.Since.UTC(), Reason: string(p.Reason),
				Tables: []ReleasedIPTable{}}
		}
		release.Pending = true
		releases[id] = release
	}
	return slices.SortedFunc(maps.Values(releases), func(a, b ReleasedIP) int {
		if c := b.Since.Compare(a.Since); c != 0 {
			return c
		}
		return strings.Compare(a.IP+a.Pod.UID, b.IP+b.Pod.UID)
	})
}
