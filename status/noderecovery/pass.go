package noderecovery

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"math"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kubeapi"
)

// A pass is one look at all Nodes.
type pass struct {
	*Recovery
	plan    bool // it writes nothing, and knows nothing of members
	begun   time.Time
	nodes   []NodeView
	census  census
	volumes map[string][]string // by node; nil: not asked for yet
	report  status.TargetReport
}

// enforces reports whether the pass may write.
func (p *pass) enforces() bool { return !p.plan && p.Mode != status.Report }

func (r *Recovery) pass(ctx context.Context, plan bool) status.TargetReport {
	p := &pass{Recovery: r, plan: plan, report: status.TargetReport{
		Target: Target, Kind: Kind, State: status.OK, Resources: []status.ResourceReport{},
	}}
	on := r.Policy.TaintAfter > 0 || r.Policy.PruneAfter > 0
	if on {
		// before the Nodes, because another cluster that does not answer takes its time, and the Nodes must not be old
		// when something is done
		for _, problem := range r.infrastructure.learn(ctx) {
			p.report.AddMessage(status.Unavailable, problem)
		}
	}
	p.begun = r.Now()
	maps.DeleteFunc(r.left, func(_ string, at time.Time) bool { return p.begun.Sub(at) >= unknownAfter })
	r.listed, r.due = p.begun, p.begun.Add(r.Interval+time.Duration((rand.Float64()*2-1)*float64(r.Interval)/10))
	nodes, err := kubeapi.List(ctx, r.client, kubeapi.Listing{Resource: kubeapi.Nodes, Full: true,
		Page: nodesWholePage}, nodeReader(r.Policy.UnhealthyConditions))
	if err != nil {
		if ctx.Err() == nil {
			r.outage(err.Error())
			p.failed(ctx, err)
		}
		r.watched = nil
		return p.report
	}
	slices.SortFunc(nodes, func(a, b NodeView) int { return strings.Compare(a.Name, b.Name) })
	p.nodes, p.census = nodes, takeCensus(nodes)
	r.infrastructure.match(nodes)
	r.total, r.ready = len(nodes), p.census.readyOnes
	p.census.counts.ReadyMembers = r.membersAmong(r.ready)
	if r.gossipUnsure() {
		r.outage("it sees few other agents")
	}
	if !r.clock.known {
		p.report.AddMessage(status.Unavailable,
			"nothing is tainted or deleted: the API server's answers tell no time (no Date in their headers)")
	}
	r.sightings.saw(nodes, p.begun)
	p.decideAll(ctx)
	if !plan && r.Mode == status.Report && (p.report.Count(Taint)+p.report.Count(Untaint)+p.report.Count(Prune)) > 0 {
		p.report.AddMessage(status.OK, "nothing was done, because the mode is Report")
	}
	return p.report
}

func (p *pass) failed(ctx context.Context, err error) {
	state, message := status.StateOf(ctx, p.client, &status.Target{Name: Target, Resource: kubeapi.Nodes}, err)
	var failure *kubeapi.Error
	if errors.As(err, &failure) && failure.ByRBAC() {
		message = failure.Explain(append(Rules(&p.Options), status.NodeRules()...)...)
	}
	p.report.AddMessage(state, message)
}

// decideAll decides on each Node, and does what is decided.
func (p *pass) decideAll(ctx context.Context) {
	var open []int
	calm := true    // no Node that may be tainted or deleted is Unknown
	var order []int // of those that something is to be done about
	decisions := make([]Decision, len(p.nodes))
	evidence := map[int]Evidence{} // likewise
	for i := range p.nodes {
		e := p.evidence(i)
		d, settled := DecideUnasked(e)
		if decisions[i] = d; !settled {
			open = append(open, i)
		}
		calm = calm && settled && (d.Verdict != Refuse || d.Reason != status.MemberAlive)
		if d.Verdict == Untaint {
			order, evidence[i] = append(order, i), e
		}
	}
	// Those that nothing spoke against yet come first, then those for which that was the longest ago: what can never go
	// keeps no other waiting. Of those that are alike, the one that has been Unknown for the longest.
	slices.SortStableFunc(open, func(a, b int) int {
		n, m := &p.nodes[a], &p.nodes[b]
		return cmp.Or(p.sightings.lastRefused(n.Name).Compare(p.sightings.lastRefused(m.Name)),
			n.ReadySince.Compare(m.ReadySince))
	})
	p.Recovery.watched = nil
	if !p.plan {
		for _, i := range open[:min(len(open), maxWatched)] {
			p.Recovery.watched = append(p.Recovery.watched, p.nodes[i].Name)
		}
	}
	p.readMarksFor(ctx, len(open) > 0, calm)
	p.report.Resources = make([]status.ResourceReport, len(p.nodes))
	for k, i := range open {
		e := p.ask(ctx, i, k < maxWatched)
		decisions[i] = Decide(e)
		switch d := decisions[i]; {
		case d.Verdict == Taint || d.Verdict == Prune:
			order, evidence[i] = append(order, i), e
		case d.Verdict == Refuse && d.Reason != DeletedRecently && k < maxWatched:
			p.sightings.refuse(p.nodes[i].Name, p.Now())
		}
	}
	for i := range p.nodes {
		p.finding(i, decisions[i], false)
		p.wakeFor(i, decisions[i])
	}
	if p.enforces() {
		p.actAll(ctx, order, decisions, evidence)
	}
}

