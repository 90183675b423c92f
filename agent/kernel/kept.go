package kernel

import (
	"maps"
	"net/netip"
	"sync"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/status"
)

// KeptKey groups the entries that remain in kernel tables although their IP was released.
type KeptKey struct {
	Target string
	Reason verdict.Reason
}

// keptEntries counts by IP, because each sweep covers only a few. It is safe for concurrent use.
type keptEntries struct {
	mu     sync.Mutex
	counts map[keptIP]int
}

type keptIP struct {
	KeptKey
	ip    netip.Addr
	class v1alpha1.Class
}

// update replaces the counts of the swept IPs, except from a table that was read only in part.
func (k *keptEntries) update(reports []scrub.TargetReport) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.counts == nil {
		k.counts = map[keptIP]int{}
	}
	for _, report := range reports {
		if report.Partial {
			continue
		}
		maps.DeleteFunc(k.counts, func(key keptIP, _ int) bool { return key.Target == report.Target && report.SweptIPs[key.ip] })
		for i := range report.Findings {
			if f := &report.Findings[i]; !f.Since.IsZero() && !f.Removed {
				k.counts[keptIP{KeptKey{Target: report.Target, Reason: f.Reason}, f.IP, classOf(f.Decision)}]++
			}
		}
	}
}

// prune forgets the IPs that have no pending release, and returns the totals of the others.
func (k *keptEntries) prune(pending func() []podip.Release) map[KeptKey]int {
	k.mu.Lock()
	defer k.mu.Unlock()
	isPending := map[netip.Addr]bool{}
	for _, release := range pending() { // under the lock, so that it is no older than any count
		isPending[release.IP] = true
	}
	maps.DeleteFunc(k.counts, func(key keptIP, _ int) bool { return !isPending[key.ip] })
	totals := map[KeptKey]int{}
	for key, count := range k.counts {
		totals[key.KeptKey] += count
	}
	return totals
}

// addTo adds the entries of the IPs for which report has no findings to its counts.
func (k *keptEntries) addTo(report *status.TargetReport) {
	listed := map[string]bool{}
	for f := range report.Findings() {
		listed[f.Key] = true
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	for key, count := range k.counts {
		if key.Target != report.Target || listed[key.ip.String()] {
			continue
		}
		report.Add(key.class, count)
		if key.class == v1alpha1.Stale {
			report.AddStaleName(key.ip.String())
		}
	}
}
