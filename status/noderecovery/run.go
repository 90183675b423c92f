package noderecovery

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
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

// cachedEvidence returns the evidence that needs no requests.
func (p *run) cachedEvidence(i int) Evidence {
	n := &p.nodes[i]
	counts := p.nodeCounts.forNode(n)
	counts.HighWaterMark = int(p.state.HighWaterMark)
	e := Evidence{
		Policy: p.Policy, Node: *n, Own: n.Name == p.Self, ServerNow: p.serverNow(),
		Counts: counts, ReportError: p.stateError, Paused: p.paused, LastDeletionTime: p.state.LastDeletionTime.Time,
	}
	if p.Members != nil && n.Ready != corev1.ConditionTrue {
		e.Member = p.Members.Alive(n.Name)
		p.observeDepartures() // after Alive, so that a concurrent departure is not missed
	}
	e.Observed = p.observations.observedFor(n.Name, p.Now())
	e.UnhealthyObserved = p.observations.unhealthyFor(n.Name, p.Now())
	if p.plan {
		e.Observed, e.UnhealthyObserved = math.MaxInt64, math.MaxInt64
	}
	return e
}

// gatherEvidence adds the Lease, infrastructure and volumes of a watched Node to its cached evidence. A plan ignores
// watched, and reads them whenever they can affect the verdict.
func (p *run) gatherEvidence(ctx context.Context, i int, watched bool) Evidence {
	e := p.cachedEvidence(i)
	n := &p.nodes[i]
	if p.plan {
		e.Lease = LeaseIdle
		bestCase := e
		bestCase.Node.Finalizers, bestCase.InfrastructureGroup = []string{"any.example.com/x"}, "any.example.com"
		watched = false
		for _, bestCase.Infrastructure = range []InfrastructureState{InfrastructureGone, InfrastructureEndsWithNode} {
			v := Decide(bestCase).Verdict
			watched = watched || v == Taint || v == Prune
		}
	}
	if !watched {
		return e
	}
	switch err := p.pollLease(ctx, n.Name); {
	case err != nil:
		e.Lease, e.LeaseError = LeaseUnknown, err.Error()
		p.addError(err)
		if isTransient(err) {
			p.resetObservations(err.Error())
			e.Observed, e.UnhealthyObserved = 0, 0
		}
	case p.plan:
	default:
		e.Lease = p.observations.leaseState(n.Name, p.Now())
	}
	result := p.infrastructure.checkNode(ctx, n, p.nodes)
	e.Infrastructure, e.InfrastructureMessage, e.InfrastructureGroup = result.state, result.message, result.group
	e.ServerNow = p.serverNow()
	if d := Decide(e); d.Verdict == Prune || d.Reason == RateLimited {
		e.Volumes, e.VolumesError = p.attachedVolumes(ctx, n.Name)
	}
	return e
}

// volumeAttachment holds the fields of a VolumeAttachment that identify it and its Node.
type volumeAttachment struct {
	metav1.ObjectMeta `json:"metadata"`
	Spec              struct {
		NodeName string `json:"nodeName"`
	} `json:"spec"`
}

// attachedVolumes returns the names of the Node's VolumeAttachments, or the reason that they are unknown.
func (p *run) attachedVolumes(ctx context.Context, node string) (names []string, reason string) {
	if p.volumes == nil {
		volumes := map[string][]string{}
		opts := metav1.ListOptions{Limit: volumePageSize}
		err := kube.Each(ctx, p.client, kube.Ref{Resource: volumeAttachments}, opts, func(v *volumeAttachment) error {
			volumes[v.Spec.NodeName] = append(volumes[v.Spec.NodeName], v.Name)
			return nil
		})
		if err != nil {
			p.addError(err)
			return nil, err.Error()
		}
		p.volumes = volumes
	}
	return p.volumes[node], ""
}

