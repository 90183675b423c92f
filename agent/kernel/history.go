package kernel

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/verdict"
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
	return releaseKey{ip: ip, pod: pod.UID, since: since.UnixNano()}
}

// newReleasedIP returns a ReleasedIP without entry counts. Tables is not nil, so that it is encoded as an empty JSON list.
func newReleasedIP(ip netip.Addr, pod podip.PodRef, since time.Time, reason verdict.Reason) ReleasedIP {
	return ReleasedIP{IP: ip.String(), Pod: pod, Since: since.UTC(), Reason: string(reason), Tables: []ReleasedIPTable{}}
}

// Add records the results of a sweep. Removed counts accumulate across sweeps. Kept counts describe the current state,
// so a sweep replaces them. A sweep that read only part of a table leaves the kept counts unchanged.
func (h *ReleaseHistory) Add(reports []scrub.TargetReport) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for i := range reports {
		h.addReportLocked(&reports[i])
	}
}

// addReportLocked records the sweep results of one target, as described for Add. The caller must hold h.mu.
func (h *ReleaseHistory) addReportLocked(report *scrub.TargetReport) {
	// A partial read may omit existing entries, so only a complete read can replace the kept counts.
	readWholeTable := report.State == v1alpha1.OK
	if readWholeTable {
		for key, release := range h.releases {
			if report.SweptIPs[key.ip] {
				release.resetKept(report.Target) // remaining entries are counted again below
			}
		}
	}

	for i := range report.Findings {
		finding := &report.Findings[i]
		if finding.Since.IsZero() {
			continue // the finding is not about a released IP
		}
		// After a partial read the kept counts were not reset, so adding a kept entry could count it twice.
		if readWholeTable || finding.Removed {
			release := h.getOrCreateLocked(finding)
			release.addFinding(report.Target, finding)
		}
	}
}

// getOrCreateLocked returns the record of the IP release that the finding belongs to. It creates a missing record, and
// evicts the oldest record if the history is full. The caller must hold h.mu.
func (h *ReleaseHistory) getOrCreateLocked(f *scrub.Finding) *ReleasedIP {
	key := newReleaseKey(f.IP, f.Pod, f.Since)
	if existing, ok := h.releases[key]; ok {
		return existing
	}

	if h.releases == nil {
		h.releases = map[releaseKey]*ReleasedIP{}
	}
	if len(h.order) == maxReleases {
		oldest := h.order[0]
		delete(h.releases, oldest)
		h.order = slices.Delete(h.order, 0, 1)
	}

	release := newReleasedIP(f.IP, f.Pod, f.Since, f.ReleaseReason)
	h.releases[key] = &release
	h.order = append(h.order, key)
	return &release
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

// addFinding counts a finding as removed or kept. Each combination of target and reason has its own row in r.Tables,
// and addFinding adds a missing row. The row keeps the message of the latest finding.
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

// All returns a copy of the history, newest first. The result contains:
//   - each recorded release that has removed or kept entries;
//   - each of the given pending releases, marked as Pending. The scrubber is still working on these releases.
func (h *ReleaseHistory) All(pending []podip.Release) []ReleasedIP {
	releases := h.copyNonEmpty()
	for _, p := range pending {
		key := newReleaseKey(p.IP, p.Pod, p.Since)
		release, recorded := releases[key]
		if !recorded {
			release = newReleasedIP(p.IP, p.Pod, p.Since, p.Reason)
		}
		release.Pending = true
		releases[key] = release
	}

	return slices.SortedFunc(maps.Values(releases), func(a, b ReleasedIP) int {
		if newestFirst := b.Since.Compare(a.Since); newestFirst != 0 {
			return newestFirst
		}
		return strings.Compare(a.IP+a.Pod.UID, b.IP+b.Pod.UID) // break ties deterministically
	})
}

// copyNonEmpty returns a deep copy of the recorded releases that have removed or kept entries.
func (h *ReleaseHistory) copyNonEmpty() map[releaseKey]ReleasedIP {
	h.mu.Lock()
	defer h.mu.Unlock()
	releases := make(map[releaseKey]ReleasedIP, len(h.releases))
	for key, recorded := range h.releases {
		if len(recorded.Tables) > 0 {
			release := *recorded
			release.Tables = slices.Clone(recorded.Tables)
			releases[key] = release
		}
	}
	return releases
}
