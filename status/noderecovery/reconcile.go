package noderecovery

import (
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/verdict"
)

// run holds the state of one evaluation of all Nodes.
type run struct {
	*Recovery
	plan       bool // dry run that assumes a complete observation period
	startTime  time.Time
	nodes      []NodeView
	nodeCounts nodeCounts
	volumes    map[string][]string // by node; nil until listed
	report     status.TargetReport
}

// enforces reports whether the run may write.
func (p *run) enforces() bool { return !p.plan && p.Mode == status.Enforce }

func (r *Recovery) reconcileNodes(ctx context.Context, plan bool) status.TargetReport {
	p := &run{Recovery: r, plan: plan, report: status.TargetReport{
		Target: Target, Kind: Kind, State: status.OK, Resources: []status.ResourceReport{},
	}}
	on := r.Policy.TaintAfter > 0 || r.Policy.PruneAfter > 0
	if on {
		// A remote cluster can be slow, so query it first to keep the Node list recent.
		for _, problem := range r.infrastructure.refresh(ctx) {
			p.report.AddMessage(status.Unavailable, problem)
		}
	}
	p.startTime = r.Now()
	maps.DeleteFunc(r.departed, func(_ string, at time.Time) bool { return p.startTime.Sub(at) >= departureDelay })
	r.lastList, r.listDeadline = p.startTime, p.startTime.Add(r.Interval+time.Duration((rand.Float64()*2-1)*float64(r.Interval)/10))
	nodes, err := listNodes(ctx, r.client, r.Policy.UnhealthyConditions)
	if err != nil {
		if ctx.Err() == nil {
			r.resetObservations(err.Error())
			p.addError(err)
		}
		r.watched = nil
		return p.report
	}
	slices.SortFunc(nodes, func(a, b NodeView) int { return strings.Compare(a.Name, b.Name) })
	p.nodes, p.nodeCounts = nodes, countNodes(nodes)
	r.infrastructure.matchNodes(nodes)
	r.total, r.ready = len(nodes), p.nodeCounts.readyNames
	p.nodeCounts.counts.ReadyMembers = r.countMembers(r.ready)
	if r.inMinority() {
		r.resetObservations("too few agents are reachable")
	}
	if !r.clock.known {
		p.report.AddMessage(status.Unavailable,
			"nothing is tainted or deleted, because the API server's responses have no Date header")
	}
	r.observations.observeNodes(nodes, p.startTime)
	p.decideAll(ctx)
	if !plan && r.Mode != status.Enforce && (p.report.Count(Taint)+p.report.Count(Untaint)+p.report.Count(Prune)) > 0 {
		p.report.AddMessage(status.OK, "nothing was done, because the mode is Report")
	}
	return p.report
}

func (p *run) addError(err error) {
	p.report.AddMessage(status.StateOf(err), kube.Explain(err, append(Rules(&p.Options), NodeRules()...)...).Error())
}

// decideAll evaluates every Node and, in Enforce mode, applies the decisions.
func (p *run) decideAll(ctx context.Context) {
	var undecided []int
	stable := true       // no Node that may be tainted or deleted is Unknown
	var actionable []int // indexes of Nodes with an action
	decisions := make([]Decision, len(p.nodes))
	evidence := map[int]Evidence{} // for actionable Nodes
	for i := range p.nodes {
		e := p.cachedEvidence(i)
		d, settled := Precheck(e)
		if decisions[i] = d; !settled {
			undecided = append(undecided, i)
		}
		stable = stable && settled && (d.Verdict != Refuse || d.Reason != verdict.AgentRunning)
		if d.Verdict == Untaint {
			actionable, evidence[i] = append(actionable, i), e
		}
	}
	// Sort the least recently refused Nodes first, so that blocked Nodes cannot starve the rest. Break ties by age.
	slices.SortStableFunc(undecided, func(a, b int) int {
		n, m := &p.nodes[a], &p.nodes[b]
		return cmp.Or(p.observations.lastRefused(n.Name).Compare(p.observations.lastRefused(m.Name)),
			n.ReadySince.Compare(m.ReadySince))
	})
	p.Recovery.watched = nil
	if !p.plan {
		for _, i := range undecided[:min(len(undecided), maxWatched)] {
			p.Recovery.watched = append(p.Recovery.watched, p.nodes[i].Name)
		}
	}
	p.syncState(ctx, len(undecided) > 0, stable)
	p.report.Resources = make([]status.ResourceReport, len(p.nodes))
	for k, i := range undecided {
		e := p.gatherEvidence(ctx, i, k < maxWatched)
		decisions[i] = Decide(e)
		switch d := decisions[i]; {
		case d.Verdict == Taint || d.Verdict == Prune:
			actionable, evidence[i] = append(actionable, i), e
		case d.Verdict == Refuse && d.Reason != RateLimited && k < maxWatched:
			p.observations.recordRefusal(p.nodes[i].Name, p.Now())
		}
	}
	for i := range p.nodes {
		p.recordFinding(i, decisions[i], false)
		p.scheduleRecheck(i, decisions[i])
	}
	if p.enforces() {
		p.applyDecisions(ctx, actionable, decisions, evidence)
	}
}

// recordFinding stores the decision for a Node in the report.
func (p *run) recordFinding(i int, d Decision, done bool) {
	n := &p.nodes[i]
	f := verdict.Finding{Key: n.Name, Verdict: d.Verdict, Reason: d.Reason, Message: d.Message,
		NotBefore: d.NotBefore.UTC(), Done: done, Removed: done && d.Verdict == Prune}
	if d.Reason != NodeReady {
		f.Since = n.ReadySince.UTC()
	}
	report := status.ResourceReport{Name: n.Name, Entries: 1, Findings: []verdict.Finding{f},
		Type: metav1.TypeMeta{APIVersion: "v1", Kind: "Node"}, UID: n.UID}
	if f.Removed {
		report.Removed = 1
	}
	p.report.Resources[i] = report
}

// scheduleRecheck moves the next list forward to the end of the Node's wait.
func (p *run) scheduleRecheck(i int, d Decision) {
	switch {
	case d.Reason == LeaseObservationPending:
		if prev := p.observations.byNode[p.nodes[i].Name]; prev != nil && p.Now().Before(prev.leaseSince.Add(leaseQuietPeriod)) {
			p.listBefore(prev.leaseSince.Add(leaseQuietPeriod))
		}
	case !d.NotBefore.IsZero():
		p.listBefore(p.Now().Add(d.NotBefore.Sub(p.serverNow())))
	}
}
