package status

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/unstale/unstale/status/document"
)

const (
	// staleMany is how long entries wait of which more than maxStale are stale at once: long enough for somebody to
	// notice that Nodes were deleted by mistake.
	staleMany = time.Hour
	// fewStale is how many stale entries are never too many.
	fewStale = 4
)

// A subject is what one decision is about: all entries of a node in a resource, or an object.
type subject struct {
	id    string // among the pass's others: the node, or the object's namespace and name
	node  string // the name of its node; "" where it names none
	print document.Fingerprint
	size  int      // how many entries its removal takes
	kept  bool     // what it is in, or itself, carries the keep annotation
	stays Decision // what keeps it whatever becomes of its node; zero: nothing
	cut   bool     // node may be the first part of the name only
	where string   // what it is in, for messages
}

// A batch is what one decision about several subjects came to.
type batch struct {
	decisions map[string]Decision // by id
	going     []subject           // those to remove
	proved    time.Time           // when the first of their nodes was last checked
	waiting   int                 // subjects that only the batch's size keeps
}

// decide checks the nodes of a resource's subjects and returns a verdict for each. Before a removal it checks again.
// room is how many subjects may be removed at once.
func (p *pass) decide(ctx context.Context, of types.NamespacedName, subjects []subject, room int) batch {
	nodes := p.nodes.Check(ctx, nodesOf(subjects))
	grace := p.grace(subjects, nodes)
	b := p.judge(ctx, of, subjects, nodes, grace, room)
	if p.enforces() && len(b.going) > 0 {
		// Asking for many takes a while, and a removal needs recent answers.
		last := p.judge(ctx, of, b.going, p.nodes.Check(ctx, nodesOf(b.going)), grace, room)
		maps.Copy(b.decisions, last.decisions)
		b.going, b.proved = last.going, last.proved
	}
	for _, s := range subjects {
		if c, d := p.candidates[of][s.id], b.decisions[s.id]; d.Reason == Waiting || d.Reason == Changed {
			p.report.checkAgain(c.NextCheck())
		}
	}
	return b
}

// judge returns a verdict for each subject from these answers about their nodes. It also updates the candidates and
// the report.
func (p *pass) judge(ctx context.Context, of types.NamespacedName, subjects []subject, nodes map[string]NodeAnswer,
	grace time.Duration, room int) batch {
	b := batch{decisions: map[string]Decision{}}
	entries := MaxRemovalsLimit
	for _, s := range subjects {
		node := nodes[s.node]
		candidate := p.candidates[of][s.id]
		if p.enforces() { // where nothing is removed, nothing needs to be looked at so often
			candidate = candidate.Interrupted(node.At)
		}
		candidate = candidate.Checked(s.print, node, grace)
		p.remember(of, s.id, candidate)
		e := Evidence{
			Name: s.node, Cut: s.cut, Kept: s.kept, Stays: s.stays, Node: node, Candidate: candidate,
			Trusted: p.target.Trusted,
			Full:    p.enforces() && (len(b.going) == room || s.size > entries), Now: p.Now(),
		}
		if p.plan { // as though all had waited for a grace
			e.Candidate, e.Now = Candidate{Since: node.At.Add(-grace), Checks: minChecks, Wait: grace}, node.At
		}
		d := Decide(e)
		if p.target.LivesWith != nil {
			d = d.ofPods(p.target.LivesWith.LabelSelector)
		}
		b.decisions[s.id] = d
		if node.Err != nil {
			p.failed(ctx, node.Err)
		}
		switch {
		case d.Verdict == Remove:
			b.going = append(b.going, s)
			entries -= s.size
			if b.proved.IsZero() || node.At.Before(b.proved) {
				b.proved = node.At
			}
		case s.size > MaxRemovalsLimit && d.Reason == BatchFull:
			p.report.AddMessage(Invalid, fmt.Sprintf(
				"%s has %d entries of %s, more than one write can remove; remove them by hand", s.where, s.size,
				s.node))
		case d.Reason == BatchFull:
			b.waiting++
		}
	}
	return b
}

// grace returns how long a node must be gone: an hour at least if more than maxStale of the subjects are stale at
// once, which the report says then.
func (p *pass) grace(subjects []subject, nodes map[string]NodeAnswer) time.Duration {
	all, stale := 0, 0
	for _, s := range subjects {
		node := nodes[s.node]
		if node.Existence == NotAsked || s.kept || s.stays.Verdict != "" {
			continue
		}
		all++
		if node.Existence == Gone && !node.Agent && (node.Known || p.target.Trusted) {
			stale++
		}
	}
	if p.target.MaxStale == 0 || stale <= fewStale || stale*100 <= p.target.MaxStale*all ||
		p.target.GracePeriod >= staleMany {
		return p.target.GracePeriod
	}
	what := "nodes with entries are gone"
	if p.target.Objects != nil {
		what = "objects are stale"
	}
	p.report.AddMessage(TooManyStale, fmt.Sprintf("%d of %d %s at once, more than maxStale: %d%% allows, "+
		"so they are removed only after %s; if their nodes are gone for good, unstale sweep removes them now",
		stale, all, what, p.target.MaxStale, staleMany))
	return staleMany
}

// remember keeps a candidate, unless there is nothing to remember of it.
func (p *pass) remember(of types.NamespacedName, id string, c Candidate) {
	if c == (Candidate{}) {
		delete(p.candidates[of], id)
		return
	}
	if p.candidates[of] == nil {
		p.candidates[of] = map[string]Candidate{}
	}
	p.candidates[of][id] = c
}

// begin drops the candidates that are no longer there, except those that were removed not long ago, and notes which
// nodes have entries.
func (p *pass) begin(of types.NamespacedName, subjects []subject) {
	there := make(map[string]bool, len(subjects))
	for _, s := range subjects {
		there[s.id] = true
		p.names[s.node] = true
	}
	maps.DeleteFunc(p.candidates[of], func(id string, c Candidate) bool { return !there[id] && !c.remembers(p.Now()) })
}

// maxDots is how many the name of a Node has at most that is asked for: each shorter form may be its name too.
const maxDots = 16

// canBeNode reports whether a Node can have the name.
func canBeNode(name string) bool {
	return len(validation.IsDNS1123Subdomain(name)) == 0 && strings.Count(name, ".") <= maxDots
}

// nodesOf returns the names of the subjects' nodes, each once, but for those that no Node can have.
func nodesOf(subjects []subject) []string {
	names := make([]string, 0, len(subjects))
	for _, s := range subjects {
		if canBeNode(s.node) {
			names = append(names, s.node)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
