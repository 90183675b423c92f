package server

import (
	"cmp"
	"slices"
	"time"

	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/noderecovery"
	"github.com/unstale/unstale/status/verdict"
)

// Limits on what the page lists for each target.
const (
	maxFindingRows = 10 // current findings
	maxRemovedRows = 5  // recently removed entries
	maxStaleNames  = 10 // stale names, if the target has other owners
)

// targetRow is a row of the targets table or the kernel tables table.
type targetRow struct {
	Target
	SweptAt    timestamp
	ShownNames truncated[string] // stale names, if the findings of other owners are missing from the page
}

// findingGroup holds this agent's findings for one target.
type findingGroup struct {
	Target  string
	Reasons []valueCount          // covers all current findings, including those omitted from Rows
	Rows    truncated[findingRow] // current findings, oldest first, followed by recent removals
}

// findingRow is a row of a findings table.
type findingRow struct {
	verdict.Finding
	Resource   string
	FirstSeen  timestamp // zero if no grace period has started
	Percent    int       // elapsed part of the grace period
	Progress   string    // the same in words, such as "45s left"
	ReportOnly bool      // the verdict would be carried out in Enforce mode
}

// addTargets fills the page's tables of targets, kernel tables and findings, in the order of displayRank. It lists a
// target if the search term matches the target itself, a finding of the target, or a recent removal from the target.
func (p *page) addTargets(targets []Target, decisions []DecisionRecord, term searchTerm, now time.Time) {
	targets = slices.Clone(targets)
	slices.SortStableFunc(targets, func(a, b Target) int { return cmp.Compare(displayRank(&a), displayRank(&b)) })

	for i := range targets {
		target := &targets[i]
		row := newTargetRow(target, term, now)
		targetMatched := term.matches(target.Target, target.Key, target.Resource.String(), string(target.State)) ||
			term.matches(target.Owners...)

		group := newFindingGroup(target, term, targetMatched, now)
		group.Rows.Items = append(group.Rows.Items, newRemovedRows(target, decisions, term, now)...)
		hasFindings := len(group.Rows.Items) > 0
		if !targetMatched && !hasFindings && !term.matches(target.StaleNames...) {
			continue
		}

		if hasFindings {
			p.Findings = append(p.Findings, group)
		}
		switch {
		case target.Kind == kernel.Kind:
			p.KernelTables = append(p.KernelTables, row)
		case target.State == status.NotInstalled && term == "":
			// Outside a search, a target whose resource the cluster lacks is only mentioned by name.
			p.NotInstalled = append(p.NotInstalled, target.Target)
		default:
			p.Targets = append(p.Targets, row)
		}
	}
}

// displayRank returns the sort key of a target on the page. Targets with problems come first, then those with stale
// or blocked entries, and then the rest.
func displayRank(t *Target) int {
	switch {
	case t.State.Health() == v1alpha1.Degraded:
		return 0
	case t.Stale+t.Blocked > 0:
		return 1
	default:
		return 2
	}
}

// newTargetRow builds the table row of t. If the search term matches the target's name, all stale names match.
func newTargetRow(t *Target, term searchTerm, now time.Time) targetRow {
	var staleNames []string
	for _, name := range t.StaleNames {
		if t.HasOtherOwners && term.matches(name, t.Target) {
			staleNames = append(staleNames, name)
		}
	}

	return targetRow{
		Target:     *t,
		SweptAt:    timestamp{time: t.LastSweepTime.Time, now: now},
		ShownNames: truncate(staleNames, term.rowLimit(maxStaleNames)),
	}
}

// newFindingGroup builds the findings table of t. selectFindings chooses the findings, based on term and targetMatched.
// The finding with the oldest grace period comes first. The counts by reason include the findings that do not fit in
// the table.
func newFindingGroup(t *Target, term searchTerm, targetMatched bool, now time.Time) findingGroup {
	selected := selectFindings(t, term, targetMatched)
	slices.SortStableFunc(selected, func(a, b resourceFinding) int {
		return compareGracePeriodStarts(a.finding.Since, b.finding.Since)
	})

	countByReason := map[string]int{}
	for _, item := range selected {
		countByReason[string(item.finding.Reason)]++
	}

	// A target can have 100,000 findings, so rows are built only after truncation.
	shown := truncate(selected, term.rowLimit(maxFindingRows))
	rows := truncated[findingRow]{More: shown.More}
	for _, item := range shown.Items {
		var removedAt time.Time // unset, because selectFindings omits removed entries
		row := newFindingRow(item.finding, t.GracePeriod.Duration, removedAt, now)
		row.Resource = qualifiedName(item.resource.Namespace, item.resource.Name)
		row.ReportOnly = t.Mode == status.Report && isAction(row.Verdict)
		rows.Items = append(rows.Items, row)
	}
	return findingGroup{Target: t.Target, Reasons: sortByCount(countByReason), Rows: rows}
}

