package server

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"k8s.io/client-go/tools/cache"

	"github.com/unstale/unstale/api/v1alpha1"
)

// Row limits keep the page small and readable in a cluster of any size. The debug API serves the omitted rows.
const (
	maxRecentRows    = 20   // decisions
	maxMemberRows    = 10   // members with a warning
	maxMemberNames   = 1000 // live members
	maxExpandedNames = 60   // live members, for their list to be expanded by default
	maxFindingRows   = 10   // current findings per target
	maxRemovedRows   = 5    // recently removed entries per target
	maxStaleNames    = 10   // stale names per target
	maxSearchRows    = 200  // replaces the limit of each table during a search
)

// page is the data of assets/page.html.
type page struct {
	Node   string
	Now    timestamp
	Search string // empty unless the page shows search results
	Status Status

	Summary      summary
	Targets      []targetRow
	NotInstalled []string // names of the targets that have no row because the cluster lacks their resource type
	Members      memberSection
	KernelTables []targetRow
	Findings     []findingGroup
	Decisions    truncated[decisionRow]
}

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

	p.Summary = summarize(v, &p.Status, targets)
	p.addTargets(targets, decisions, term, now)
	p.Members = newMemberSection(v.Members(), term, now)

	var decided []decisionRow
	for _, d := range decisions {
		if term.matches(d.Key, d.Target, d.Name, d.Namespace, string(d.Reason)) {
			decided = append(decided, decisionRow{
				DecisionRecord: d,
				Resource:       cache.NewObjectName(d.Namespace, d.Name).String(),
				DecidedAt:      timestamp{time: d.Time, now: now},
			})
		}
	}
	p.Decisions = truncate(decided, term.rowLimit(maxRecentRows))
	return p
}

// HasResults reports whether any row matches the search. Findings need no check, because a target with a matching
// finding is listed itself.
func (p *page) HasResults() bool {
	return len(p.Targets) > 0 ||
		len(p.KernelTables) > 0 ||
		len(p.Members.Rows.Items) > 0 ||
		len(p.Decisions.Items) > 0
}

// summary is the overview at the top of the page. It covers all targets, even during a search.
type summary struct {
	v1alpha1.Counts
	State             v1alpha1.State // of all agents
	Removed           int64
	Enforced, Targets int // numbers of targets, including kernel tables
	Problems          []problem
}

// problem describes the agents' health, an agent condition or a target that needs an operator's attention.
type problem struct {
	Subject, Message string
}

// summarize adds up the results of all targets, and lists the problems. It takes the health from v.
func summarize(v *View, agent *Status, targets []Target) summary {
	state, message := v.Health()
	s := summary{State: state, Targets: len(targets)}
	if state.Health() != v1alpha1.Healthy {
		s.Problems = append(s.Problems, problem{Subject: string(state), Message: message})
	}
	for _, c := range agent.Conditions {
		if c.Message != "" {
			s.Problems = append(s.Problems, problem{Subject: "This agent (" + c.Name + ")", Message: c.Message})
		}
	}
	var sum v1alpha1.Result
	for _, t := range targets {
		sum.Merge(&t.Result)
		s.Removed += t.Removed
		if t.Mode == v1alpha1.Enforce {
			s.Enforced++
		}
		if t.State.Health() == v1alpha1.Degraded {
			s.Problems = append(s.Problems, problem{Subject: "Target " + t.Target, Message: cmp.Or(t.Message, string(t.State))})
		}
	}
	s.Counts = sum.Counts
	return s
}

// searchTerm is the content of the search box in lowercase. The empty term matches everything.
type searchTerm string

func (s searchTerm) matches(fields ...string) bool {
	return slices.ContainsFunc(fields, func(field string) bool {
		return strings.Contains(strings.ToLower(field), string(s))
	})
}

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

func truncate[T any](items []T, limit int) truncated[T] {
	n := min(len(items), limit)
	return truncated[T]{Items: items[:n], More: len(items) - n}
}

type valueCount struct {
	Value string
	Count int
}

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
