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
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/verdict"
)

// sweep holds the entries and live query results for one batch of IPs. It is not safe for concurrent use.
type sweep struct {
	sources
	now         time.Time // the time against which grace periods are evaluated
	gracePeriod time.Duration
	releases    map[netip.Addr][]*podip.Release // all releases, by IP
	due         map[netip.Addr]bool             // IPs covered by this sweep
	tables      []tableScan                     // in the order of the targets
	queries     ipQueries                       // set by queryOwners
	queriedAt   time.Time                       // when the live queries started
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

// readTables reads the entries that match filter from every target, and appends one tableScan per target to sw.tables. A read
// error is recorded in the scan. A nil filter matches all entries.
func (sw *sweep) readTables(ctx context.Context, targets []Target, filter *dataplane.IPFilter) {
	for _, target := range targets {
		var entries []dataplane.Entry
		err := target.Table.Read(ctx, filter, func(e dataplane.Entry) {
			entries = append(entries, e)
		})
		sw.tables = append(sw.tables, tableScan{target: target, entries: entries, err: err})
	}
}

// state returns the table's state and a message for the user, based on the read error. An error that does not carry a state
// counts as Unavailable.
func (t *tableScan) state() (v1alpha1.State, string) {
	var tableErr *dataplane.TableError
	switch {
	case t.err == nil:
		return v1alpha1.OK, ""
	case errors.As(t.err, &tableErr):
		return tableErr.State, tableErr.Message
	}
	return v1alpha1.Unavailable, t.err.Error()
}

// report returns a TargetReport with the table's state but no findings. The message is the read error, if any.
// Otherwise, the message of a report-only target explains why the target is report-only.
func (t *tableScan) report() TargetReport {
	r := TargetReport{Target: t.target.Name}
	r.State, r.Message = t.state()
	if reason := t.target.ReportOnlyReason(); reason != "" && r.Message == "" {
		r.Message = "report-only: " + reason
	}
	return r
}

// isComplete reports whether the scan found all matching entries. A table that is not installed has none to miss.
func (t *tableScan) isComplete() bool {
	state, _ := t.state()
	return state == v1alpha1.OK || state == v1alpha1.NotInstalled
}

// buildReports decides on every entry and returns one report per target, in the order of sw.tables.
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

// buildFinding decides on an entry. If its IP was released, the finding also says when, why and by which pod.
func (sw *sweep) buildFinding(target *Target, e dataplane.Entry) Finding {
	decision, release := sw.decideEntry(target, e)
	finding := Finding{Entry: e, Decision: decision}
	if release != nil {
		finding.Since = release.Since
		finding.Pod = release.Pod
		finding.ReleaseReason = release.Reason
	}
	return finding
}

// decideEntry returns the decision on an entry, and the release behind that decision. Several pods may have released
// the IP in turn, and any of those pods may have owned the entry. decideEntry therefore evaluates each release and
// picks the most conservative decision. If no release applies to the entry, the verdict is Keep and the returned
// release is nil.
func (sw *sweep) decideEntry(target *Target, e dataplane.Entry) (verdict.Decision, *podip.Release) {
	releases := sw.releasesFor(&e)
	if len(releases) == 0 {
		// Look up the current owner only to explain why the entry is kept.
		claim := sw.findLocalClaim(&e, nil)
		if claim == nil {
			claim = sw.remoteClaims[e.IP]
		}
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
			decision = Decide(evidence)
		}
		if decidingRelease == nil || verdictPriority[decision.Verdict] > verdictPriority[safestDecision.Verdict] {
			safestDecision = decision
			decidingRelease = release
		}
	}
	return safestDecision, decidingRelease
}

// releasesFor returns the releases of e.IP by pods that may have owned e. If a NetworkPolicy produced e, only pods in
// the policy's namespace qualify. The caller must not modify the result.
func (sw *sweep) releasesFor(e *dataplane.Entry) []*podip.Release {
	if e.Policy == "" {
		return sw.releases[e.IP]
	}
	var releases []*podip.Release
	for _, release := range sw.releases[e.IP] {
		if matchesPolicyNamespace(e, release.Pod) {
			releases = append(releases, release)
		}
	}
	return releases
}

// verdictPriority ranks verdicts. Higher is more conservative.
var verdictPriority = map[verdict.Verdict]int{verdict.Remove: 0, verdict.Wait: 1, verdict.Keep: 2}

