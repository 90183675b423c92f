// Package telemetry turns sweep results into logs, metrics, Events and the data of the debug endpoint.
package telemetry

import (
	"maps"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/tools/record"

	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/agent/noderecovery"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/status"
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
	Metrics *Metrics
	Events  record.EventRecorder
	// OnDecisions receives the changed findings of one resource.
	OnDecisions func(now time.Time, target, namespace, name string, findings []verdict.Finding)
	// ReportName returns the name of the SweepReport, which may be empty.
	ReportName func() string
	Logger     *zap.Logger
}

// Recorder reports findings and states when they change. It is safe for concurrent use.
type Recorder struct {
	opts Options

	mu       sync.Mutex
	statuses map[string]*status.TargetReport // by target
	reported map[string]findingSet           // by target; only for kernel tables and node recovery
}

// findingSet holds the last reported reason of each finding.
type findingSet map[findingKey]reportedReason

// findingKey identifies a finding across the sweeps of one target.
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
	return &Recorder{
		opts:     opts,
		statuses: map[string]*status.TargetReport{},
		reported: map[string]findingSet{},
	}
}

// RecordReconcile records the reconcile of one resource. It updates the metrics, and reports the findings that differ
// from the previous result. The argument previous is the last result for the same resource, or nil.
func (r *Recorder) RecordReconcile(previous, current *status.TargetReport, elapsed time.Duration) {
	before := findingSet{}
	if previous != nil {
		for _, resource := range previous.Resources {
			for _, finding := range resource.Findings {
				key := keyOf(current.Kind, &resource, &finding)
				before[key] = reportedReason{reason: finding.Reason}
			}
		}
	}

	r.opts.Metrics.observeSweep(current, elapsed)
	r.reportChanges(current, before)
}

// RecordCleared records entries that were removed because their agents shut down.
func (r *Recorder) RecordCleared(report *status.TargetReport) {
	r.opts.Metrics.removed.WithLabelValues(report.Target).Add(float64(report.Removed()))
	r.reportChanges(report, nil)
}

// RecordSweep records a sweep of a kernel target or a node recovery sweep. It updates the metrics, and reports the
// findings that have changed since the previous call for the same target. Calls for one target must not be concurrent.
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

// RecordKernel records a sweep of this node's kernel tables. It updates the removal metrics, and records the findings
// and status of each target.
func (r *Recorder) RecordKernel(reports []scrub.TargetReport, elapsed time.Duration) {
	now := time.Now()
	r.opts.Metrics.Kernel.ObserveRemovals(reports, now)
	for i := range reports {
		report := kernel.Report(&reports[i])
		r.RecordSweep(&report, elapsed)
		report.LastSweepTime = metav1.NewTime(now)
		r.SetStatus(report.Target, &report)
	}
}

// Warn emits a Warning Event. It never blocks.
func (r *Recorder) Warn(object corev1.ObjectReference, reason, message string) {
	r.opts.Events.Event(&object, corev1.EventTypeWarning, reason, message)
}

// Status returns the last status of a target, or nil if this agent owns no part of it.
func (r *Recorder) Status(target string) *status.TargetReport {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.statuses[target]
}

// SetStatus stores the status of a target, updates the target's gauges, and reports changes of ownership and state. If
// current is nil, this agent owns no part of the target, and SetStatus deletes the gauges.
func (r *Recorder) SetStatus(target string, current *status.TargetReport) {
	r.mu.Lock()
	previous := r.statuses[target]
	if current == nil {
		delete(r.statuses, target)
		delete(r.reported, target)
	} else {
		r.statuses[target] = current
	}
	r.mu.Unlock()
	if previous == nil {
		// Compare with a healthy target without resources, so that a first status of OK is not logged as a change of state.
		previous = &status.TargetReport{Result: v1alpha1.Result{State: status.OK}}
	}
	metrics := r.opts.Metrics
	log := r.opts.Logger.With(zap.String("target", target))

	var owned int64
	var upcoming int
	if current != nil {
		owned, upcoming = current.SweptResources, current.UnplannedActions
	}
	if target == v1alpha1.RecoveryTarget {
		metrics.upcoming.Set(float64(upcoming))
	}
	if owned != previous.SweptResources {
		metrics.owned.Add(float64(owned - previous.SweptResources))
		log.Info("ownership changed", zap.Int64("resources", owned))
	}

	if current == nil || current.State != previous.State {
		metrics.states.DeletePartialMatch(prometheus.Labels{"target": target})
	}
	if current == nil {
		metrics.entries.DeletePartialMatch(prometheus.Labels{"target": target})
		return
	}
	metrics.states.WithLabelValues(target, string(current.State)).Set(1)
	// A kernel sweep covers only a few IPs, so its report does not show the size of the table.
	if current.Kind != kernel.Kind {
		metrics.entries.WithLabelValues(target, string(v1alpha1.Live)).Set(float64(current.Live))
		metrics.entries.WithLabelValues(target, string(v1alpha1.Stale)).Set(float64(current.Stale))
		metrics.entries.WithLabelValues(target, string(v1alpha1.Blocked)).Set(float64(current.Blocked))
		metrics.entries.WithLabelValues(target, string(v1alpha1.Unverified)).Set(float64(current.Unverified))
	}

	stateChanged := current.State != previous.State
	if stateChanged || current.Message != previous.Message {
		level := zap.InfoLevel
		if current.State.Health() == v1alpha1.Degraded {
			level = zap.WarnLevel
		}
		log.Log(level, "target state changed", zap.String("state", string(current.State)), zap.String("message", current.Message))
	}
	if name := r.opts.ReportName(); stateChanged && current.State == status.TooManyStale && name != "" {
		sweepReport := corev1.ObjectReference{APIVersion: v1alpha1.GroupVersion.String(), Kind: "SweepReport", Name: name}
		r.Warn(sweepReport, string(current.State), "target "+target+": "+current.Message)
	}
}

// reportChanges passes the findings that differ from before to OnDecisions, the log and Events, unless they are
// routine. It returns the set for the next comparison.
func (r *Recorder) reportChanges(report *status.TargetReport, before findingSet) findingSet {
	now := time.Now()
	after := findingSet{}
	// A kernel sweep covers only a few IPs, so also remember the findings of earlier sweeps, until there are too many.
	if report.Kind == kernel.Kind && len(before) < maxKernelFindings {
		maps.Copy(after, before)
	}

	for _, resource := range report.Resources {
		var changes []verdict.Finding
		for _, finding := range resource.Findings {
			if finding.IsRoutine() {
				continue
			}
			key := keyOf(report.Kind, &resource, &finding)
			reported := before[key]
			repeat := finding.Verdict == noderecovery.Refuse && now.Sub(reported.time) >= refusalRepeatInterval
			wasApplied := finding.Removed || finding.Done
			if finding.Reason != reported.reason || wasApplied || repeat {
				changes = append(changes, finding)
				reported = reportedReason{reason: finding.Reason, time: now}
			}
			if finding.Removed {
				// Forget the entry, so that it is reported as new if it comes back.
				delete(after, key)
			} else {
				after[key] = reported
			}
		}

		if len(changes) > 0 {
			r.opts.OnDecisions(now, report.Target, resource.Namespace, resource.Name, changes)
			r.emitChanges(report, &resource, changes)
		}
	}
	return after
}