// resourceFinding is a finding together with the resource that it is about.
type resourceFinding struct {
	finding  *verdict.Finding
	resource *status.ResourceReport
}

// selectFindings returns the findings of t that the page shows:
//   - During a search, the findings that match the term.
//   - If targetMatched is set, all findings except those about ordinary live state (see IsRoutine).
//
// targetMatched means that the term matches the target itself. It is always true outside a search. The findings of
// removed entries are never returned.
func selectFindings(t *Target, term searchTerm, targetMatched bool) []resourceFinding {
	searching := term != ""
	var selected []resourceFinding
	for i := range t.Resources {
		resource := &t.Resources[i]
		// In a target of per-node objects, each resource belongs to one node, so its name is searchable too.
		objectMatched := searching && t.Kind == status.KindObjects && term.matches(resource.Name)

		for j := range resource.Findings {
			finding := &resource.Findings[j]
			if finding.Removed {
				continue // newRemovedRows lists it, with the time of the removal
			}
			findingMatched := searching && term.matches(finding.Key, string(finding.Reason))
			shownWithTarget := targetMatched && !IsRoutine(finding)
			if findingMatched || objectMatched || shownWithTarget {
				selected = append(selected, resourceFinding{finding: finding, resource: resource})
			}
		}
	}
	return selected
}

// compareGracePeriodStarts orders the start times of grace periods from oldest to newest, with unset times last.
func compareGracePeriodStarts(a, b time.Time) int {
	if a.IsZero() || b.IsZero() {
		// The zero time is earlier than any real start time, so reverse the comparison to sort it last.
		return b.Compare(a)
	}
	return a.Compare(b)
}

// isAction reports whether the verdict causes a write in Enforce mode.
func isAction(v verdict.Verdict) bool {
	return v != verdict.Keep && v != verdict.Wait && v != noderecovery.Refuse
}

// newRemovedRows returns rows for the latest removals from t. It includes only removals that match the search term, and
// at most maxRemovedRows. The given decisions must be sorted newest first.
func newRemovedRows(t *Target, decisions []DecisionRecord, term searchTerm, now time.Time) []findingRow {
	var rows []findingRow
	for i := range decisions {
		decision := &decisions[i]
		removedFromTarget := decision.Removed && decision.Target == t.Target
		if !removedFromTarget || !term.matches(decision.Key, decision.Target, string(decision.Reason)) {
			continue
		}

		row := newFindingRow(&decision.Finding, t.GracePeriod.Duration, decision.Time, now)
		row.Resource = qualifiedName(decision.Namespace, decision.Name)
		rows = append(rows, row)
		if len(rows) == maxRemovedRows {
			break
		}
	}
	return rows
}

// newFindingRow returns the row of a finding. Once the finding's grace period has started, the row shows one of these:
//   - The time left in the grace period.
//   - The time since the grace period ended.
//   - For a removed entry, the time from the start of the grace period to removedAt.
//
// removedAt is ignored unless f.Removed is set.
func newFindingRow(f *verdict.Finding, gracePeriod time.Duration, removedAt, now time.Time) findingRow {
	row := findingRow{Finding: *f, FirstSeen: timestamp{time: f.Since, now: now}}
	if f.Since.IsZero() {
		return row
	}

	// NotBefore can extend the wait beyond the target's grace period.
	end := f.Since.Add(gracePeriod)
	if end.Before(f.NotBefore) {
		end = f.NotBefore
	}

	switch {
	case f.Removed:
		row.Percent = 100
		row.Progress = "removed after " + formatDuration(removedAt.Sub(f.Since))
	case now.Before(end):
		// The elapsed time is negative if the clock was set back.
		if elapsed := now.Sub(f.Since); elapsed > 0 {
			row.Percent = int(100 * elapsed / end.Sub(f.Since))
		}
		row.Progress = formatDuration(end.Sub(now)) + " left"
	default:
		row.Percent = 100
		row.Progress = "ended " + formatDuration(now.Sub(end)) + " ago"
	}
	return row
}
