package server

import (
	"cmp"
	"slices"
	"time"

	"k8s.io/client-go/tools/cache"

	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
)

// targetRow is a row of the targets table or the kernel tables table.
type targetRow struct {
	Target
	SweptAt    timestamp
	ShownNames truncated[string] // stale names, if the findings of other owners or earlier sweeps are missing from the page
	Counted    bool              // false if the counts may be zero only because nothing was read
}

// findingGroup holds this agent's findings for one target.
type findingGroup struct {
	Target  string
	Reasons []valueCount          // covers all current findings, including those omitted from Rows
	Rows    truncated[findingRow] // current findings, oldest first, followed by recent removals
}

type findingRow struct {
	verdict.Finding
	Resource   string
	FirstSeen  timestamp // zero if no grace period has started
	Percent    int       // elapsed part of the grace period
	Progress   string    // the same in words, such as "45s left"
	ReportOnly bool      // the verdict would be carried out in Enforce mode
}

// addTargets lists the targets that match the search term, or that have a matching finding, removal or stale name.
// decisions must be sorted newest first.
func (p *page) addTargets(targets []Target, decisions []DecisionRecord, term searchTerm, now time.Time) {
	targets = slices.Clone(targets)
	slices.SortStableFunc(targets, func(a, b Target) int { return cmp.Compare(displayRank(&a), displayRank(&b)) })

	for _, t := range targets {
		targetMatched := term.matches(t.Target, t.Key, t.Resource.String(), string(t.State)) || term.matches(t.Owners...)
		group := newFindingGroup(&t, term, targetMatched, now)
		removals, _ := filterItems(decisions, maxRemovedRows, func(d *DecisionRecord) bool {
			return d.Removed && d.Target == t.Target && term.matches(d.Key, d.Target, string(d.Reason))
		})
		for _, d := range removals {
			row := newFindingRow(&d.Finding, t.GracePeriod.Duration, d.Time, now)
			row.Resource = cache.NewObjectName(d.Namespace, d.Name).String()
			group.Rows.Items = append(group.Rows.Items, row)
		}
		if len(group.Rows.Items) > 0 {
			p.Findings = append(p.Findings, group)
		} else if !targetMatched && !term.matches(t.StaleNames...) {
			continue
		}

		row := targetRow{Target: t, SweptAt: timestamp{time: t.LastSweepTime.Time, now: now}}
		row.Counted = t.State == status.OK || t.Counts != v1alpha1.Counts{}
		if t.HasOtherOwners || t.Kind == kernel.Kind {
			row.ShownNames.Items, row.ShownNames.More = filterItems(t.StaleNames, term.rowLimit(maxStaleNames),
				func(name *string) bool { return term.matches(*name, t.Target) })
		}
		switch {
		case t.Kind == kernel.Kind:
			p.KernelTables = append(p.KernelTables, row)
		case t.LacksResourceType() && term == "":
			p.NotInstalled = append(p.NotInstalled, t.Target)
		default:
			p.Targets = append(p.Targets, row)
		}
	}
}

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

// newFindingGroup lists the current findings that match a search. If the term matches the target itself, as the empty one
// does, it also lists all that are not routine.
func newFindingGroup(t *Target, term searchTerm, targetMatched bool, now time.Time) findingGroup {
	// A target can have 100,000 findings, so rows are built only after truncation.
	type match struct {
		*verdict.Finding
		resource *status.ResourceReport
	}
	var selected []match
	countByReason := map[string]int{}
	for i := range t.Resources {
		resource := &t.Resources[i]
		// In a target of per-node objects, each resource belongs to one node, so its name is searchable too.
		objectMatched := t.Kind == status.KindObjects && term.matches(resource.Name)
		for j := range resource.Findings {
			f := &resource.Findings[j]
			searched := term != "" && (objectMatched || term.matches(f.Key, string(f.Reason)))
			isNotable := targetMatched && !f.IsRoutine()
			if !f.Removed && (searched || isNotable) {
				selected = append(selected, match{f, resource})
				countByReason[string(f.Reason)]++
			}
		}
	}
	slices.SortStableFunc(selected, func(a, b match) int {
		if a.Since.IsZero() || b.Since.IsZero() {
			return b.Since.Compare(a.Since) // findings without a grace period come last
		}
		return a.Since.Compare(b.Since)
	})

	shown := truncate(selected, term.rowLimit(maxFindingRows))
	rows := truncated[findingRow]{More: shown.More}
	for _, f := range shown.Items {
		row := newFindingRow(f.Finding, t.GracePeriod.Duration, time.Time{}, now)
		row.Resource = cache.NewObjectName(f.resource.Namespace, f.resource.Name).String()
		row.ReportOnly = t.Mode == status.Report && verdictClass(f.Verdict) == "action"
		rows.Items = append(rows.Items, row)
	}
	return findingGroup{Target: t.Target, Reasons: sortByCount(countByReason), Rows: rows}
}

// newFindingRow ignores removedAt unless f.Removed is set.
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
