// Package telemetry turns sweep results into logs, metrics, Events and the data of the debug endpoint.
package telemetry

import (
	"cmp"
	"maps"
	"sync"
	"time"

	"go.uber.org/zap"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/tools/record"

	"github.com/unstale/unstale/agent/controller"
	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/agent/server"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/noderecovery"
	"github.com/unstale/unstale/status/sweep"
	"github.com/unstale/unstale/status/verdict"
)

const (
	// refusalRepeatInterval is how often a refused node recovery is reported again. Events expire after an hour.
	refusalRepeatInterval = time.Hour
	// maxKernelFindings bounds the findings that are remembered per kernel target to suppress duplicates.
	maxKernelFindings = 10000
	// maxEventKeys and maxEventKeysLength keep the message of an Event under the API's limit of 1 KiB.
	maxEventKeys       = 10
	maxEventKeysLength = 800
)

// Options configures a Recorder. All fields are required.
type Options struct {
	Metrics   *Metrics
	Events    record.EventRecorder
	Decisions *server.DecisionLog
	// ReportName returns the name of the SweepReport, which may be empty.
	ReportName func() string
	Logger     *zap.Logger
}

// Recorder reports findings and states when they change. It is safe for concurrent use.
type Recorder struct {
	opts Options

	mu       sync.Mutex
	statuses map[string]*controller.TargetStatus // by target
	reported map[string]findingSet               // by target; only for kernel tables and node recovery
}

// findingSet holds the last reported reason of each finding.
type findingSet map[findingKey]reportedReason

type findingKey struct {
	namespace, name, key, path string
	since                      time.Time // distinguishes successive releases of an IP
}

type reportedReason struct {
	reason verdict.Reason
	time   time.Time
}

func keyOf(kind string, resource *status.ResourceReport, f *verdict.Finding) findingKey {
	key := findingKey{namespace: resource.Namespace, name: resource.Name, key: f.Key, path: f.Path}
	if kind == kernel.Kind {
		key.since = f.Since
	}
	return key
}

// NewRecorder returns an empty Recorder.
func NewRecorder(opts Options) *Recorder {
	return &Recorder{opts: opts, statuses: map[string]*controller.TargetStatus{}, reported: map[string]findingSet{}}
}

// RecordReconcile records the reconcile of one resource. previous is the last result for it, or nil.
func (r *Recorder) RecordReconcile(previous, current *sweep.Result, elapsed time.Duration) {
	before := findingSet{}
	for _, resource := range cmp.Or(previous, &sweep.Result{}).Report.Resources {
		for _, f := range resource.Findings {
			before[keyOf(current.Report.Kind, &resource, &f)] = reportedReason{reason: f.Reason}
		}
	}
	r.opts.Metrics.observeSweep(&current.Report, elapsed)
	r.reportChanges(&current.Report, before)
}

// RecordCleared records entries that were removed because their agents shut down.
func (r *Recorder) RecordCleared(report *status.TargetReport) {
	r.opts.Metrics.removed.WithLabelValues(report.Target).Add(float64(report.Removed()))
	r.reportChanges(report, nil)
}

// RecordSweep records a sweep of a kernel target or of the Nodes. Calls for one target must not be concurrent.
func (r *Recorder) RecordSweep(report *status.TargetReport, elapsed time.Duration) {
	r.opts.Metrics.observeSweep(report, elapsed)
	r.mu.Lock()
	before := r.reported[report.Target]
	r.mu.Unlock()
	after := r.reportChanges(report, before)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.reported[report.Target] = after
}

// RecordKernel records a sweep of this node's kernel tables.
func (r *Recorder) RecordKernel(reports []scrub.TargetReport, elapsed time.Duration) {
	now := time.Now()
	r.opts.Metrics.Kernel.ObserveRemovals(reports, now)
	for _, event := range kernel.PodEvents(reports) {
		r.opts.Events.Event(&event.Pod, corev1.EventTypeNormal, event.Reason, event.Message)
	}
	for i := range reports {
		s := &controller.TargetStatus{Report: kernel.Report(&reports[i]), Time: now}
		r.RecordSweep(&s.Report, elapsed)
		r.SetStatus(s.Report.Target, s)
	}
}

// Warn emits a Warning Event. It never blocks.
func (r *Recorder) Warn(object corev1.ObjectReference, reason, message string) {
	r.opts.Events.Event(&object, corev1.EventTypeWarning, reason, message)
}

// Status returns the last status of a target, or nil if this agent owns no part of it.
func (r *Recorder) Status(target string) *controller.TargetStatus {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.statuses[target]
}

// SetStatus records the status of a target. s is nil if this agent owns no part of it.
func (r *Recorder) SetStatus(target string, s *controller.TargetStatus) {
	r.mu.Lock()
	previous := cmp.Or(r.statuses[target], &controller.TargetStatus{Report: status.TargetReport{State: status.OK}})
	r.statuses[target] = s
	if s == nil {
		delete(r.statuses, target)
		delete(r.reported, target)
	}
	r.mu.Unlock()

	m := r.opts.Metrics
	log := r.opts.Logger.With(zap.String("target", target))
	if owned := cmp.Or(s, &controller.TargetStatus{}).Owned; owned != previous.Owned {
		m.owned.Add(float64(owned - previous.Owned))
		log.Info("ownership changed", zap.Int("resources", owned))
	}
	if s == nil {
		m.entries.DeleteLabelValues(target)
		m.staleEntries.DeleteLabelValues(target)
		return
	}
	if s.Report.Kind != kernel.Kind {
		entries, stale := s.Report.Remaining()
		m.entries.WithLabelValues(target).Set(float64(entries))
		m.staleEntries.WithLabelValues(target).Set(float64(stale))
	}

	state, message := s.Report.State, s.Report.Message
	if state != previous.Report.State || message != previous.Report.Message {
		level := zap.InfoLevel
		if state.NeedsAttention() {
			level = zap.WarnLevel
		}
		log.Log(level, "target state changed", zap.String("state", string(state)), zap.String("message", message))
	}
	becameTooManyStale := state == status.TooManyStale && state != previous.Report.State
	if name := r.opts.ReportName(); name != "" && becameTooManyStale {
		r.Warn(corev1.ObjectReference{APIVersion: v1alpha1.GroupVersion.String(), Kind: "SweepReport", Name: name}, string(state), "target "+target+": "+message)
	}
}

// reportChanges logs and emits Events for the findings that are new, have a different reason than in before, or record
// an action. It returns the findings to compare the next report with.
func (r *Recorder) reportChanges(report *status.TargetReport, before findingSet) findingSet {
	now := time.Now()
	after := findingSet{}
	if report.Kind == kernel.Kind && len(before) < maxKernelFindings { // each sweep covers only a few IPs
		maps.Copy(after, before)
	}
	for _, resource := range report.Resources {
		var changes []verdict.Finding
		for _, f := range resource.Findings {
			if server.IsRoutine(&f) {
				continue
			}
			key := keyOf(report.Kind, &resource, &f)
			last := before[key]
			repeatRefusal := f.Verdict == noderecovery.Refuse && now.Sub(last.time) >= refusalRepeatInterval
			if last.reason != f.Reason || f.Removed || f.Done || repeatRefusal {
				changes = append(changes, f)
				last = reportedReason{f.Reason, now}
			}
			after[key] = last
			if f.Removed {
				delete(after, key)
			}
		}
		if len(changes) > 0 {
			r.opts.Decisions.Add(now, report.Target, resource.Namespace, resource.Name, changes)
			r.emitChanges(report, &resource, changes)
		}
	}
	return after
}