// needsQuery reports whether e might be removed, in which case its IP must be checked for a current owner. It returns false if
// the IP was not released, or if Precheck already yields Keep or Wait for one of its releases.
func (sw *sweep) needsQuery(target *Target, e dataplane.Entry) bool {
	releases := sw.releasesFor(&e)
	for _, release := range releases {
		evidence := sw.buildEvidence(target, e, release)
		if _, decided := Precheck(evidence); decided {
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
	if sw.queried && sw.queryError == "" {
		sw.addOwnerEvidence(&evidence)
		if t.needsTombstones() {
			sw.addTombstoneEvidence(&evidence, t.Writer.Membership)
		}
	}
	return evidence
}

// addOwnerEvidence fills in what the live queries found out about the current owner of the entry's IP, and about the pod that
// released it. It sets QueryError if the results are not sufficient to decide on this entry.
func (sw *sweep) addOwnerEvidence(evidence *Evidence) {
	e, release := &evidence.Entry, evidence.Release
	evidence.Claim = sw.findLocalClaim(e, sw.releases[e.IP])
	evidence.PodTerminating = sw.isTerminating(release)
	evidence.SandboxMayExist = sw.runtime != nil && sw.mayHaveSandbox(release)
	evidence.InterfaceOwner = sw.interfaceOwners[e.Interface]

	if evidence.Claim != nil {
		if e.Policy != "" {
			// The pod may count as the owner only because its NetworkPolicies could not be listed.
			evidence.QueryError = sw.policyErrors[e.IP]
		}
		return
	}

	// The entry has no owner on this node.
	if e.Irreversible {
		// The removal could not be undone if a starting pod turned out to have the IP. Only node-scoped tables have such
		// entries, so the cluster-scoped branch below does not overwrite this error.
		evidence.QueryError = sw.checkPodsWithoutIP()
	}
	if evidence.Scope == ScopeCluster && release.Primary {
		evidence.RemoteClaim = sw.remoteClaims[e.IP]
		evidence.QueryError = sw.remoteErrors[e.IP]
	}
	if e.Policy != "" {
		// A pod that has the IP but was not found as the owner is not selected by the NetworkPolicy.
		if holders := sw.findHolders(e); len(holders) > 0 {
			evidence.NonMember = holders[0].PodRef.String()
		}
	}
}

// addTombstoneEvidence fills in the evidence for a set member whose removal would leave a tombstone. A tombstone is the
// agent's record of a removed member. The agent uses it to restore the member if the IP goes to a pod that belongs in the
// set, because the set's writer may not do so. addTombstoneEvidence sets these fields:
//   - MayLeaveNode, if the IP is outside this node's pod CIDRs. A restore works only if the IP stays on this node.
//   - Unattributed, if the agent cannot tell which pods to restore the member for.
//   - NonMember, if rule shows that none of the pods that now hold the IP belongs in the set.
//   - QueryError, unless it is already set, if a query that these checks depend on has failed.
//
// rule is the target's membership rule, which says which pods belong in a set. It may be empty.
func (sw *sweep) addTombstoneEvidence(evidence *Evidence, rule Membership) {
	e := &evidence.Entry
	evidence.QueryError = cmp.Or(evidence.QueryError, sw.podCIDRsError, sw.identityErrors[e.IP])

	containsIP := func(cidr netip.Prefix) bool { return cidr.Contains(e.IP) }
	evidence.MayLeaveNode = !slices.ContainsFunc(sw.podCIDRs, containsIP)

	if rule == "" {
		// The member would be restored for pods with the same namespace and labels as the pod that released the IP, so
		// those must be known.
		evidence.Unattributed = !evidence.Release.Identity.IsComplete()
		return
	}

	// The rule must put at least one pod that released the IP in the set. Otherwise, it does not explain why the member
	// exists, and cannot be trusted to restore it.
	belongedInSet := func(release *podip.Release) bool { return sw.memberships.belongs(rule, release.Identity, e) }
	evidence.Unattributed = !slices.ContainsFunc(sw.releases[e.IP], belongedInSet)

	holders := sw.findHolders(e) // the pods that now hold the IP
	mayBelong := func(pod *podip.Pod) bool { return sw.mayBelongInSet(pod, rule, e) }
	if len(holders) > 0 && !slices.ContainsFunc(holders, mayBelong) {
		evidence.NonMember = holders[0].PodRef.String()
	}
}

// mayBelongInSet reports whether rule puts the pod in the set of e. A pod whose labels and ports are not cached is assumed to
// belong, unless fetchTruncatedPods has shown otherwise.
func (sw *sweep) mayBelongInSet(pod *podip.Pod, rule Membership, e *dataplane.Entry) bool {
	if !pod.Identity.IsComplete() {
		return !sw.excluded[podEntry{uid: pod.UID, table: e.Table, text: e.Text}]
	}
	return sw.memberships.belongs(rule, pod.Identity, e)
}
