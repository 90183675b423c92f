package noderecovery

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/verdict"
)

// run holds the state of one evaluation of all Nodes.
type run struct {
	*Recovery
	dryRun    bool // set by Plan: write nothing, and assume that all observation periods are complete
	startTime time.Time
	nodes     []NodeView
	summary   clusterSummary
	volumes   map[string][]string // VolumeAttachment names by node; nil until listed
	report    status.TargetReport
}

// enforces reports whether the run may write.
func (r *run) enforces() bool { return !r.dryRun && r.Mode == status.Enforce }

// reconcileNodes lists and evaluates all Nodes, applies the decisions unless dryRun is set, and returns the report.
func (r *Recovery) reconcileNodes(ctx context.Context, dryRun bool) status.TargetReport {
	run := &run{Recovery: r, dryRun: dryRun, report: status.TargetReport{
		Target: Target, Kind: Kind, State: status.OK, Resources: []status.ResourceReport{},
	}}
	if !run.observeCluster(ctx) {
		return run.report
	}
	run.decideAll(ctx)
	actions := run.report.Count(Taint) + run.report.Count(Untaint) + run.report.Count(Prune)
	if !dryRun && r.Mode != status.Enforce && actions > 0 {
		run.report.AddMessage(status.OK, "nothing was done, because the mode is Report")
	}
	return run.report
}

// observeCluster lists the infrastructure objects and the Nodes, updates the observations, and schedules the next list.
// It returns false if the Nodes could not be listed.
func (r *run) observeCluster(ctx context.Context) bool {
	if r.Policy.TaintAfter > 0 || r.Policy.PruneAfter > 0 {
		// A remote cluster can be slow, so query it first to keep the Node list recent.
		for _, problem := range r.infrastructure.refresh(ctx) {
			r.report.AddMessage(status.Unavailable, problem)
		}
	}
	r.startTime = r.Now()
	maps.DeleteFunc(r.departed, func(_ string, at time.Time) bool { return r.startTime.Sub(at) >= departureDelay })
	r.lastList = r.startTime
	// Jitter adds up to 2/9 of its argument, so 90% of Interval becomes Interval ±10%.
	r.listDeadline = r.startTime.Add(wait.Jitter(r.Interval*9/10, 2.0/9))

	nodes, err := listNodes(ctx, r.client, r.Policy.UnhealthyConditions)
	if err != nil {
		if ctx.Err() == nil {
			r.resetObservations(err.Error())
			r.addError(err)
		}
		r.watched = nil
		return false
	}
	slices.SortFunc(nodes, func(a, b NodeView) int { return strings.Compare(a.Name, b.Name) })
	r.nodes = nodes
	r.summary = countNodes(nodes)
	r.infrastructure.matchNodes(nodes)
	r.total = len(nodes)
	r.ready = r.summary.readyNames
	r.summary.counts.ReadyMembers = r.countMembers(r.ready)
	if r.inMinority() {
		r.resetObservations("too few agents are reachable")
	}
	if !r.clock.known {
		r.report.AddMessage(status.Unavailable, "nothing is tainted or deleted, because the API server's responses have no Date header")
	}
	r.observations.observeNodes(nodes, r.startTime)
	return true
}

// addError records a failed request in the report, naming the missing RBAC rule if there is one.
func (r *run) addError(err error) {
	r.report.AddMessage(status.StateOf(err), kube.Explain(err, append(Rules(&r.Options), NodeRules()...)...).Error())
}

// decideAll evaluates every Node, records the decisions in the report and, in Enforce mode, applies them. It also
// selects the Leases to poll, updates the persistent state and schedules the next list.
func (r *run) decideAll(ctx context.Context) {
	var (
		decisions  = make([]Decision, len(r.nodes))
		candidates []int // indexes of the Nodes that need more evidence
		actions    []action
		stable     = true // no Node is eligible for recovery, or would be if its agent were not running
	)
	for i := range r.nodes {
		e := r.cachedEvidence(i)
		d, ok := Precheck(e)
		decisions[i] = d
		switch {
		case !ok:
			candidates = append(candidates, i)
			stable = false
		case d.Verdict == Refuse && d.Reason == verdict.AgentRunning:
			stable = false
		case d.Verdict == Untaint:
			actions = append(actions, action{index: i, decision: d, evidence: e})
		}
	}
	r.watchCandidates(candidates)
	r.syncState(ctx, len(candidates) > 0, stable)

	for position, i := range candidates {
		watched := position < maxWatched
		e := r.gatherEvidence(ctx, i, watched)
		d := Decide(e)
		decisions[i] = d
		switch {
		case d.Verdict == Taint || d.Verdict == Prune:
			actions = append(actions, action{index: i, decision: d, evidence: e})
		case d.Verdict == Refuse && d.Reason != RateLimited && watched:
			r.observations.recordRefusal(r.nodes[i].Name, r.Now())
		}
	}

	r.report.Resources = make([]status.ResourceReport, len(r.nodes))
	for i, d := range decisions {
		r.recordFinding(i, d, false)
		r.scheduleRecheck(i, d)
	}
	if r.enforces() {
		r.applyActions(ctx, actions)
	}
}

// watchCandidates selects the Nodes whose Leases are polled, up to a limit (maxWatched). candidates holds the indexes
// of the Nodes that may need recovery, and is sorted in place by priority. The least recently refused Nodes come first,
// so that blocked Nodes cannot starve the rest. Ties go to the Node whose Ready condition is oldest.
func (r *run) watchCandidates(candidates []int) {
	slices.SortStableFunc(candidates, func(i, j int) int {
		a, b := &r.nodes[i], &r.nodes[j]
		return cmp.Or(
			r.observations.lastRefused(a.Name).Compare(r.observations.lastRefused(b.Name)),
			a.ReadySince.Compare(b.ReadySince),
		)
	})
	r.watched = nil
	if !r.dryRun {
		for _, i := range candidates[:min(len(candidates), maxWatched)] {
			r.watched = append(r.watched, r.nodes[i].Name)
		}
	}
}

// recordFinding stores the decision for r.nodes[i] in the report. done is true if the decision has been applied.
func (r *run) recordFinding(i int, d Decision, done bool) {
	n := &r.nodes[i]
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
	r.report.Resources[i] = report
}

// scheduleRecheck schedules a Node list for the time at which the decision for r.nodes[i] can change.
func (r *run) scheduleRecheck(i int, d Decision) {
	switch {
	case d.Reason == LeaseObservationPending:
		if prev := r.observations.byNode[r.nodes[i].Name]; prev != nil && r.Now().Before(prev.leaseSince.Add(leaseQuietPeriod)) {
			r.listBefore(prev.leaseSince.Add(leaseQuietPeriod))
		}
	case !d.NotBefore.IsZero():
		r.listBefore(r.Now().Add(d.NotBefore.Sub(r.serverNow())))
	}
}
