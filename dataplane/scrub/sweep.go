package scrub

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/status/verdict"
)

// sweep holds the entries and live query results for one batch of IPs. It is not safe for concurrent use.
type sweep struct {
	sources
	now         time.Time
	gracePeriod time.Duration
	releases    map[netip.Addr][]*podip.Release // all releases, by IP
	due         map[netip.Addr]bool             // IPs covered by this sweep
	tables      []tableScan                     // in the order of the targets
	queries     ipQueries
	queriedAt   time.Time // when the live queries started
	liveState
	// interfaceOwners maps interface indexes to pod names, as derived from table entries.
	interfaceOwners map[uint32]string
	memberships     membershipCache
}

// tableScan is the result of reading one target.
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

// readTables reads the entries that match filter from every target. A nil filter matches all entries.
func (sw *sweep) readTables(ctx context.Context, targets []Target, filter *dataplane.IPFilter) {
	for _, t := range targets {
		table := tableScan{target: t}
		table.err = t.Table.Read(ctx, filter, func(e dataplane.Entry) { table.entries = append(table.entries, e) })
		sw.tables = append(sw.tables, table)
	}
}

// state converts the read error to a table state and message.
func (t *tableScan) state() (dataplane.TableState, string) {
	var tableErr *dataplane.TableError
	switch {
	case t.err == nil:
		return dataplane.StateOK, ""
	case errors.As(t.err, &tableErr):
		return tableErr.State, tableErr.Message
	}
	return dataplane.StateUnavailable, t.err.Error()
}

// report returns a TargetReport without findings.
func (t *tableScan) report() TargetReport {
	r := TargetReport{Target: t.target.Name}
	r.State, r.Message = t.state()
	if reason := t.target.ReportOnlyReason(); reason != "" && r.Message == "" {
		r.Message = "report-only: " + reason
	}
	return r
}

// isComplete reports whether the scan found all matching entries.
func (t *tableScan) isComplete() bool {
	state, _ := t.state()
	return state == dataplane.StateOK || state == dataplane.StateNotInstalled
}

// buildReports decides on every entry and returns one report per target.
func (sw *sweep) buildReports() []TargetReport {
	reports := make([]TargetReport, len(sw.tables))
	for i := range sw.tables {
		t := &sw.tables[i]
		reports[i] = t.report()
		reports[i].SweptIPs = sw.due
		for _, e := range t.entries {
			reports[i].Findings = append(reports[i].Findings, sw.buildFinding(&t.target, e))
		}
	}
	return reports
}

// buildFinding decides on an entry and adds the details of the release that determined the decision.
func (sw *sweep) buildFinding(t *Target, e dataplane.Entry) Finding {
	decision, r := sw.decideEntry(t, e)
	f := Finding{Entry: e, Decision: decision}
	if r != nil {
		f.Since = r.Since
		f.Pod = r.Pod
		f.ReleaseReason = r.Reason
	}
	return f
}

// decideEntry returns the most conservative decision across all releases of the entry's IP, and the release that
// produced it. The entry may belong to any of the releasing pods.
func (sw *sweep) decideEntry(t *Target, e dataplane.Entry) (verdict.Decision, *podip.Release) {
	releases := sw.releasesFor(&e)
	if len(releases) == 0 {
		claim := sw.findLocalClaim(&e, nil)
		if claim == nil {
			claim = sw.remoteClaims[e.IP]
		}
		return Decide(Evidence{Entry: e, Claim: claim}), nil
	}
	var safest verdict.Decision
	var deciding *podip.Release
	needsQuery := sw.needsQuery(t, e)
	for _, r := range releases {
		evidence := sw.buildEvidence(t, e, r)
		d, decided := Precheck(evidence)
		if !decided && !needsQuery {
			continue // another release was decided by Precheck, so the IP was not queried
		}
		if !decided {
			d = Decide(evidence)
		}
		if deciding == nil || verdictPriority[d.Verdict] > verdictPriority[safest.Verdict] {
			safest, deciding = d, r
		}
	}
	return safest, deciding
}

