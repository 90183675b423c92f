package status

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"
	"golang.org/x/time/rate"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kubeapi"
)

const (
	// BatchPause lies between two batches of removals from a resource, so that an operator who sees the first can stop
	// the second.
	BatchPause = 10 * time.Second
	// maxTries is how often a write is tried in one pass. Before each the resource is read and everything decided
	// again.
	maxTries = 3
	// maxReadFailures is how many resources of a target may be read in vain before the others are not tried in this
	// pass.
	maxReadFailures = 5
)

// errTooMany is why nothing of a resource, or no object of a target, is looked at.
var errTooMany = errors.New("too many for an agent to look at, so all of them stay; 'unstale sweep' has no such limit")

// NodeEvidence is what a Sweeper asks about nodes; *Nodes is one.
type NodeEvidence interface {
	// Check asks for each name whether its node exists.
	Check(ctx context.Context, names []string) map[string]NodeAnswer
}

// A Sweeper keeps one target clean. It remembers its candidates between passes, and trusts only what it saw itself.
// It is not safe for concurrent use.
type Sweeper struct {
	target Target
	client *kubeapi.Client
	nodes  NodeEvidence
	log    *zap.Logger

	// Now and Wait stand for the clock; Progress hears of each batch that was written (removed so far, left in this
	// resource's pass). They may be replaced before the first pass.
	Now      func() time.Time
	Wait     func(context.Context, time.Duration) error
	Progress func(resource types.NamespacedName, removed, left int)
	// Recorded reports whether the log of a removal, which has what puts the entry back, is written; an error keeps the
	// entry.
	Recorded Recorder
	// Save keeps what is about to be removed, objects as a whole; an error keeps it where it is. Nil: the log is
	// enough.
	Save func(document.Removed) error
	// WholeInterval is how long a whole list of objects serves, where those of certain nodes can be listed alone; 0:
	// each pass lists all.
	WholeInterval time.Duration
	// MaxEntries is how many entries or objects of the target are looked at, so that nobody who may write them ends an
	// agent by what it keeps of each, about 1 KB. 0: any number.
	MaxEntries int

	// the target's resource has a status subresource, as discovery says
	hasStatus bool
	// by resource and node; or, of objects, by nothing and the object
	candidates map[types.NamespacedName]map[string]Candidate
	names      map[string]bool // nodes that the last pass saw entries of
	deletes    *rate.Limiter
	refused    map[string]failedDeletion // by UID, objects that could not be deleted when it was tried last
	owners     *owners                   // of a target's objects
	memory     memory                    // of a target's objects
}

// NewSweeper makes a Sweeper without candidates.
func NewSweeper(target Target, client *kubeapi.Client, nodes NodeEvidence, log *zap.Logger) *Sweeper {
	s := &Sweeper{
		target: target, client: client, nodes: nodes, log: log.With(zap.String("target", target.Name)),
		Now: time.Now, Wait: kubeapi.Sleep, Progress: func(types.NamespacedName, int, int) {},
		owners: newOwners(client), candidates: map[types.NamespacedName]map[string]Candidate{},
		deletes: rate.NewLimiter(DeletesPerSecond, 1),
	}
	if o := target.Objects; o != nil && o.DeletesPerSecond > 0 {
		s.deletes.SetLimit(rate.Limit(o.DeletesPerSecond))
	}
	if target.LivesWith != nil {
		s.nodes = newPodEvidence(client, *target.LivesWith, nodes, func() time.Time { return s.Now() })
	}
	return s
}

// Target is what the sweeper keeps clean.
func (s *Sweeper) Target() Target { return s.target }

// Plan looks once, and tells what would go if nothing changed for a grace. It writes nothing.
func (s *Sweeper) Plan(ctx context.Context) TargetReport { return s.pass(ctx, true, nil) }

// Sweep looks once more at all entries, and removes those whose nodes have been gone at each look of a grace, batch
// after batch; the report says when to look again. With mode Report it only says what it would remove. Objects of the
// nodes that are gone are looked for also where none of theirs is known. What failed is in the report's state; a
// context that ends stops it between two requests.
func (s *Sweeper) Sweep(ctx context.Context, gone ...string) TargetReport {
	return s.pass(ctx, false, gone)
}

// Has reports whether the last pass saw an entry of that node.
func (s *Sweeper) Has(node string) bool { return node != "" && s.names[node] }

// A pass is one look at all of a target's resources.
type pass struct {
	*Sweeper
	plan   bool // it only says what would go after a grace
	report TargetReport
	names  map[string]bool // nodes with entries
}

// enforces reports whether the pass may write.
func (p *pass) enforces() bool { return !p.plan && p.target.Mode == Enforce }

