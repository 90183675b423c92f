package agent

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/agent/server"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/noderecovery"
)

// results records what sweeps found and removed: in the log, in metrics, events, the latest decisions, and the
// SweepReport. Entries, objects, Nodes and kernel tables all take this way.
type results struct {
	agent *Agent
	log   *zap.Logger

	mu     sync.Mutex
	said   map[string]said             // by target; guarded by mu
	sweeps map[string]server.LastSweep // by target, of those that this agent owns; guarded by mu
}

// said is what was recorded of a target's last sweep: only what differs from it is news.
type said struct {
	state   status.State
	message string
	reasons map[entryID]saidReason
}

// A saidReason is the last one that was said of an entry, and when.
type saidReason struct {
	status.Reason
	at time.Time
}

// sayAgain is after how long it is said again that a Node is left alone: events live for an hour by default.
const sayAgain = time.Hour

// maxRemembered is how many entries of a kernel target are remembered of which something was said.
const maxRemembered = 10000

type entryID struct {
	resource  types.NamespacedName
	key, path string
	since     time.Time // of kernel targets only: another pod that loses the same address is news
}

func newResults(a *Agent) *results {
	return &results{agent: a, log: a.log.Named("sweep"), said: map[string]said{}, sweeps: map[string]server.LastSweep{}}
}

// recordSweep records one sweep of a target that the agents share. Workers call it at the same time, each for its own.
func (r *results) recordSweep(mode status.Mode, report *status.TargetReport, took time.Duration) {
	a, now := r.agent, time.Now()
	a.health.passed(report)
	a.metrics.swept(report, took)
	a.metrics.holds(report)
	r.record(report, now)
	a.report.found(report.Target, status.Summary(report, mode, a.options.Node, now))
}

// recordKernel records one look at this node's kernel tables.
func (r *results) recordKernel(reports []scrub.TargetReport, took time.Duration) {
	a, now := r.agent, time.Now()
	a.lost.Add(reports)
	a.metrics.kernel.Removed(reports, now)
	for _, n := range kernel.PodNotes(reports) {
		a.events.note(n.Pod, n.Reason, n.Note)
	}
	for i := range reports {
		report := kernel.Report(&reports[i])
		a.metrics.swept(&report, took)
		r.record(&report, now)
	}
}

// recordRemovals records what was removed from a target without a sweep of all of it, as agents stopped.
func (r *results) recordRemovals(report *status.TargetReport) {
	now := time.Now()
	if report.Removed() == 0 {
		return
	}
	r.agent.metrics.removed.WithLabelValues(report.Target).Add(float64(report.Removed()))
	r.agent.report.removed(report.Target, report.Removed(), now)
	for i := range report.Resources {
		resource := &report.Resources[i]
		removed := slices.DeleteFunc(slices.Clone(resource.Findings), func(f status.Finding) bool { return !f.Removed })
		r.agent.decisions.Add(now, report.Target, resource.Namespace, resource.Name, removed)
		r.announce(report, resource, removed)
	}
}

// forget drops what is known of a target that this agent no longer owns.
func (r *results) forget(target string) {
	r.agent.metrics.released(target)
	r.agent.report.forget(target)
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.said, target)
	delete(r.sweeps, target)
}

// last returns what the last sweep of a target found; false: there was none.
func (r *results) last(target string) (server.LastSweep, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	sweep, seen := r.sweeps[target]
	return sweep, seen
}

// record logs and announces what differs from the target's sweep before.
func (r *results) record(report *status.TargetReport, now time.Time) {
	r.mu.Lock()
	before := r.said[report.Target]
	r.mu.Unlock()
	after := said{report.State, report.Message, map[entryID]saidReason{}}
	if report.Kind == kernel.Kind && len(before.reasons) < maxRemembered { // each look is at a few addresses only
		maps.Copy(after.reasons, before.reasons)
	}
	r.recordState(before, report)
	for i := range report.Resources {
		resource := &report.Resources[i]
		news := after.add(before, report.Kind, resource, now)
		r.agent.decisions.Add(now, report.Target, resource.Namespace, resource.Name, news)
		r.announce(report, resource, news)
	}
	r.mu.Lock()
	r.said[report.Target], r.sweeps[report.Target] = after, server.LastSweep{Report: *report, At: now}
	r.mu.Unlock()
}