// releasesFor returns the releases of e.IP by pods that may have owned e.
func (sw *sweep) releasesFor(e *dataplane.Entry) []*podip.Release {
	if e.Policy == "" {
		return sw.releases[e.IP]
	}
	return slices.DeleteFunc(slices.Clone(sw.releases[e.IP]), func(r *podip.Release) bool {
		return !matchesPolicyNamespace(e, r.Pod)
	})
}

// verdictPriority ranks verdicts. Higher is more conservative.
var verdictPriority = map[verdict.Verdict]int{verdict.Remove: 0, verdict.Wait: 1, verdict.Keep: 2}

// needsQuery reports whether deciding on e requires live queries.
func (sw *sweep) needsQuery(t *Target, e dataplane.Entry) bool {
	releases := sw.releasesFor(&e)
	for _, r := range releases {
		if _, decided := Precheck(sw.buildEvidence(t, e, r)); decided {
			return false
		}
	}
	return len(releases) > 0
}

// buildEvidence collects the input to Decide for an entry and one release of its IP. The results of live queries are
// included only if the queries have run and succeeded.
func (sw *sweep) buildEvidence(t *Target, e dataplane.Entry, r *podip.Release) Evidence {
	evidence := Evidence{
		Entry:              e,
		Scope:              t.Scope,
		ScrubOnSandboxLoss: t.ScrubOnSandboxLoss,
		GracePeriod:        sw.gracePeriod,
		Now:                sw.now,
		Release:            r,
		BatchFull:          !sw.due[e.IP],
		ReportOnlyReason:   t.ReportOnlyReason(),
		HasRuntime:         sw.runtime != nil,
		Queried:            sw.queried,
		QueryError:         sw.queryError,
		Interfaces:         sw.network.Interfaces,
	}
	if !sw.queried || sw.queryError != "" {
		return evidence
	}
	evidence.Claim = sw.findLocalClaim(&e, sw.releases[e.IP])
	evidence.PodTerminating = sw.isTerminating(r)
	evidence.SandboxMayExist = sw.runtime != nil && sw.mayHaveSandbox(r)
	evidence.InterfaceOwner = sw.interfaceOwners[e.Interface]
	if e.Policy != "" && evidence.Claim != nil {
		evidence.QueryError = sw.policyErrors[e.IP]
	}
	if e.Irreversible && evidence.Claim == nil {
		evidence.QueryError = sw.checkPodsWithoutIP()
	}
	if t.Scope == ScopeCluster && r.Primary && evidence.Claim == nil {
		evidence.RemoteClaim = sw.remoteClaims[e.IP]
		evidence.QueryError = sw.remoteErrors[e.IP]
	}
	if e.Policy != "" && evidence.Claim == nil {
		if holders := sw.findHolders(&e); len(holders) > 0 {
			evidence.NonMember = holders[0].PodRef.String()
		}
	}
	if t.needsTombstones() {
		sw.addTombstoneEvidence(&evidence, t.Writer.Membership)
	}
	return evidence
}

// addTombstoneEvidence fills in the fields that determine whether a removed entry could be restored correctly.
func (sw *sweep) addTombstoneEvidence(evidence *Evidence, rule Membership) {
	e := &evidence.Entry
	evidence.QueryError = cmp.Or(evidence.QueryError, sw.podCIDRsError, sw.identityErrors[e.IP])
	evidence.MayLeaveNode = !slices.ContainsFunc(sw.podCIDRs, func(cidr netip.Prefix) bool { return cidr.Contains(e.IP) })
	if rule == "" {
		evidence.Unattributed = !evidence.Release.Identity.IsComplete()
		return
	}
	evidence.Unattributed = !slices.ContainsFunc(sw.releases[e.IP], func(r *podip.Release) bool {
		return sw.memberships.belongs(rule, r.Identity, e)
	})
	mayBelongInSet := func(p *podip.Pod) bool {
		if !p.Identity.IsComplete() { // use the result of fetchTruncatedPods
			return !sw.excluded[podEntry{p.UID, e.Table, e.Text}]
		}
		return sw.memberships.belongs(rule, p.Identity, e)
	}
	holders := sw.findHolders(e)
	if len(holders) > 0 && !slices.ContainsFunc(holders, mayBelongInSet) {
		evidence.NonMember = holders[0].PodRef.String()
	}
}
