package noderecovery

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/internal/phrase"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

// run holds the state of one evaluation of all Nodes.
type run struct {
	*Recovery
	dryRun    bool // set by Plan: write nothing, and assume that all observation periods are complete
	startTime time.Time
	nodes     []NodeView
	volumes   *nodeVolumes // nil until listed
	report    status.TargetReport
}

func (r *run) enforces() bool { return !r.dryRun && r.Mode == status.Enforce }

// reconcileNodes lists and evaluates all Nodes, applies the decisions if the run may write, and returns the report.
func (r *run) reconcileNodes(ctx context.Context) status.TargetReport {
	r.report = status.TargetReport{Target: v1alpha1.RecoveryTarget, Kind: Kind, Result: v1alpha1.Result{State: status.OK}, Resources: []status.ResourceReport{}}
	if r.Policy.enablesRecovery() {
		// A remote cluster can be slow, so query it first to keep the Node list recent.
		for _, problem := range r.infrastructure.refresh(ctx) {
			r.report.AddMessage(status.Unavailable, problem)
		}
	}

	r.startTime = r.Now()
	r.lastList = r.startTime
	r.listDeadline = r.startTime.Add(wait.Jitter(r.Interval*9/10, 2.0/9)) // Interval ±10%

	nodes, err := listNodes(ctx, r.client)
	if err != nil {
		if ctx.Err() == nil { // cancellation is not an outage
			r.resetObservations(err.Error())
			r.addError(err)
		}
		r.scheduleListBy(r.Now().Add(settlePeriod))
		r.watched = nil
		return r.report
	}
	if r.ServerNow().IsZero() {
		r.report.AddMessage(status.Unavailable,
			"nothing is tainted or deleted, because the API server's responses have no Date header")
	}
	slices.SortFunc(nodes, func(a, b NodeView) int { return strings.Compare(a.Name, b.Name) })
	r.nodes = nodes
	r.summary = countNodes(nodes)
	r.infrastructure.matchNodes(nodes)
	r.observeMembers()
	r.observations.observeNodes(nodes, r.startTime)

	actions := r.decideAll(ctx)
	if r.enforces() {
		r.applyActions(ctx, actions)
	} else if !r.dryRun && len(actions) > 0 {
		r.report.AddMessage(status.OK, "no Node is changed while the mode is Report")
	}
	if r.Policy.enablesRecovery() && r.report.State == status.OK { // after the actions, whose evidence it must not age
		r.checkReadyNode(ctx)
	}
	if r.enforces() && r.report.State == status.OK {
		r.checkAccess(ctx)
	}
	if !r.dryRun {
		r.describeNodes()
	}
	r.report.CountFindings()
	return r.report
}

// describeNodes names the tainted and the refused Nodes in the message, which is all that reaches the SweepReport.
func (r *run) describeNodes() {
	const tainted = "tainted as out of service"
	groups := map[string][]string{}
	for i, resource := range r.report.Resources {
		f := resource.Findings[0]
		isNowTainted, staysTainted := f.Done && f.Verdict == Taint, !f.Done && r.nodes[i].hasOwnTaint()
		if isNowTainted || staysTainted {
			groups[tainted] = append(groups[tainted], f.Key)
		}
		if f.Verdict == Refuse {
			refused := fmt.Sprintf("refused as %s (%s)", f.Reason, f.Message)
			groups[refused] = append(groups[refused], f.Key)
		}
	}
	for _, group := range slices.Backward(slices.Sorted(maps.Keys(groups))) { // taints first
		r.report.AddMessage(status.OK, phrase.List(groups[group], maxListedNames)+": "+group)
	}
}

// addError records a failed request in the report, naming the missing RBAC rule if there is one.
func (r *run) addError(err error) {
	explained := kube.Explain(err, append(Rules(&r.Options), NodeRules()...)...)
	r.report.AddMessage(status.StateOf(err), explained.Error())
}