func (s *Sweeper) pass(ctx context.Context, plan bool, gone []string) TargetReport {
	p := &pass{Sweeper: s, plan: plan, names: map[string]bool{}, report: TargetReport{
		Target: s.target.Name, Kind: s.target.Kind(), Mode: s.target.Mode, State: OK, Resources: []ResourceReport{},
	}}
	if s.target.Objects != nil {
		p.objects(ctx, gone)
	} else {
		p.entries(ctx)
	}
	if !p.report.unread() {
		s.names = p.names
	}
	if soonest := p.Now().Add(answerFresh); !p.report.next.IsZero() && p.report.next.Before(soonest) {
		p.report.next = soonest // before, it would get the same answers
	}
	if !plan && s.target.Mode == Report && p.report.Count(Remove) > 0 {
		p.report.AddMessage(OK, "nothing was removed, because the mode is Report")
	}
	return p.report
}

// entries reads each of the target's resources and decides about its entries. Where the pass may write, it also removes
// a batch from each resource.
func (p *pass) entries(ctx context.Context) {
	if !p.hasStatus && p.target.Subresource() == "status" {
		missing, err := lacksStatus(ctx, p.client, p.target.Resource)
		if missing {
			p.report.AddMessage(Invalid, withoutStatus(p.target.Resource))
			return
		}
		p.hasStatus = err == nil // otherwise reading the resources shows what is wrong
	}
	names, err := p.target.resources(ctx, p.client)
	if err != nil {
		p.failed(ctx, err)
		return
	}
	p.forgetOthers(names)
	places := make([]placeSeen, len(p.target.Paths))
	failures, entries := 0, 0
	for i, name := range names { // one after the other: each may have 1.5 MiB
		r, err := p.read(ctx, name)
		switch {
		case err == nil && p.MaxEntries > 0 && entries+len(r.Entries) > p.MaxEntries:
			delete(p.candidates, name)
			p.failed(ctx, fmt.Errorf("%s has %d entries, and the target more than %d: %w", name, len(r.Entries), p.MaxEntries,
				errTooMany))
			continue
		case err == nil:
			entries += len(r.Entries)
			for place := range places {
				places[place].saw(r, place)
			}
			p.report.Resources = append(p.report.Resources, p.resource(ctx, r))
			continue
		case kubeapi.NotFound(err):
			p.report.AddMessage(OK, fmt.Sprintf("%s does not exist", name))
			continue
		}
		p.failed(ctx, err)
		var failure *kubeapi.Error
		if errors.As(err, &failure) && failure.Retryable() {
			failures++
		}
		if ctx.Err() != nil || p.report.State == NotInstalled {
			return // the others would say the same
		}
		if left := len(names) - i - 1; failures == maxReadFailures && left > 0 {
			p.report.AddMessage(Unavailable, fmt.Sprintf("%d more resources were not tried", left))
			break
		}
	}
	p.checkPaths(places)
}

// failed records what went wrong with a request.
func (p *pass) failed(ctx context.Context, err error) {
	var unanswered *unansweredError
	if errors.As(err, &unanswered) {
		p.report.AddMessage(Unavailable, err.Error())
		return
	}
	state, message := StateOf(ctx, p.client, &p.target, err)
	p.report.AddMessage(state, message)
}

// A placeSeen is what the resources have at one of the target's paths.
type placeSeen struct {
	read, there    bool // a resource was read; one has the path
	entries, named bool // some entry is there; some entry names a node
}

func (s *placeSeen) saw(r *document.Resource, place int) {
	s.read, s.there = true, s.there || r.Found[place]
	for _, e := range r.Entries {
		if e.PathIndex == place {
			s.entries, s.named = true, s.named || e.Node != ""
		}
	}
}

// checkPaths says which of the target's paths no resource has, and where no entry names a node: a misspelt
// configuration looks just like that.
func (p *pass) checkPaths(places []placeSeen) {
	for i, seen := range places {
		switch path := p.target.Paths[i].Path; {
		case seen.read && !seen.there:
			p.report.AddMessage(OK, fmt.Sprintf("no resource has %s; is the path right?", path))
		case seen.entries && !seen.named:
			p.report.AddMessage(OK, fmt.Sprintf("no entry of %s names a node; are nodeField and pattern right?", path))
		}
	}
}

func (s *Sweeper) forgetOthers(wanted []types.NamespacedName) {
	for name := range s.candidates {
		if !slices.Contains(wanted, name) {
			delete(s.candidates, name)
		}
	}
}

func (s *Sweeper) read(ctx context.Context, name types.NamespacedName) (*document.Resource, error) {
	body, err := s.client.Do(ctx, kubeapi.Request{
		Verb: "get", Resource: s.target.Resource, Namespace: name.Namespace, Name: name.Name,
	})
	if err != nil {
		return nil, err
	}
	return s.parse(name, body)
}

func (s *Sweeper) parse(name types.NamespacedName, body []byte) (*document.Resource, error) {
	r, err := document.ParseResource(body, s.target.Paths)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	if r.NamespacedName != name {
		return nil, fmt.Errorf("%s: the answer is %s", name, r.NamespacedName)
	}
	return r, nil
}