// evidence is what is known of a Node without asking.
func (p *pass) evidence(i int) Evidence {
	n := &p.nodes[i]
	counts := p.census.of(n)
	counts.HighWaterMark = int(p.marks.HighWaterMark)
	e := Evidence{
		Policy: p.Policy, Node: *n, Own: n.Name == p.Self, ServerNow: p.serverNow(),
		Counts: counts, ReportWhy: p.marksWhy, Paused: p.paused, LastDeletion: p.marks.LastDeletion,
	}
	if p.Members != nil && n.Ready != corev1.ConditionTrue {
		e.Member = p.Members.Alive(n.Name)
		p.takeIn() // afterwards: one that died a moment ago must be in either
	}
	e.Observed = p.sightings.observed(n.Name, p.Now())
	e.UnhealthyObserved = p.sightings.observedUnhealthy(n.Name, p.Now())
	if p.plan { // as though it had been watched
		e.Observed, e.UnhealthyObserved = math.MaxInt64, math.MaxInt64
	}
	return e
}

// ask completes the evidence on a Node; watched tells that it is among those whose Lease and infrastructure are looked
// at. A plan looks at all for which that can make a difference.
func (p *pass) ask(ctx context.Context, i int, watched bool) Evidence {
	e := p.evidence(i)
	n := &p.nodes[i]
	if p.plan {
		e.Lease = LeaseStill
		atBest := e
		atBest.Node.Finalizers, atBest.InfrastructureGroup = []string{"any.example.com/x"}, "any.example.com"
		watched = false
		for _, atBest.Infrastructure = range []InfrastructureState{InfrastructureGone, InfrastructureEndsWithNode} {
			v := Decide(atBest).Verdict
			watched = watched || v == Taint || v == Prune
		}
	}
	if !watched {
		return e
	}
	var failure *kubeapi.Error
	switch err := p.lookAtLease(ctx, n.Name); {
	case err != nil:
		e.Lease, e.LeaseWhy = LeaseUnknown, err.Error()
		p.failed(ctx, err)
		if errors.As(err, &failure) && failure.Retryable() {
			p.outage(err.Error())
			e.Observed, e.UnhealthyObserved = 0, 0
		}
	case p.plan:
	default:
		e.Lease = p.sightings.leaseState(n.Name, p.Now())
	}
	answer := p.infrastructure.ask(ctx, n, p.nodes)
	e.Infrastructure, e.InfrastructureWhy, e.InfrastructureGroup = answer.state, answer.why, answer.group
	e.ServerNow = p.serverNow()
	if d := Decide(e); d.Verdict == Prune || d.Reason == DeletedRecently {
		e.Volumes, e.VolumesWhy = p.volumesOf(ctx, n.Name)
	}
	return e
}

// volumesOf are the VolumeAttachments that name a Node; or why they are not known.
func (p *pass) volumesOf(ctx context.Context, node string) (names []string, why string) {
	if p.volumes == nil {
		type attachment struct{ name, node string }
		all, err := kubeapi.List(ctx, p.client, kubeapi.Listing{Resource: volumeAttachments, Full: true,
			Page: volumesPage}, func(d *json.Decoder) (attachment, error) {
			var v struct {
				Metadata kubeapi.Object `json:"metadata"`
				Spec     struct {
					NodeName string `json:"nodeName"`
				} `json:"spec"`
			}
			err := d.Decode(&v)
			return attachment{v.Metadata.Name, v.Spec.NodeName}, err
		})
		if err != nil {
			p.failed(ctx, err)
			return nil, err.Error()
		}
		p.volumes = map[string][]string{}
		for _, a := range all {
			p.volumes[a.node] = append(p.volumes[a.node], a.name)
		}
	}
	return p.volumes[node], ""
}

