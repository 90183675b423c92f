package server

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/noderecovery"
	"github.com/unstale/unstale/status/verdict"
)

// How much of each kind the page shows. What was searched for is shown in greater number.
const (
	findingsShown, findingsFound   = 10, 200 // of one target
	decisionsShown, decisionsFound = 20, 200
	lostShown, lostFound           = 20, 200
	removedShown                   = 5  // of one target, the newest
	oddShown                       = 10 // members that need a look
	fewMembers                     = 60 // so many are shown at once, more when asked for
	membersShown, membersFound     = 1000, 100
)

// pageData is what the page shows: what the debug answers say, put together for people and cut to what can be read.
type pageData struct {
	Node        string
	Now         moment
	Find        string
	Status      Status
	Targets     []pageTarget
	Decisions   []pageDecision
	ReleasedIPs []pageReleasedIP
	Members     pageMembers

	MoreDecisions, MoreReleasedIPs int
}

// Found reports whether there is anything to show of what was searched for.
func (p *pageData) Found() bool {
	return len(p.Targets)+len(p.Decisions)+len(p.ReleasedIPs)+len(p.Members.Found) > 0
}

// A moment is a time as the page shows it.
type moment struct{ at, now time.Time }

// Exact is the time in full, in UTC as in logs.
func (m moment) Exact() string { return m.at.UTC().Format(time.RFC3339) }

// Known reports whether there is one.
func (m moment) Known() bool { return !m.at.IsZero() }

// String is the time of the day, with the date on other days.
func (m moment) String() string {
	if at, now := m.at.UTC(), m.now.UTC(); at.YearDay() != now.YearDay() || at.Year() != now.Year() {
		return at.Format("Jan 2 15:04:05")
	}
	return m.at.UTC().Format(time.TimeOnly)
}

// A pageTarget is a target as the page shows it.
type pageTarget struct {
	Target
	Resource     string
	Mine         bool
	Looked       moment
	Reasons      []reasonCount // of all findings, the most frequent first
	Findings     []pageFinding // that are there, the oldest first, then those that were removed lately
	MoreFindings int
}

// A reasonCount is how many findings have that verdict and reason.
type reasonCount struct {
	Verdict verdict.Verdict
	Reason  verdict.Reason
	Count   int
}

func countReasons(findings []place) []reasonCount {
	counts := map[reasonCount]int{}
	for _, f := range findings {
		counts[reasonCount{Verdict: f.Verdict, Reason: f.Reason}]++
	}
	var sorted []reasonCount
	for r, count := range counts {
		sorted = append(sorted, reasonCount{r.Verdict, r.Reason, count})
	}
	slices.SortFunc(sorted, func(a, b reasonCount) int {
		return cmp.Or(cmp.Compare(b.Count, a.Count), cmp.Compare(a.Reason, b.Reason), cmp.Compare(a.Verdict, b.Verdict))
	})
	return sorted
}

// rank puts first what an operator should look at. Else the order is the configuration's.
func (t *pageTarget) rank() int {
	switch state := status.State(t.State); {
	case state.Failed() || state == status.TooManyStale:
		return 0
	case len(t.Owners) == 0:
		return 1
	case t.Stale > 0:
		return 2
	}
	return 3
}

// A pageFinding is a finding on the way from first seen over its grace to removed.
type pageFinding struct {
	verdict.Finding
	Resource           string
	First, Over, Ended moment // when it was first seen, when its grace is or was over, when it was removed
	Line               int    // how much of its grace is over, of graceLine
	Says               string // how far it has come, in words
	Reported           bool   // only the mode keeps it
}

// graceLine is how long the line of a whole grace is, in the units of its drawing.
const graceLine = 40

// onTheWay says how far a finding has come. removed is when it was removed, zero if it is there.
func onTheWay(f verdict.Finding, resource string, grace time.Duration, removed, now time.Time) pageFinding {
	p := pageFinding{Finding: f, Resource: resource, First: moment{f.Since, now}, Ended: moment{removed, now}}
	if f.Since.IsZero() {
		return p
	}
	over := f.Since.Add(grace)
	if over.Before(f.NotBefore) {
		over = f.NotBefore
	}
	p.Over, p.Line = moment{over, now}, graceLine
	switch left := over.Sub(now); {
	case f.Removed:
		p.Says = "after " + short(removed.Sub(f.Since))
	case left > 0:
		p.Line = int(graceLine * max(0, now.Sub(f.Since)) / over.Sub(f.Since))
		p.Says = "for another " + short(left)
	default:
		p.Says = "there for " + short(now.Sub(f.Since))
	}
	return p
}

// short is a duration with as much detail as people need.
func short(d time.Duration) string {
	switch d = d.Round(time.Second); {
	case d >= time.Minute && d < time.Hour && d%time.Minute == 0:
		return fmt.Sprintf("%d min", d/time.Minute)
	case d >= 48*time.Hour:
		return fmt.Sprintf("%d days", d/(24*time.Hour))
	case d >= time.Hour:
		return fmt.Sprintf("%d h %d min", d/time.Hour, d%time.Hour/time.Minute)
	case d >= time.Minute:
		return fmt.Sprintf("%d min %d s", d/time.Minute, d%time.Minute/time.Second)
	}
	return fmt.Sprintf("%d s", d/time.Second)
}

// A pageDecision is a decision as the page shows it.
type pageDecision struct {
	DecisionRecord
	Resource string
	Made     moment
}

// A pageReleasedIP is a release as the page shows it.
type pageReleasedIP struct {
	kernel.ReleasedIP
	Lost moment
}