// decideAll records a decision for every Node in the report, and returns those that are actions. It also selects the
// Leases to poll, and updates the persistent state.
func (r *run) decideAll(ctx context.Context) (actions []action) {
	r.report.Resources = make([]status.ResourceReport, len(r.nodes))
	record := func(i int, d Decision, e *Evidence) {
		r.recordFinding(i, d, false)
		r.scheduleRecheck(r.nodes[i].Name, d)
		if d.Verdict == Taint || d.Verdict == Untaint || d.Verdict == Prune {
			actions = append(actions, action{index: i, decision: d, evidence: *e})
		} else if r.enforces() {
			r.announce(&e.Node, upcomingActions(*e, d))
		}
	}

	// Most Nodes can be decided without further requests. The rest are candidates for a taint or deletion.
	var candidates []int // indexes into r.nodes
	stable := true
	for i := range r.nodes {
		e := r.cachedEvidence(i)
		d, decided := e.checkNodeState()
		if decided {
			record(i, d, &e)
		} else {
			candidates = append(candidates, i)
		}
		// Nodes that have not opted in, or have no action left, do not affect stability, because they can be unhealthy for months.
		if !decided || d.Reason == verdict.AgentRunning {
			stable = false
		}
	}
	if r.Policy.enablesRecovery() {
		r.syncState(ctx, len(candidates) > 0, stable)
	}

	// Only maxWatched candidates are watched at a time, starting with those that have waited longest for a turn. The gaps hide
	// no renewal, because a Lease that was renewed between two turns has another version.
	mustTakeTurns := len(candidates) > maxWatched
	slices.SortStableFunc(candidates, func(i, j int) int {
		a, b := &r.nodes[i], &r.nodes[j]
		aTurn := r.observations.lastTurn(a.Name)
		bTurn := r.observations.lastTurn(b.Name)
		return cmp.Or(aTurn.Compare(bTurn), a.ReadySince.Compare(b.ReadySince))
	})
	r.watched = nil
	for position, i := range candidates {
		name := r.nodes[i].Name
		watched := position < maxWatched && !r.dryRun
		if watched {
			r.watched = append(r.watched, name)
		}
		e := r.gatherEvidence(ctx, i, watched)
		d := Decide(e)
		record(i, d, &e)
		isBlocked := d.Verdict == Refuse && d.Reason != RateLimited // a rate-limited Node only has to wait
		if watched && (mustTakeTurns || isBlocked) {
			r.endTurn(name)
		}
	}
	return actions
}

// recordFinding stores the decision for r.nodes[i] in the report, replacing any earlier one.
func (r *run) recordFinding(i int, d Decision, applied bool) {
	node := &r.nodes[i]
	finding := verdict.Finding{
		Key:       node.Name,
		Entries:   1,
		Class:     v1alpha1.Live,
		Verdict:   d.Verdict,
		Reason:    d.Reason,
		Message:   d.Message,
		NotBefore: d.NotBefore.UTC(),
		Done:      applied,
		Removed:   applied && d.Verdict == Prune,
	}
	switch d.Verdict {
	case Taint, Prune:
		finding.Class = v1alpha1.Stale
	case Refuse:
		finding.Class = v1alpha1.Blocked
	}
	if d.Reason != NodeReady {
		finding.Since = node.ReadySince.UTC()
	}

	// The report format is shared with sweeps, so a Node appears as a resource with a single entry.
	r.report.Resources[i] = status.ResourceReport{
		Type:     metav1.TypeMeta{APIVersion: "v1", Kind: "Node"},
		Name:     node.Name,
		UID:      node.UID,
		Entries:  1,
		Findings: []verdict.Finding{finding},
	}
	if finding.Removed {
		r.report.Resources[i].Removed = 1
	}
}

// endTurn moves a candidate behind the others, and schedules the list that starts the next turn. A blocked candidate needs that
// list even if it is the only one, because no watch reports that a pause has ended, or that a volume or a machine is gone.
// Refusals that depend only on the Node and its agent need none, and can last for months.
func (r *run) endTurn(name string) {
	r.observations.endTurn(name, r.Now())
	r.scheduleListBy(r.Now().Add(settlePeriod))
}

// scheduleRecheck schedules a Node list for the end of the wait, if d is a decision to wait.
func (r *run) scheduleRecheck(name string, d Decision) {
	observed := r.observations.byNode[name]
	switch {
	case !d.NotBefore.IsZero():
		r.scheduleListBy(r.Now().Add(d.NotBefore.Sub(r.ServerNow()))) // converted to the local clock
	case d.Reason == BelowThreshold && observed != nil:
		// The Lease is not idle yet. If it has never been read, this time is in the past, and the Node waits for the next
		// periodic list.
		if idleAt := observed.leaseSince.Add(settlePeriod); r.Now().Before(idleAt) {
			r.scheduleListBy(idleAt)
		}
	}
}