// resource decides on one resource's entries and, where the pass may write, removes a batch of them. The next one comes
// with the next pass, a BatchPause later.
func (p *pass) resource(ctx context.Context, r *document.Resource) (report ResourceReport) {
	report = ResourceReport{Namespace: r.Namespace, Name: r.Name, Entries: len(r.Entries), Type: r.Type, UID: r.UID}
	defer func() {
		slices.SortStableFunc(report.Findings, func(a, b Finding) int {
			return cmp.Or(strings.Compare(a.Key, b.Key), strings.Compare(a.Path, b.Path))
		})
	}()
	var removed []Finding // by earlier writes
	subjects := p.subjects(r)
	p.begin(r.NamespacedName, subjects)
	for tries := 0; ; subjects = p.subjects(r) {
		batch := p.decide(ctx, r.NamespacedName, subjects, p.target.MaxRemovals)
		findings := p.findings(r, batch.decisions)
		report.Findings = append(append([]Finding{}, removed...), findings...) // never nil
		if !p.enforces() || len(batch.going) == 0 {
			return report
		}
		result, err := p.remove(ctx, r, r.EntriesOf(nodesOf(batch.going)), batch)
		for _, s := range batch.going {
			if slices.ContainsFunc(result.removed, func(e document.Entry) bool { return e.Node == s.node }) {
				p.remember(r.NamespacedName, s.id, p.candidates[r.NamespacedName][s.id].Removed(p.Now()))
			}
		}
		if len(result.removed) > 0 {
			report.Removed += len(result.removed)
			removed = append(removed, p.markRemoved(findings, result.removed)...)
			report.Findings = append(append([]Finding{}, removed...), without(findings, removed)...)
			p.Progress(r.NamespacedName, report.Removed, batch.waiting)
		}
		if err != nil {
			p.failed(ctx, err)
			return report
		}
		if !result.again {
			if batch.waiting > 0 {
				p.report.checkAgain(p.Now().Add(BatchPause))
			}
			return report
		}
		r = result.next
		if tries++; tries == maxTries {
			p.report.AddMessage(Unavailable, fmt.Sprintf(
				"%s: %d writes in a row failed, the last one because %s; the next sweep tries again", r.NamespacedName,
				tries, result.why))
			return report
		}
	}
}

// subjects returns the nodes with entries in the resource.
func (p *pass) subjects(r *document.Resource) []subject {
	sizes, cut := map[string]int{}, map[string]bool{}
	for _, e := range r.Entries {
		sizes[e.Node]++
		cut[e.Node] = cut[e.Node] || e.Truncated
	}
	prints := r.Fingerprints()
	subjects := []subject{}
	for _, node := range slices.Sorted(maps.Keys(sizes)) { // entries that name none are one
		subjects = append(subjects, subject{
			id: node, node: node, print: prints[node], size: sizes[node], kept: r.Kept(), cut: cut[node],
			where: r.NamespacedName.String(),
		})
	}
	return subjects
}

// markRemoved are the findings of the entries that were removed.
func (p *pass) markRemoved(findings []Finding, entries []document.Entry) []Finding {
	gone := map[[2]string]bool{}
	for _, e := range entries {
		gone[[2]string{e.Node, p.target.Paths[e.PathIndex].Path.String()}] = true
	}
	var removed []Finding
	for _, f := range findings {
		if gone[[2]string{f.Key, f.Path}] {
			f.Removed = true
			removed = append(removed, f)
		}
	}
	return removed
}

// without are the findings that are about none of what was removed.
func without(findings, removed []Finding) []Finding {
	gone := map[[2]string]bool{}
	for _, f := range removed {
		gone[[2]string{f.Key, f.Path}] = true
	}
	return slices.DeleteFunc(slices.Clone(findings), func(f Finding) bool { return gone[[2]string{f.Key, f.Path}] })
}

// findings lists the decisions, one finding for each node and place, in the order of the entries.
func (p *pass) findings(r *document.Resource, decisions map[string]Decision) []Finding {
	type spot struct {
		node  string
		place int
	}
	found := map[spot]bool{}
	findings := []Finding{}
	for _, e := range r.Entries {
		at := spot{e.Node, e.PathIndex}
		if found[at] {
			continue
		}
		found[at] = true
		d := decisions[e.Node]
		findings = append(findings, Finding{
			Key: e.Node, Path: p.target.Paths[e.PathIndex].Path.String(), Verdict: d.Verdict, Reason: d.Reason,
			Message: d.Message,
			Since:   utc(p.candidates[r.NamespacedName][e.Node].Since),
		})
	}
	return findings
}

// utc returns a time for people; zero stays zero.
func utc(t time.Time) time.Time {
	if t.IsZero() {
		return t
	}
	return t.UTC()
}
