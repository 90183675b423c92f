package server

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/noderecovery"
	"github.com/unstale/unstale/status/verdict"
)

// Limits on what the page lists for each target.
const (
	maxFindingRows = 10 // current findings
	maxRemovedRows = 5  // recently removed entries
	maxStaleNames  = 10 // stale names that other owners reported
)

// targetRow is a row of the targets table or the kernel tables table.
type targetRow struct {
	Target
	Resource    string // RESOURCE.GROUP; empty for kernel tables
	SweptAt     timestamp
	RemoteStale truncated[string] // stale names that other owners reported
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

// addTargets fills the tables of targets, kernel tables and findings. A target is listed if it matches the search term,
// or if one of its findings does.
func (p *page) addTargets(targets []Target, decisions []DecisionRecord, term searchTerm, now time.Time) {
	targets = slices.Clone(targets)
	slices.SortStableFunc(targets, func(a, b Target) int { return cmp.Compare(displayRank(&a), displayRank(&b)) })
	for i := range targets {
		t := &targets[i]
		row := newTargetRow(t, term, now)
		matched := term.matches(slices.Concat([]string{t.Target, t.Key, row.Resource, t.State}, t.Owners, t.StaleNames)...)

		group := newFindingGroup(t, term, matched, now)
		group.Rows.Items = append(group.Rows.Items, newRemovedRows(t, decisions, term, now)...)
		if len(group.Rows.Items) > 0 {
			p.Findings = append(p.Findings, group)
		} else if !matched {
			continue
		}

		switch {
		case t.Kind == kernel.Kind:
			p.KernelTables = append(p.KernelTables, row)
		case status.State(t.State) == status.NotInstalled && term == "":
			p.NotInstalled = append(p.NotInstalled, t.Target)
		default:
			p.Targets = append(p.Targets, row)
		}
	}
}

// displayRank orders targets with problems first, followed by those with stale entries.
func displayRank(t *Target) int {
	switch {
	case t.needsAttention():
		return 0
	case t.Stale > 0:
		return 1
	default:
		return 2
	}
}

func newTargetRow(t *Target, term searchTerm, now time.Time) targetRow {
	group, resource, _ := strings.Cut(t.Key, "/")
	names := slices.DeleteFunc(slices.Clone(t.StaleNames), func(name string) bool { return !term.matches(name, t.Target) })
	return targetRow{
		Target:      *t,
		Resource:    schema.GroupResource{Group: group, Resource: resource}.String(),
		SweptAt:     timestamp{t.LastSweep, now},
		RemoteStale: truncate(names, term.rowLimit(maxStaleNames)),
	}
}

// newFindingGroup returns the current findings of t that match the search term. If the target itself matched, it also
// includes all findings that are not routine.
func newFindingGroup(t *Target, term searchTerm, targetMatched bool, now time.Time) findingGroup {
	// A target can have 100,000 findings, so rows are built only after truncation.
	type match struct {
		finding  *verdict.Finding
		resource *status.ResourceReport
	}
	var selected []match
	reasons := map[string]int{}
	for i := range t.Resources {
		r := &t.Resources[i]
		for j := range r.Findings {
			f := &r.Findings[j]
			if f.Removed {
				continue // newRemovedRows lists it, with the time of the removal
			}
			matched := term != "" && (term.matches(f.Key, string(f.Reason)) || (t.Kind == status.KindObjects && term.matches(r.Name)))
			if matched || (targetMatched && !IsRoutine(f)) {
				selected = append(selected, match{f, r})
				reasons[string(f.Reason)]++
			}
		}
	}
	slices.SortStableFunc(selected, func(a, b match) int { return compareGracePeriodStarts(a.finding.Since, b.finding.Since) })

	shown := truncate(selected, term.rowLimit(maxFindingRows))
	group := findingGroup{Target: t.Target, Reasons: sortByCount(reasons), Rows: truncated[findingRow]{More: shown.More}}
	for _, m := range shown.Items {
		row := newFindingRow(m.finding, t.GracePeriod.Duration, time.Time{}, now)
		row.Resource = qualifiedName(m.resource.Namespace, m.resource.Name)
		row.ReportOnly = t.Mode == status.Report && isAction(row.Verdict)
		group.Rows.Items = append(group.Rows.Items, row)
	}
	return group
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

// newRemovedRows returns the latest removals from t that match the search term. decisions must be sorted newest first.
func newRemovedRows(t *Target, decisions []DecisionRecord, term searchTerm, now time.Time) []findingRow {
	var rows []findingRow
	for i := 0; i < len(decisions) && len(rows) < maxRemovedRows; i++ {
		d := &decisions[i]
		if d.Target == t.Target && d.Removed && term.matches(d.Key, d.Target, string(d.Reason)) {
			row := newFindingRow(&d.Finding, t.GracePeriod.Duration, d.Time, now)
			row.Resource = qualifiedName(d.Namespace, d.Name)
			rows = append(rows, row)
		}
	}
	return rows
}

// newFindingRow returns a row with the progress of the grace period. removedAt is used only if the entry was removed.
func newFindingRow(f *verdict.Finding, gracePeriod time.Duration, removedAt, now time.Time) findingRow {
	row := findingRow{Finding: *f, FirstSeen: timestamp{f.Since, now}}
	if f.Since.IsZero() {
		return row
	}
	end := f.Since.Add(gracePeriod)
	if end.Before(f.NotBefore) {
		end = f.NotBefore
	}
	switch {
	case f.Removed:
		row.Percent = 100
		row.Progress = "removed after " + formatDuration(removedAt.Sub(f.Since))
	case now.Before(end):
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
