package scrub

import (
	"bytes"
	"cmp"
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/writer"
)

// sweep holds the entries and live query results for one batch of IPs. It is not safe for concurrent use.
type sweep struct {
	sources
	now         time.Time // the time against which grace periods are evaluated
	gracePeriod time.Duration
	releases    map[netip.Addr][]*podip.Release // all releases, by IP
	revocations writer.Revocations
	due         map[netip.Addr]bool // IPs covered by this sweep
	tables      []tableScan         // in the order of the targets
	candidates  []candidate         // the entries that the live queries cover
	queriedAt   time.Time           // when the live queries started
	// confirmedAt replaces now in the decisions just before a removal, because a slow sweep can outlast peerWindow.
	confirmedAt    time.Time
	peersRemovedAt map[netip.Addr]time.Time // see Scrubber
	liveState
}

type tableScan struct {
	target  Target
	entries []dataplane.Entry
	err     error
}

func groupByIP(releases []*podip.Release) map[netip.Addr][]*podip.Release {
	byIP := map[netip.Addr][]*podip.Release{}
	for _, r := range releases {
		byIP[r.IP] = append(byIP[r.IP], r)
	}
	return byIP
}

// removableAt returns when the entries of ip may first be removed. Several pods may have released it in turn.
func (sw *sweep) removableAt(ip netip.Addr) (at time.Time) {
	for _, release := range sw.releases[ip] {
		if dueAt := release.DueAt(sw.gracePeriod, sw.runtime != nil); dueAt.After(at) {
			at = dueAt
		}
	}
	return at
}

func (sw *sweep) readTables(ctx context.Context, targets []Target, filter *dataplane.IPFilter) {
	for _, target := range targets {
		var entries []dataplane.Entry
		err := target.Table.Read(ctx, filter, func(e dataplane.Entry) {
			entries = append(entries, e)
		})
		sw.tables = append(sw.tables, tableScan{target: target, entries: entries, err: err})
	}
}

// buildReports decides on every entry and returns one report per target, in the order of sw.tables.
func (sw *sweep) buildReports() []TargetReport {
	reports := make([]TargetReport, len(sw.tables))
	for i := range sw.tables {
		t := &sw.tables[i]
		report := TargetReport{Target: t.target.Name, SweptIPs: sw.due, Partial: t.err != nil}
		report.State, report.Message = dataplane.StateOf(t.err)
		for _, e := range t.entries {
			decision, release := sw.decideEntry(&t.target, e)
			finding := Finding{Entry: e, Decision: decision}
			if release != nil {
				finding.Since = release.Since
				finding.Pod = release.Pod
			}
			report.Findings = appendFinding(report.Findings, finding)
		}
		report.applyFailures(sw.queryError, failures{}.after(&report))
		reports[i] = report
	}
	return reports
}

// appendFinding resolves the findings of an entry that has several released IPs, such as a connection between two pods. Each IP
// would suffice for a removal if it were swept alone, so one Remove replaces the other findings. Without one, each IP keeps its
// finding, which decides whether it is swept again.
func appendFinding(findings []Finding, f Finding) []Finding {
	for last := len(findings) - 1; last >= 0 && isOtherEnd(&findings[last].Entry, &f.Entry); last-- {
		if findings[last].Verdict == verdict.Remove {
			return findings
		}
		if f.Verdict == verdict.Remove {
			findings = findings[:last]
		}
	}
	return append(findings, f)
}

// isOtherEnd reports whether a and b are the same entry, visited for different IPs.
func isOtherEnd(a, b *dataplane.Entry) bool {
	return a.IP != b.IP && a.Table == b.Table && bytes.Equal(a.Key, b.Key)
}

// decideEntry returns the decision on an entry, and the release behind it, if any. Several pods may have released the IP in
// turn, and any of them may have owned the entry, so the most conservative decision wins.
func (sw *sweep) decideEntry(target *Target, e dataplane.Entry) (verdict.Decision, *podip.Release) {
	releases := sw.releasesFor(target, &e)
	if len(releases) == 0 {
		// Look up the current owner only to explain why the entry is kept.
		claim := cmp.Or(sw.findLocalClaim(target.Strategy, &e, nil), sw.remoteClaims[e.IP])
		return Decide(Evidence{Entry: e, Claim: claim}), nil
	}

	var safestDecision verdict.Decision
	var decidingRelease *podip.Release
	needsQuery := sw.needsQuery(target, e)
	for _, release := range releases {
		evidence := sw.buildEvidence(target, e, release)
		decision, decided := Precheck(evidence)
		if !decided {
			if !needsQuery {
				// Another release already rules out a removal, so the queries that Decide needs may have been skipped.
				continue
			}
			sw.addLiveEvidence(&evidence, target)
			decision = Decide(evidence)
		}
		if decidingRelease == nil || verdictPriority[decision.Verdict] > verdictPriority[safestDecision.Verdict] {
			safestDecision = decision
			decidingRelease = release
		}
	}
	return safestDecision, decidingRelease
}

