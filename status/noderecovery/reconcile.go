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
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/verdict"
)

// run holds the state of one evaluation of all Nodes.
type run struct {
	*Recovery
	dryRun    bool // set by Plan: write nothing, and assume that all observation periods are complete
	startTime time.Time
	nodes     []NodeView
	volumes   map[string][]string // VolumeAttachment names by node; nil until listed
	report    status.TargetReport
}

// enforces reports whether the run may write.
func (r *run) enforces() bool { return !r.dryRun && r.Mode == status.Enforce }

// newRun returns a run with an empty report.
func (r *Recovery) newRun() *run {
	return &run{
		Recovery: r,
		report:   status.TargetReport{Target: Target, Kind: Kind, Result: v1alpha1.Result{State: status.OK}, Resources: []status.ResourceReport{}},
	}
}

// reconcileNodes lists and evaluates all Nodes, applies the decisions if the run may write, and returns the report.
func (r *run) reconcileNodes(ctx context.Context) status.TargetReport {
	listed := r.observeCluster(ctx)
	if !listed {
		return r.report
	}
	r.decideAll(ctx)

	r.report.CountFindings()
	actions := r.report.Count(Taint) + r.report.Count(Untaint) + r.report.Count(Prune)
	if !r.dryRun && r.Mode != status.Enforce && actions > 0 {
		r.report.AddMessage(status.OK, "nothing was done, because the mode is Report")
	}
	return r.report
}

// observeCluster lists the infrastructure objects and the Nodes, updates the observations, and schedules the next list.
// If the Nodes cannot be listed, it stops polling Leases, restarts the waiting period of every Node, and returns false.
func (r *run) observeCluster(ctx context.Context) bool {
	if r.Policy.enablesRecovery() {
		// A remote cluster can be slow, so query it first to keep the Node list recent.
		for _, problem := range r.infrastructure.refresh(ctx) {
			r.report.AddMessage(status.Unavailable, problem)
		}
	}

	r.startTime = r.Now()
	r.scheduleNextList()
	nodes, err := listNodes(ctx, r.client)
	if err != nil {
		if ctx.Err() == nil { // cancellation is not an outage
			r.resetObservations(err.Error())
			r.addError(err)
		}
		r.watched = nil
		return false
	}
	r.setNodes(nodes)

	r.observeMembers()
	// Thresholds are checked against the API server's clock, which is derived from the Date header of its responses.
	if r.serverNow().IsZero() {
		r.report.AddMessage(status.Unavailable,
			"nothing is tainted or deleted, because the API server's responses have no Date header")
	}
	r.observations.observeNodes(nodes, r.startTime)
	return true
}

// scheduleNextList records that a Node list starts at r.startTime, and schedules the next periodic one.
func (r *run) scheduleNextList() {
	// A departure triggers a list after departureDelay. This list already covers the departures that are at least that
	// old, so forget them.
	maps.DeleteFunc(r.departed, func(_ string, departedAt time.Time) bool {
		return r.startTime.Sub(departedAt) >= departureDelay
	})
	r.lastList = r.startTime

	// The result is Interval ±10%: Jitter starts at 90% of Interval, and adds up to 2/9 of that value.
	interval := wait.Jitter(r.Interval*9/10, 2.0/9)
	r.listDeadline = r.startTime.Add(interval)
}

// setNodes sorts the listed Nodes by name, stores and counts them, and matches them with the infrastructure objects.
func (r *run) setNodes(nodes []NodeView) {
	slices.SortFunc(nodes, func(a, b NodeView) int { return strings.Compare(a.Name, b.Name) })
	r.nodes = nodes
	r.summary = countNodes(nodes)
	r.infrastructure.matchNodes(nodes)
}

// addError records a failed request in the report, naming the missing RBAC rule if there is one.
func (r *run) addError(err error) {
	rules := append(Rules(&r.Options), NodeRules()...)
	explained := kube.Explain(err, rules...)
	r.report.AddMessage(status.StateOf(err), explained.Error())
}

