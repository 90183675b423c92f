package server

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/status/api/v1alpha1"
)

// Row limits keep the page small and readable in a cluster of any size. The debug API serves the omitted rows.
const (
	// maxRecentRows limits the decisions and the released IPs.
	maxRecentRows = 20
	// maxSearchRows replaces the default limit of each table during a search.
	maxSearchRows = 200
)

// page is the data of assets/page.html.
type page struct {
	Node   string
	Now    timestamp
	Search string // empty unless the page shows search results
	Status Status
	Uptime string

	Summary      summary
	Targets      []targetRow
	NotInstalled []string // names of the targets that have no row because the cluster lacks their resource
	Members      memberSection
	KernelTables []targetRow
	ReleasedIPs  truncated[releasedIPRow]
	Findings     []findingGroup
	Decisions    truncated[decisionRow]
}

// releasedIPRow is a row of the released IPs table.
type releasedIPRow struct {
	kernel.ReleasedIP
	ReleasedAt timestamp
}

// decisionRow is a row of the decisions table.
type decisionRow struct {
	DecisionRecord
	Resource  string
	DecidedAt timestamp
}

// newPage takes a snapshot of v. If search is not blank, the tables contain only the matching rows.
func newPage(v *View, search string, now time.Time) *page {
	p := &page{
		Node:   v.Node,
		Now:    timestamp{time: now, now: now},
		Search: strings.TrimSpace(search),
		Status: v.Status(),
	}
	term := searchTerm(strings.ToLower(p.Search))
	targets := v.Targets()
	decisions, _ := v.Decisions.Find(Query{Limit: maxDecisions})

	p.Uptime = formatDuration(p.Status.Uptime.Duration)
	p.Summary = summarize(&p.Status, targets)
	p.addTargets(targets, decisions, term, now)
	p.Members = newMemberSection(v.Members(), term, now)
	p.ReleasedIPs = newReleasedIPRows(v.ReleasedIPs(), term, now)
	p.Decisions = newDecisionRows(decisions, term, now)
	return p
}

// HasResults reports whether any row matches the search. Findings need no check, because a target with a matching
// finding is listed itself.
func (p *page) HasResults() bool {
	return len(p.Targets) > 0 ||
		len(p.KernelTables) > 0 ||
		len(p.Members.Rows.Items) > 0 ||
		len(p.ReleasedIPs.Items) > 0 ||
		len(p.Decisions.Items) > 0
}

// newReleasedIPRows builds the table of the IPs that pods on this node have released. It lists an IP if the search term
// matches any of these:
//   - The IP, its pod, or the reason for the release.
//   - The name or the reason of one of the IP's kernel tables.
func newReleasedIPRows(released []kernel.ReleasedIP, term searchTerm, now time.Time) truncated[releasedIPRow] {
	matchesTable := func(table kernel.ReleasedIPTable) bool { return term.matches(table.Target, table.Reason) }

	var rows []releasedIPRow
	for _, r := range released {
		matchesRelease := term.matches(r.IP, r.Pod.Name, r.Pod.Namespace, r.Reason)
		if matchesRelease || slices.ContainsFunc(r.Tables, matchesTable) {
			rows = append(rows, releasedIPRow{ReleasedIP: r, ReleasedAt: timestamp{time: r.Since, now: now}})
		}
	}
	return truncate(rows, term.rowLimit(maxRecentRows))
}

// newDecisionRows builds the table of recent decisions. It lists the decisions that match the search term, in the given
// order.
func newDecisionRows(decisions []DecisionRecord, term searchTerm, now time.Time) truncated[decisionRow] {
	var rows []decisionRow
	for _, d := range decisions {
		if term.matches(d.Key, d.Target, d.Name, d.Namespace, string(d.Reason)) {
			rows = append(rows, decisionRow{
				DecisionRecord: d,
				Resource:       qualifiedName(d.Namespace, d.Name),
				DecidedAt:      timestamp{time: d.Time, now: now},
			})
		}
	}
	return truncate(rows, term.rowLimit(maxRecentRows))
}

// summary is the overview at the top of the page. It covers all targets, even during a search.
type summary struct {
	v1alpha1.Result
	Removed  int64
	Problems []problem
}

// problem describes an agent condition or a target that needs an operator's attention.
type problem struct {
	Subject, Message string
}

// summarize merges the conditions of the agent and the results of all targets. As in the SweepReport, the counts exclude
// kernel tables.
func summarize(agent *Status, targets []Target) summary {
	s := summary{Result: v1alpha1.Result{State: v1alpha1.OK}}
	for _, c := range agent.Conditions {
		if c.State != "" {
			s.AddMessage(c.State, c.Message)
			s.Problems = append(s.Problems, problem{Subject: "This agent (" + c.Name + ")", Message: c.Message})
		}
	}
	for _, t := range targets {
		if t.Kind == kernel.Kind {
			t.Counts = v1alpha1.Counts{}
		}
		s.Merge(&t.Result)
		s.Removed += t.Removed
		if t.State.Health() == v1alpha1.Degraded {
			s.Problems = append(s.Problems, problem{Subject: "Target " + t.Target, Message: cmp.Or(t.Message, string(t.State))})
		}
	}
	return s
}

// searchTerm is the content of the search box in lowercase. The empty term matches everything.
type searchTerm string

// matches reports whether any field contains the term, ignoring case.
func (s searchTerm) matches(fields ...string) bool {
	return slices.ContainsFunc(fields, func(field string) bool {
		return strings.Contains(strings.ToLower(field), string(s)) // s is already in lowercase
	})
}

// rowLimit returns maxSearchRows during a search, and defaultLimit otherwise.
func (s searchTerm) rowLimit(defaultLimit int) int {
	if s == "" {
		return defaultLimit
	}
	return maxSearchRows
}

// truncated holds the first items of a list.
type truncated[T any] struct {
	Items []T
	More  int // number of omitted items
}

// truncate keeps the first limit items, and counts the rest.
func truncate[T any](items []T, limit int) truncated[T] {
	n := min(len(items), limit)
	return truncated[T]{Items: items[:n], More: len(items) - n}
}

// qualifiedName returns NAMESPACE/NAME, or only the name for a cluster-scoped object.
func qualifiedName(namespace, name string) string {
	if namespace == "" {
		return name
	}
	return namespace + "/" + name
}

// valueCount is the number of occurrences of a value, such as a reason or a version.
type valueCount struct {
	Value string
	Count int
}

// sortByCount returns the counts in descending order. Ties are sorted by value.
func sortByCount(counts map[string]int) []valueCount {
	sorted := make([]valueCount, 0, len(counts))
	for value, count := range counts {
		sorted = append(sorted, valueCount{Value: value, Count: count})
	}
	slices.SortFunc(sorted, func(a, b valueCount) int {
		return cmp.Or(cmp.Compare(b.Count, a.Count), cmp.Compare(a.Value, b.Value))
	})
	return sorted
}