// releasesFor returns the releases of e.IP by pods that may have owned e, and any revocation of e. The caller must not modify the
// result.
func (sw *sweep) releasesFor(t *Target, e *dataplane.Entry) []*podip.Release {
	if r := sw.revocations.Of(e); r != nil {
		return append(slices.Clip(sw.releases[e.IP]), r)
	}
	if t.Strategy == nil {
		return sw.releases[e.IP]
	}
	var releases []*podip.Release
	for _, release := range sw.releases[e.IP] {
		if t.Strategy.MayOwn(release.Pod, *e) {
			releases = append(releases, release)
		}
	}
	return releases
}

// verdictPriority ranks verdicts. Higher is more conservative.
var verdictPriority = map[verdict.Verdict]int{verdict.Remove: 0, verdict.Wait: 1, verdict.Keep: 2}

// needsQuery reports whether e might be removed, in which case its IP must be checked for a current owner.
func (sw *sweep) needsQuery(target *Target, e dataplane.Entry) bool {
	releases := sw.releasesFor(target, &e)
	for _, release := range releases {
		evidence := sw.buildEvidence(target, e, release)
		if _, decided := Precheck(evidence); decided {
			return false
		}
	}
	return len(releases) > 0
}

// buildEvidence returns the part of the evidence that Precheck needs.
func (sw *sweep) buildEvidence(t *Target, e dataplane.Entry, r *podip.Release) Evidence {
	evidence := Evidence{
		Entry:          e,
		Restorable:     t.needsRestorer(),
		GracePeriod:    sw.gracePeriod,
		Now:            cmp.Or(sw.confirmedAt, sw.now),
		PeersRemovedAt: sw.peersRemovedAt[e.IP],
		Release:        r,
		HasRuntime:     sw.runtime != nil,
	}
	for _, release := range sw.releases[e.IP] {
		if release.HeldUntil.After(evidence.HeldUntil) {
			evidence.HeldUntil = release.HeldUntil
		}
	}
	return evidence
}

// addLiveEvidence sets QueryError if the live queries are not sufficient to decide on this entry.
func (sw *sweep) addLiveEvidence(evidence *Evidence, t *Target) {
	evidence.Queried, evidence.QueryError = sw.queried, sw.queryError
	if !sw.queried || sw.queryError != "" {
		return
	}

	e, release := &evidence.Entry, evidence.Release
	evidence.Claim = sw.findLocalClaim(t.Strategy, e, sw.releases[e.IP])
	evidence.PodTerminating = sw.isTerminating(release.Pod)
	hasSandbox := slices.ContainsFunc(sw.sandboxes, func(s podip.Sandbox) bool { return s.Pod.UID == release.Pod.UID })
	evidence.SandboxMayExist = sw.runtime != nil && (hasSandbox || !sw.runtimeVerified)

	if evidence.Claim == nil && t.needsEndpoints(e) {
		evidence.RemoteClaim = sw.remoteClaims[e.IP]
		evidence.QueryError = sw.remoteErrors[e.IP]
	}
	if t.needsLocalIP(e) {
		evidence.MayLeaveNode = !slices.ContainsFunc(sw.podCIDRs, func(cidr netip.Prefix) bool { return cidr.Contains(e.IP) })
		evidence.QueryError = cmp.Or(evidence.QueryError, sw.podCIDRsError)
	}
	if t.Strategy != nil {
		amendment := sw.answers[t.Strategy].Amend(sw.node(), *e, release, evidence.Claim != nil)
		evidence.NonMember, evidence.Veto = amendment.NonMember, amendment.Veto
		evidence.QueryError = cmp.Or(evidence.QueryError, amendment.QueryError)
	}
}