// readMarksFor reads the marks, where something depends on them, and brings the high-water mark up to date. calm tells
// that no Node that may go is Unknown: one that may not, or whose kubelet answers, can stay as it is for months.
func (p *pass) readMarksFor(ctx context.Context, needed, calm bool) {
	r := p.Recovery
	if p.Policy.TaintAfter == 0 && p.Policy.PruneAfter == 0 {
		return
	}
	if needed || r.marksWhy != "" {
		marks, err := r.readMarks(ctx)
		if err != nil {
			r.marksWhy = err.Error()
			if ctx.Err() == nil {
				p.report.AddMessage(status.Unavailable, err.Error())
			}
			return
		}
		r.marks, r.marksWhy = marks, ""
	}
	total := int64(p.census.counts.Total)
	switch {
	case !calm:
		r.calmSince = time.Time{}
	case r.calmSince.IsZero():
		r.calmSince = p.begun
	}
	calm = !r.calmSince.IsZero() && p.begun.Sub(r.calmSince) >= calmTime
	if p.plan || total == r.marks.HighWaterMark || total < r.marks.HighWaterMark && !calm {
		return
	}
	next := r.marks
	next.HighWaterMark = total
	if !p.enforces() { // nothing is written; it counts for this process
		r.marks = next
		return
	}
	p.writeMarks(ctx, next)
}

// writeMarks writes marks; false: they were not, and are read anew with the next pass.
func (p *pass) writeMarks(ctx context.Context, next status.RecoveryMarks) bool {
	r := p.Recovery
	if err := r.writeMarks(ctx, r.marks, next); err != nil {
		if errors.Is(err, errPaused) {
			return false
		}
		r.marksWhy = err.Error()
		if ctx.Err() == nil && !errors.Is(err, errMarksChanged) {
			p.report.AddMessage(status.Unavailable, err.Error())
		}
		return false
	}
	r.marks = next
	return true
}

// finding writes down what was decided on a Node.
func (p *pass) finding(i int, d Decision, done bool) {
	n := &p.nodes[i]
	f := status.Finding{Key: n.Name, Verdict: d.Verdict, Reason: d.Reason, Message: d.Message,
		NotBefore: d.NotBefore.UTC(), Done: done, Removed: done && d.Verdict == Prune}
	if d.Reason != NodeReady {
		f.Since = n.ReadySince.UTC()
	}
	report := status.ResourceReport{Name: n.Name, Entries: 1, Findings: []status.Finding{f},
		Type: metav1.TypeMeta{APIVersion: "v1", Kind: "Node"}, UID: n.UID}
	if f.Removed {
		report.Removed = 1
	}
	p.report.Resources[i] = report
}

// wakeFor makes the next list early enough for what a Node waits for.
func (p *pass) wakeFor(i int, d Decision) {
	switch {
	case d.Reason == LeaseWatched:
		if was := p.sightings.of[p.nodes[i].Name]; was != nil && p.Now().Before(was.leaseSince.Add(leaseWatch)) {
			p.listBefore(was.leaseSince.Add(leaseWatch))
		}
	case !d.NotBefore.IsZero():
		p.listBefore(p.Now().Add(d.NotBefore.Sub(p.serverNow())))
	}
}

// actAll does what was decided, as long as the list that it was decided by is young.
func (p *pass) actAll(ctx context.Context, order []int, decisions []Decision, evidence map[int]Evidence) {
	for _, i := range order {
		if ctx.Err() != nil {
			return
		}
		if p.Now().Sub(p.begun) > maxCountAge {
			p.report.AddMessage(status.Unavailable,
				"looking at all Nodes took too long to do all that was decided; the next look goes on")
			return
		}
		d, done := p.act(ctx, i, decisions[i], evidence[i])
		p.finding(i, d, done)
		name := p.nodes[i].Name
		// The deletion follows the taint, and one deletion another. What was written meanwhile is looked at again soon,
		// but not for ever: it may be a policy that refuses.
		if done || d.Reason == status.Changed && p.sightings.lastRefused(name).IsZero() {
			p.listBefore(p.Now())
		}
		if !done && d.Reason != DeletedRecently {
			p.sightings.refuse(name, p.Now())
		}
	}
}