// decideAll evaluates every Node, records the decisions in the report and, in Enforce mode, applies them. It also
// selects the Leases to poll, updates the persistent state and schedules the next list.
func (r *run) decideAll(ctx context.Context) {
	decisions := make([]Decision, len(r.nodes))
	var actions []action

	// Most Nodes can be decided without further requests. The rest are candidates for a taint or deletion.
	var candidates []int // indexes into r.nodes
	stable := true       // no Node is a candidate, or would be one if its agent were not running
	for i := range r.nodes {
		e := r.cachedEvidence(i)
		d, decided := e.checkNodeState()
		decisions[i] = d
		switch {
		case !decided:
			candidates = append(candidates, i)
			stable = false
		case d.Verdict == Refuse && d.Reason == verdict.AgentRunning:
			stable = false
		case d.Verdict == Untaint:
			actions = append(actions, action{index: i, decision: d, evidence: e})
		}
	}

	// To limit the load, only the first maxWatched candidates are watched, which means that their Leases are polled.
	r.sortCandidates(candidates)
	r.watchCandidates(candidates)
	needsCurrentState := len(candidates) > 0
	r.syncState(ctx, needsCurrentState, stable)

	// Decide the candidates with the full evidence.
	for position, i := range candidates {
		watched := position < maxWatched
		e := r.gatherEvidence(ctx, i, watched)
		d := Decide(e)
		decisions[i] = d
		switch {
		case d.Verdict == Taint || d.Verdict == Prune:
			actions = append(actions, action{index: i, decision: d, evidence: e})
		case watched && d.Verdict == Refuse && d.Reason != RateLimited:
			// Let other candidates be watched first. A rate-limited Node keeps its place, because it only has to wait.
			r.observations.recordRefusal(r.nodes[i].Name, r.Now())
		}
	}

	r.report.Resources = make([]status.ResourceReport, len(r.nodes))
	for i, d := range decisions {
		r.recordFinding(i, outcome{Decision: d})
		r.scheduleRecheck(i, d)
	}
	if r.enforces() {
		r.applyActions(ctx, actions)
	}
}

// sortCandidates sorts the candidates by priority. A candidate is the index in r.nodes of a Node that may need
// recovery. The least recently refused Node comes first, so that blocked Nodes cannot starve the other Nodes. The Node
// with the oldest Ready condition wins a tie.
func (r *run) sortCandidates(candidates []int) {
	slices.SortStableFunc(candidates, func(i, j int) int {
		a, b := &r.nodes[i], &r.nodes[j]
		aRefused := r.observations.lastRefused(a.Name)
		bRefused := r.observations.lastRefused(b.Name)
		return cmp.Or(aRefused.Compare(bRefused), a.ReadySince.Compare(b.ReadySince))
	})
}

// watchCandidates sets r.watched to the first maxWatched candidates. Each candidate is an index into r.nodes. Reconcile
// polls the Leases of the watched Nodes until the next list. A dry run watches no Nodes.
func (r *run) watchCandidates(candidates []int) {
	r.watched = nil
	if r.dryRun {
		return
	}
	for _, i := range candidates[:min(len(candidates), maxWatched)] {
		r.watched = append(r.watched, r.nodes[i].Name)
	}
}

// recordFinding stores the outcome for r.nodes[i] in the report, replacing any earlier one.
func (r *run) recordFinding(i int, result outcome) {
	node := &r.nodes[i]
	finding := verdict.Finding{
		Key:       node.Name,
		Entries:   1,
		Class:     classOf(result.Verdict),
		Verdict:   result.Verdict,
		Reason:    result.Reason,
		Message:   result.Message,
		NotBefore: result.NotBefore.UTC(),
		Done:      result.applied,
		Removed:   result.applied && result.Verdict == Prune,
	}
	if result.Reason != NodeReady {
		finding.Since = node.ReadySince.UTC()
	}

	// The report format is shared with sweeps, so a Node appears as a resource with a single entry.
	report := status.ResourceReport{
		Type:     metav1.TypeMeta{APIVersion: "v1", Kind: "Node"},
		Name:     node.Name,
		UID:      node.UID,
		Entries:  1,
		Findings: []verdict.Finding{finding},
	}
	if finding.Removed {
		report.Removed = 1
	}
	r.report.Resources[i] = report
}

// classOf returns what a Node with the given verdict counts as.
func classOf(v verdict.Verdict) v1alpha1.Class {
	switch v {
	case verdict.Wait, Taint, Prune:
		return v1alpha1.Stale
	case Refuse:
		return v1alpha1.Blocked
	}
	return v1alpha1.Live
}

// scheduleRecheck schedules a Node list for the time when r.nodes[i] stops waiting. The decision d may make the Node
// wait for a threshold, for the prune interval, or for an idle Lease. Other decisions schedule nothing.
func (r *run) scheduleRecheck(i int, d Decision) {
	if d.Reason == BelowThreshold && d.NotBefore.IsZero() { // the Node waits for its Lease to be idle
		observed := r.observations.byNode[r.nodes[i].Name]
		if observed == nil {
			return
		}
		// If the Lease has never been read, this time is in the past and the Node waits for the next periodic list.
		idleAt := observed.leaseSince.Add(leaseQuietPeriod)
		if r.Now().Before(idleAt) {
			r.scheduleListBy(idleAt)
		}
		return
	}

	if !d.NotBefore.IsZero() {
		// NotBefore uses the API server's clock. Convert it to the local clock, which schedules the lists.
		now := r.Now()
		remaining := d.NotBefore.Sub(r.serverNow())
		r.scheduleListBy(now.Add(remaining))
	}
}