// syncState reads the persistent state if needed and updates the high-water mark. stable means that no Node eligible
// for recovery is Unknown. Other Nodes can remain unhealthy for months and are ignored.
func (p *run) syncState(ctx context.Context, needed, stable bool) {
	r := p.Recovery
	if p.Policy.TaintAfter == 0 && p.Policy.PruneAfter == 0 {
		return
	}
	if needed || r.stateError != "" {
		state, err := r.readState(ctx)
		if err != nil {
			r.stateError = err.Error()
			if ctx.Err() == nil {
				p.report.AddMessage(status.Unavailable, err.Error())
			}
			return
		}
		r.state, r.stateError = state, ""
	}
	total := int64(p.nodeCounts.counts.Total)
	switch {
	case !stable:
		r.stableSince = time.Time{}
	case r.stableSince.IsZero():
		r.stableSince = p.startTime
	}
	stable = !r.stableSince.IsZero() && p.startTime.Sub(r.stableSince) >= stablePeriod
	if p.plan || total == r.state.HighWaterMark || total < r.state.HighWaterMark && !stable {
		return
	}
	next := r.state
	next.HighWaterMark = total
	if !p.enforces() { // track it in memory only
		r.state = next
		return
	}
	p.updateState(ctx, next)
}

// updateState persists next and reports whether it succeeded. After a failure, the next run reads the state again.
func (p *run) updateState(ctx context.Context, next v1alpha1.RecoveryStatus) bool {
	r := p.Recovery
	if err := r.writeState(ctx, r.state, next); err != nil {
		if errors.Is(err, errPaused) {
			return false
		}
		r.stateError = err.Error()
		if ctx.Err() == nil && !errors.Is(err, errStateChanged) {
			p.report.AddMessage(status.Unavailable, err.Error())
		}
		return false
	}
	r.state = next
	return true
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

// applyDecisions applies the decisions in order, until the Node list is older than maxListAge.
func (p *run) applyDecisions(ctx context.Context, order []int, decisions []Decision, evidence map[int]Evidence) {
	for _, i := range order {
		if ctx.Err() != nil {
			return
		}
		if p.Now().Sub(p.startTime) > maxListAge {
			p.report.AddMessage(status.Unavailable,
				"evaluating Nodes took too long; the remaining actions are deferred to the next list")
			return
		}
		d, done := p.applyDecision(ctx, i, decisions[i], evidence[i])
		p.recordFinding(i, d, done)
		name := p.nodes[i].Name
		// Relist soon, because another action may follow. Retry a conflict early only once, since it may be a rejection
		// by an admission policy.
		if done || d.Reason == verdict.Modified && p.observations.lastRefused(name).IsZero() {
			p.listBefore(p.Now())
		}
		if !done && d.Reason != RateLimited {
			p.observations.recordRefusal(name, p.Now())
		}
	}
}

// applyDecision revalidates a decision with live reads and performs the write. It returns the final decision and
// whether it was applied.
func (p *run) applyDecision(ctx context.Context, i int, d Decision, e Evidence) (Decision, bool) {
	listed := &p.nodes[i]
	skip := func(v verdict.Verdict, r verdict.Reason, format string, args ...any) (Decision, bool) {
		return newDecision(v, r, format, args...), false
	}
	if d.Reason == UnknownTimeoutExceeded && p.Members != nil && p.Members.Ping(ctx, listed.Name) {
		p.observations.observeAlive(listed.Name, p.Now())
		return skip(Refuse, verdict.AgentRunning, "its agent responds, so the machine is running")
	}
	fresh, err := getNode(ctx, p.client, listed.Name, p.Policy.UnhealthyConditions)
	if err != nil {
		if kube.IsNotFound(err) {
			return skip(verdict.Keep, verdict.DeletionInProgress, "the Node was deleted by another client")
		}
		p.addError(err)
		return skip(verdict.Keep, verdict.Unconfirmed, "not applied: %v", err)
	}
	// The UID and conditions must match the observation.
	if prev := p.observations.byNode[listed.Name]; prev == nil || !prev.matchesReady(&fresh) || !prev.matchesUnhealthy(&fresh) {
		return skip(verdict.Keep, verdict.Modified,
			"its condition changed before the write, or the observation was interrupted")
	}
	p.nodes[i] = fresh
	if d.Reason == UnknownTimeoutExceeded {
		if err := p.pollLease(ctx, listed.Name); err != nil {
			p.addError(err)
			return skip(verdict.Keep, verdict.Unconfirmed, "not applied: %v", err)
		}
		e.Lease = p.observations.leaseState(listed.Name, p.Now())
	}
	now := p.cachedEvidence(i) // reflects earlier actions of this run
	e.Node, e.Member, e.Observed, e.Counts = fresh, now.Member, now.Observed, now.Counts
	e.UnhealthyObserved, e.Paused = now.UnhealthyObserved, now.Paused
	e.LastDeletionTime, e.ReportError, e.ServerNow = now.LastDeletionTime, now.ReportError, now.ServerNow
	if latest := Decide(e); latest.Verdict != d.Verdict {
		return latest, false
	}
	log := p.log.With(zap.String("key", fresh.Name), zap.String("uid", fresh.UID),
		zap.String("resourceVersion", fresh.ResourceVersion), zap.String("reason", string(d.Reason)))
	if d.Verdict == Prune {
		// Record the deletion first, so that concurrent pruners delete at most one Node per interval.
		next := p.state
		next.LastDeletionTime = metav1.NewMicroTime(p.serverNow().Truncate(time.Microsecond))
		switch {
		case p.updateState(ctx, next):
		case p.paused != "":
			return skip(Refuse, Paused, "paused: %s", p.paused)
		default:
			return skip(Refuse, ReportUnavailable,
				"the deletion could not be recorded in the SweepReport, so it was skipped: %s", p.stateError)
		}
	}
	verifyLog, err := p.LogVerifier.Begin()
	if err != nil {
		return skip(verdict.Keep, verdict.Unconfirmed, "not applied: %v", err)
	}
	log.Info("applying node action", zap.String("verdict", string(d.Verdict)), zap.String("message", d.Message),
		zap.Any("labels", fresh.Labels), zap.Any("taints", fresh.Taints))
	if err := verifyLog(); err != nil {
		return skip(verdict.Keep, verdict.Unconfirmed, "not applied: %v", err)
	}
	switch d.Verdict {
	case Taint:
		err = taintNode(ctx, p.client, &fresh, p.serverNow())
	case Untaint:
		err = untaintNode(ctx, p.client, &fresh)
	default:
		err = deleteNode(ctx, p.client, &fresh)
	}
	if kube.IsAmbiguous(err) && p.wasApplied(ctx, d.Verdict, &fresh) {
		err = nil // only the response was lost
	}
	switch {
	case err == nil:
		log.Info("node action applied", zap.String("verdict", string(d.Verdict)))
		if d.Verdict == Prune {
			p.nodeCounts.removeNode(&fresh)
		}
		return d, true
	case kube.IsNotFound(err):
		return skip(verdict.Keep, verdict.DeletionInProgress, "the Node was deleted by another client")
	case apierrors.IsConflict(err) || apierrors.IsInvalid(err):
		log.Info("node action rejected by a precondition or admission policy", zap.Error(err))
		return skip(verdict.Keep, verdict.Modified,
			"not applied, because the Node was modified or an admission policy rejected the request; will retry: %v", err)
	}
	log.Warn("node action failed", zap.Error(err))
	p.addError(err)
	return skip(verdict.Keep, verdict.Unconfirmed, "not applied: %v", err)
}

// wasApplied reads the Node to determine whether an ambiguous write succeeded.
func (p *run) wasApplied(ctx context.Context, action verdict.Verdict, prev *NodeView) bool {
	current, err := getNode(ctx, p.client, prev.Name, nil)
	if action == Prune { // a finalizer may retain the Node
		return kube.IsNotFound(err) || err == nil && (current.Deleted || current.UID != prev.UID)
	}
	return err == nil && current.UID == prev.UID && (current.ownTaintIndex() >= 0) == (action == Taint)
}
