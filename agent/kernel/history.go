package kernel

import (
	"cmp"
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

// ReleasedIP describes a released IP and the state of its kernel table entries.
type ReleasedIP struct {
	IP      string            `json:"ip"`      // the released IP
	Pod     podip.PodRef      `json:"pod"`     // the pod that released the IP; empty for a leaked reservation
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
		report := &reports[i]
		readWholeTable := report.State == v1alpha1.OK
		for key, release := range h.releases {
			if !readWholeTable || !report.SweptIPs[key.ip] {
				continue
			}
			// The remaining entries are counted again below.
			for j := range release.Tables {
				if release.Tables[j].Target == report.Target {
					release.Tables[j].Kept = 0
				}
			}
			release.Tables = slices.DeleteFunc(release.Tables, func(row ReleasedIPTable) bool { return row.Removed+row.Kept == 0 })
		}

		for j := range report.Findings {
			// After a partial read, the kept counts were not reset, so a kept entry could be counted twice.
			if f := &report.Findings[j]; !f.Since.IsZero() && (readWholeTable || f.Removed) {
				h.getOrCreateLocked(f).addFinding(report.Target, f)
			}
		}
	}
}

func (h *ReleaseHistory) getOrCreateLocked(f *scrub.Finding) *ReleasedIP {
	key := newReleaseKey(f.IP, f.Pod, f.Since)
	if existing, ok := h.releases[key]; ok {
		return existing
	}

	if h.releases == nil {
		h.releases = map[releaseKey]*ReleasedIP{}
	}
	if len(h.order) == maxReleases {
		delete(h.releases, h.order[0])
		h.order = slices.Delete(h.order, 0, 1)
	}

	release := newReleasedIP(f.IP, f.Pod, f.Since, f.ReleaseReason)
	h.releases[key] = &release
	h.order = append(h.order, key)
	return &release
}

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
		return cmp.Or(b.Since.Compare(a.Since), strings.Compare(a.IP+a.Pod.UID, b.IP+b.Pod.UID))
	})
}