// A finder finds what a person searched for, in any field and in upper or lower case.
type finder string

func (f finder) in(fields ...string) bool {
	for _, field := range fields {
		if strings.Contains(strings.ToLower(field), string(f)) {
			return true
		}
	}
	return false
}

// newPageData puts the page together: all that needs a look, or what was searched for.
func newPageData(v *View, find string, now time.Time) *pageData {
	find = strings.TrimSpace(find) // people paste names
	p := &pageData{Node: v.Node, Now: moment{now, now}, Find: find, Status: v.Status()}
	search := finder(strings.ToLower(find))
	decisions := v.Decisions.Find(Query{Limit: maxDecisions})
	p.Targets = pageTargets(v.Targets(), decisions, search, v.Node, now)
	most := pageLimit(search, decisionsShown, decisionsFound)
	for _, d := range decisions {
		switch {
		case !search.in(d.Key, d.Target, d.Name, d.Namespace, string(d.Reason)):
		case len(p.Decisions) == most:
			p.MoreDecisions++
		default:
			p.Decisions = append(p.Decisions, pageDecision{d, joined(d.Namespace, d.Name), moment{d.Time, now}})
		}
	}
	most = pageLimit(search, lostShown, lostFound)
	for _, r := range v.ReleasedIPs() {
		switch {
		case !search.in(r.IP, r.Pod.Name, r.Pod.Namespace, r.Reason) &&
			!slices.ContainsFunc(r.Tables, func(t kernel.ReleasedIPTable) bool {
				return search.in(t.Target, t.Reason)
			}):
		case len(p.ReleasedIPs) == most:
			p.MoreReleasedIPs++
		default:
			p.ReleasedIPs = append(p.ReleasedIPs, pageReleasedIP{r, moment{r.Since, now}})
		}
	}
	p.Members = newPageMembers(v.Members(), search, now)
	return p
}

func pageLimit(search finder, shown, found int) int {
	if search == "" {
		return shown
	}
	return found
}

// pageTargets are the targets in which something was found, with what was removed lately.
func pageTargets(targets []Target, decisions []DecisionRecord, search finder, self string, now time.Time) []pageTarget {
	var shown []pageTarget
	for _, t := range targets {
		one := pageTarget{Target: t, Resource: resourceOf(&t), Mine: slices.Equal(t.Owners, []string{self}), Looked: moment{t.LastSweep, now}}
		found := search.in(slices.Concat(t.StaleNames, t.Owners, []string{t.Target, t.Key, t.State})...)
		one.addFindings(search, found, now)
		removed := 0
		for _, d := range decisions {
			if d.Target == t.Target && d.Removed && removed < removedShown &&
				search.in(d.Key, d.Target, string(d.Reason)) {
				one.Findings = append(one.Findings, onTheWay(d.Finding, joined(d.Namespace, d.Name),
					time.Duration(t.GracePeriod), d.Time, now))
				removed++
			}
		}
		if found || len(one.Findings) > 0 {
			shown = append(shown, one)
		}
	}
	slices.SortStableFunc(shown, func(a, b pageTarget) int { return cmp.Compare(a.rank(), b.rank()) })
	return shown
}

// A place is where a finding is.
type place struct {
	*verdict.Finding
	resource *status.ResourceReport
}

// addFindings adds what is there. all: the target itself was searched for, so whatever is not IsRoutine is wanted.
func (t *pageTarget) addFindings(search finder, all bool, now time.Time) {
	var places []place
	for i := range t.Resources {
		r := &t.Resources[i]
		for j := range r.Findings {
			f := &r.Findings[j]
			named := search != "" && (search.in(f.Key, string(f.Reason)) || t.Kind == "objects" && search.in(r.Name))
			if !f.Removed && (named || all && !IsRoutine(f)) { // the decisions have what was removed, with its time
				places = append(places, place{f, r})
			}
		}
	}
	t.Reasons = countReasons(places)
	slices.SortStableFunc(places, func(a, b place) int {
		if a.Since.IsZero() || b.Since.IsZero() { // what is no candidate comes last
			return b.Since.Compare(a.Since)
		}
		return a.Since.Compare(b.Since)
	})
	places, t.MoreFindings = cut(places, pageLimit(search, findingsShown, findingsFound))
	for _, at := range places {
		one := onTheWay(*at.Finding, joined(at.resource.Namespace, at.resource.Name), time.Duration(t.GracePeriod),
			time.Time{}, now)
		one.Reported = t.Mode == status.Report &&
			!slices.Contains([]verdict.Verdict{verdict.Keep, verdict.Wait, noderecovery.Refuse}, one.Verdict)
		t.Findings = append(t.Findings, one)
	}
}

// cut keeps the first items, and tells how many others there are.
func cut[T any](items []T, most int) ([]T, int) {
	if len(items) <= most {
		return items, 0
	}
	return items[:most], len(items) - most
}

func joined(namespace, name string) string {
	if namespace == "" {
		return name
	}
	return namespace + "/" + name
}

// resourceOf is what a part of a target is called: its GROUP/RESOURCE/NAMESPACE/NAME without what is empty. One without
// a name stands for all there are.
func resourceOf(t *Target) string {
	fields := slices.DeleteFunc(strings.Split(t.Key, "/"), func(s string) bool { return s == "" })
	switch name := strings.Join(fields, "/"); {
	case name == "":
		return "this node's"
	case strings.HasSuffix(t.Key, "/"):
		return "all " + name
	default:
		return name
	}
}