// add remembers the reason of each finding in a resource. It returns those that are news: the reason is new, this sweep
// did something, or a Node is left alone for another hour. What a healthy cluster is full of is skipped.
func (s *said) add(before said, kind string, r *status.ResourceReport, now time.Time) (news []status.Finding) {
	for _, f := range r.Findings {
		if server.Quiet(&f) {
			continue
		}
		id := entryID{resource: types.NamespacedName{Namespace: r.Namespace, Name: r.Name}, key: f.Key, path: f.Path}
		if kind == kernel.Kind {
			id.since = f.Since
		}
		was := before.reasons[id]
		if was.Reason != f.Reason || f.Removed || f.Done ||
			f.Verdict == noderecovery.Refuse && now.Sub(was.at) >= sayAgain {
			news, was = append(news, f), saidReason{f.Reason, now}
		}
		if s.reasons[id] = was; f.Removed && kind == kernel.Kind {
			delete(s.reasons, id)
		}
	}
	return news
}

// recordState logs a target's state where it is another than before.
func (r *results) recordState(before said, report *status.TargetReport) {
	if report.State == before.state && report.Message == before.message {
		return
	}
	say := r.log.Info
	switch {
	case report.State.Failed() || report.State == status.TooManyStale:
		say = r.log.Warn
	case before.state == "" && report.Message == "":
		return // all is well from the start
	}
	say("state", zap.String("target", report.Target), zap.String("state", string(report.State)),
		zap.String("message", report.Message))
	name := r.agent.present().Report.Name
	if report.State == status.TooManyStale && before.state != report.State && name != "" {
		object := corev1.ObjectReference{APIVersion: status.SweepReports.GroupVersion().String(), Kind: "SweepReport",
			Name: name}
		r.agent.events.warn(object, string(report.State), "target "+report.Target+": "+report.Message)
	}
}

// announce records events about what is news of a resource, and logs what nobody has logged yet.
func (r *results) announce(report *status.TargetReport, resource *status.ResourceReport, news []status.Finding) {
	object := corev1.ObjectReference{
		APIVersion: resource.Type.APIVersion, Kind: resource.Type.Kind,
		Namespace: resource.Namespace, Name: resource.Name, UID: types.UID(resource.UID),
	}
	log := r.log.With(zap.String("target", report.Target))
	var removed []string
	var why status.Reason
	for _, f := range news {
		switch {
		case report.Kind == kernel.Kind:
			kernel.LogFinding(log, resource.Name, f)
		case report.Kind == noderecovery.Kind:
			r.announceNode(object, f)
		case f.Removed:
			removed, why = append(removed, f.Key), f.Reason
		case f.Reason == status.MemberWithoutNode:
			log.Warn("an agent without a Node", zap.String("key", f.Key), zap.String("reason", string(f.Reason)))
			r.agent.events.warn(object, string(f.Reason),
				fmt.Sprintf("the Node %s is gone, but its agent still answers: is the Node's kubelet running "+
					"without its Node?", f.Key))
		}
	}
	if len(removed) > 0 && object.UID != "" {
		slices.Sort(removed)
		r.agent.events.removed(object, report.Target, string(why), slices.Compact(removed))
	}
}

// announceNode records an event about a Node that stays Unknown, or did.
func (r *results) announceNode(node corev1.ObjectReference, f status.Finding) {
	a := r.agent
	if f.Done {
		done := map[status.Verdict][2]string{
			noderecovery.Taint:   {"NodeTainted", "added the taint node.kubernetes.io/out-of-service=unstale"},
			noderecovery.Untaint: {"NodeUntainted", "took off the taint node.kubernetes.io/out-of-service=unstale"},
			noderecovery.Prune:   {"NodeDeleted", "deleted the Node"},
		}[f.Verdict]
		a.metrics.recovered(string(f.Verdict))
		a.events.note(node, done[0], done[1]+": "+f.Message)
	} else if f.Verdict == noderecovery.Refuse {
		a.metrics.refused(string(f.Reason))
		r.log.Warn("a Node is left alone", zap.String("target", noderecovery.Target), zap.String("key", f.Key),
			zap.String("reason", string(f.Reason)), zap.String("message", f.Message))
		a.events.warn(node, string(f.Reason), "neither tainted nor deleted: "+f.Message)
	}
}