// act does what was decided on a Node by the evidence, if it still holds. What it returns is what became of it.
func (p *pass) act(ctx context.Context, i int, d Decision, e Evidence) (Decision, bool) {
	listed := &p.nodes[i]
	became := func(v status.Verdict, r status.Reason, format string, args ...any) (Decision, bool) {
		return decided(v, r, format, args...), false
	}
	if d.Reason == UnknownTooLong && p.Members != nil && p.Members.Ping(ctx, listed.Name) {
		p.sightings.lives(listed.Name, p.Now())
		return became(Refuse, status.MemberAlive, "its agent answers, so the machine runs")
	}
	fresh, err := getNode(ctx, p.client, listed.Name, p.Policy.UnhealthyConditions)
	if err != nil {
		if kubeapi.NotFound(err) {
			return became(status.Keep, status.BeingDeleted, "somebody else has deleted the Node")
		}
		p.failed(ctx, err)
		return became(status.Keep, status.Unconfirmed, "not done: %v", err)
	}
	// Anything but its resourceVersion that decides must be as it was.
	if was := p.sightings.of[listed.Name]; was == nil || !was.shows(&fresh) || !was.showsCondition(&fresh) {
		return became(status.Keep, status.Changed,
			"its condition changed between look and write, or this agent could not see it all the time")
	}
	p.nodes[i] = fresh
	if d.Reason == UnknownTooLong {
		if err := p.lookAtLease(ctx, listed.Name); err != nil {
			p.failed(ctx, err)
			return became(status.Keep, status.Unconfirmed, "not done: %v", err)
		}
		e.Lease = p.sightings.leaseState(listed.Name, p.Now())
	}
	now := p.evidence(i) // earlier actions of this pass count in it
	e.Node, e.Member, e.Observed, e.Counts = fresh, now.Member, now.Observed, now.Counts
	e.UnhealthyObserved, e.Paused = now.UnhealthyObserved, now.Paused
	e.LastDeletion, e.ReportWhy, e.ServerNow = now.LastDeletion, now.ReportWhy, now.ServerNow
	if again := Decide(e); again.Verdict != d.Verdict {
		return again, false
	}
	log := p.log.With(zap.String("key", fresh.Name), zap.String("uid", fresh.UID),
		zap.String("resourceVersion", fresh.Version), zap.String("reason", string(d.Reason)))
	if d.Verdict == Prune {
		// Before the deletion: of two pruners at once only one may delete, and a third must not either until an
		// interval has passed.
		next := p.marks
		next.LastDeletion = p.serverNow().Truncate(time.Microsecond)
		switch {
		case p.writeMarks(ctx, next):
		case p.paused != "":
			return became(Refuse, Paused, "paused: %s", p.paused)
		default:
			return became(Refuse, ReportUnread,
				"the deletion could not be noted in the SweepReport, so it was not done: %s", p.marksWhy)
		}
	}
	written, err := p.Recorded.Begin()
	if err != nil {
		return became(status.Keep, status.Unconfirmed, "not done: %v", err)
	}
	log.Info("acting", zap.String("verdict", string(d.Verdict)), zap.String("message", d.Message),
		zap.Any("labels", fresh.Labels), zap.Any("taints", fresh.Taints))
	if err := written(); err != nil {
		return became(status.Keep, status.Unconfirmed, "not done: %v", err)
	}
	switch d.Verdict {
	case Taint:
		err = taintNode(ctx, p.client, &fresh, p.serverNow())
	case Untaint:
		err = untaintNode(ctx, p.client, &fresh)
	default:
		err = deleteNode(ctx, p.client, &fresh)
	}
	var failure *kubeapi.Error
	if errors.As(err, &failure) && failure.Retryable() && failure.Code != http.StatusConflict &&
		p.cameAbout(ctx, d.Verdict, &fresh) {
		err = nil // only the answer was lost
	}
	switch {
	case err == nil:
		log.Info("done", zap.String("verdict", string(d.Verdict)))
		if d.Verdict == Prune {
			p.census.deleted(&fresh)
		}
		return d, true
	case kubeapi.NotFound(err):
		return became(status.Keep, status.BeingDeleted, "somebody else has deleted the Node")
	case errors.As(err, &failure) &&
		(failure.Code == http.StatusConflict || failure.Code == http.StatusUnprocessableEntity):
		log.Info("not done; the Node was written meanwhile, or a policy refuses it", zap.Error(err))
		return became(status.Keep, status.Changed,
			"not done, because it was written meanwhile or a policy refuses it; the next look decides again: %v", err)
	}
	log.Warn("not done", zap.Error(err))
	p.failed(ctx, err)
	return became(status.Keep, status.Unconfirmed, "not done: %v", err)
}

// cameAbout reports whether a Node is as it would be if what was asked for had been done.
func (p *pass) cameAbout(ctx context.Context, asked status.Verdict, was *NodeView) bool {
	now, err := getNode(ctx, p.client, was.Name, nil)
	if asked == Prune { // a finalizer may hold it
		return kubeapi.NotFound(err) || err == nil && (now.Deleted || now.UID != was.UID)
	}
	return err == nil && now.UID == was.UID && (now.ours() >= 0) == (asked == Taint)
}
