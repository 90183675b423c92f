// Package report maintains the SweepReport.
//
// Each agent that owns part of a target writes its own row, which is an item of status.targets[].owners. The agent that
// owns the report also writes the heartbeat and status.nodes, and drops the rows of former owners. All writes are
// level-triggered: an agent compares the desired status with the last one it read, and patches the difference. Kernel
// tables are not reported, because 5,000 nodes would write constantly.
package report

import (
	"cmp"
	"context"
	"maps"
	"sync"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/semaphore"
	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/agent/controller"
	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/sweep"
)

const (
	// debounce and minWriteInterval batch changes into one write about every 2s.
	debounce         = 250 * time.Millisecond
	minWriteInterval = 1750 * time.Millisecond
	// syncInterval is how often the desired status is computed. That sends no request unless a write or read is due.
	syncInterval = 10 * time.Second
	// cacheTTL is how long Get reuses the last read.
	cacheTTL = 10 * time.Second
)

// Settings holds the parameters that a configuration reload can change.
type Settings struct {
	// Name is the name of the SweepReport. If it is empty, nothing is written.
	Name             string
	Mode, KernelMode status.Mode
	// Targets lists the names of the configured targets.
	Targets       []string
	SweepInterval time.Duration
}

// Options configures a Reporter. All fields are required.
type Options struct {
	Node     string
	Client   *kube.Client
	Cluster  *gossip.Cluster
	Elector  *election.Elector
	Settings func() Settings
	// History is merged with status.pendingNodes. OnHistoryChange is called if that can change a decision.
	History         *sweep.History
	OnHistoryChange func()
	// NodeDeleted reports whether a Node is known not to exist.
	NodeDeleted func(name string) bool
	// IsRunning asks a member whether it is running and not shutting down.
	IsRunning func(ctx context.Context, name string) bool
	Logger    *zap.Logger
}

// Reporter writes one agent's part of the SweepReport. It is safe for concurrent use.
type Reporter struct {
	opts Options
	wake chan struct{}
	// writing serializes updates, so that a cleared key is not added back by a concurrent sync.
	writing *semaphore.Weighted

	mu          sync.Mutex
	rows        map[string]v1alpha1.OwnerStatus // by target
	removed     map[string]int64                // removals that have not been written yet, by target
	stopped     map[string]uint64               // incarnations of the members whose keys this agent has cleared
	absentSince map[string]time.Time            // nodes that have a key but no member
	latest      *v1alpha1.SweepReport           // result of the last update; never modified
	updatedAt   time.Time
	cached      *v1alpha1.SweepReport // result of the last update or Get; never modified
	cachedAt    time.Time
}

// New returns a Reporter. Call Run to start it.
func New(opts Options) *Reporter {
	return &Reporter{
		opts:    opts,
		wake:    make(chan struct{}, 1),
		writing: semaphore.NewWeighted(1),
		rows:    map[string]v1alpha1.OwnerStatus{},
		removed: map[string]int64{},
		stopped: map[string]uint64{},
	}
}

// SetStatus sets this agent's row for a target, or deletes it if s is nil. It never blocks.
func (r *Reporter) SetStatus(target string, s *controller.TargetStatus) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.rows, target)
	if s != nil {
		r.rows[target] = newRow(r.opts.Node, s)
	}
	r.notify()
}

// AddRemoved adds to the number of entries removed from a target. It never blocks.
func (r *Reporter) AddRemoved(target string, entries int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if entries > 0 {
		r.removed[target] += int64(entries)
		r.notify()
	}
}

func (r *Reporter) notify() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// Run keeps the report up to date until ctx is done. It logs and retries failures.
func (r *Reporter) Run(ctx context.Context) {
	subscription := r.opts.Cluster.Subscribe()
	defer subscription.Close()
	lastErr := ""
	for kube.Sleep(ctx, debounce) == nil {
		subscription.Drain()
		state, stateChanged := r.opts.Elector.Watch()
		settings := r.opts.Settings()
		updated, err := r.sync(ctx, state, settings)
		switch {
		case err != nil:
			if err.Error() != lastErr && ctx.Err() == nil {
				r.opts.Logger.Warn("failed to update the SweepReport; cleanup is not affected", zap.Error(err))
			}
			lastErr = err.Error()
			_ = kube.Sleep(ctx, syncInterval)
		case updated: // sync again, because the report may have differed from the last read
			lastErr = ""
			_ = kube.Sleep(ctx, minWriteInterval)
		default:
			select {
			case <-ctx.Done():
			case <-r.wake:
			case <-stateChanged:
			case <-subscription.C:
			case <-time.After(min(syncInterval, settings.SweepInterval)):
			}
		}
	}
}

// syncInput holds the inputs of one update, which stay the same across retries.
type syncInput struct {
	Settings
	now      time.Time
	state    *election.State
	isOwner  bool
	rows     map[string]v1alpha1.OwnerStatus
	removed  map[string]int64
	previous *v1alpha1.SweepReport // nil before the first update
	running  sets.Set[string]      // members that have confirmed that their key may be added
}

// sync updates the report if it differs from the desired status, or has not been read for a while.
func (r *Reporter) sync(ctx context.Context, state *election.State, settings Settings) (updated bool, err error) {
	in := &syncInput{Settings: settings, now: time.Now(), state: state, isOwner: state.IsActive && state.ReportOwner() == r.opts.Node}
	r.mu.Lock()
	in.rows = maps.Clone(r.rows)
	in.removed = maps.Clone(r.removed)
	in.previous = r.latest
	age := in.now.Sub(r.updatedAt)
	if !in.isOwner {
		r.absentSince = nil
	}
	r.mu.Unlock()
	if in.Name == "" {
		r.opts.History.Merge(nil, in.now) // drops expired records
		return false, nil
	}
	if !state.IsActive && !state.IsPruner && !state.IsFallbackReporter && len(in.removed) == 0 {
		return false, nil
	}

	maxAge := v1alpha1.HeartbeatInterval
	if in.isOwner {
		maxAge = min(maxAge, in.SweepInterval)
		in.running = r.confirmNewAgents(ctx, in)
	}
	if in.previous != nil && in.previous.Name == in.Name && age < maxAge {
		desired := in.previous.DeepCopy()
		r.applyStatus(desired, in)
		if equality.Semantic.DeepEqual(desired.Status, in.previous.Status) {
			return false, nil
		}
	}
	if err := r.updateReport(ctx, in.Name, func(report *v1alpha1.SweepReport) { r.applyStatus(report, in) }); err != nil {
		return false, err
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	for target, n := range in.removed {
		r.removed[target] -= n // keep the removals that were added during the update
		if r.removed[target] == 0 {
			delete(r.removed, target)
		}
	}
	return true, nil
}

// applyStatus sets the parts of the status that this agent is responsible for.
func (r *Reporter) applyStatus(report *v1alpha1.SweepReport, in *syncInput) {
	s := &report.Status
	if in.previous != nil && in.previous.UID != report.UID && len(s.Targets) == 0 {
		s.Targets = in.previous.DeepCopy().Status.Targets // the report was recreated; keep the totals
	}
	setRows(s, r.opts.Node, in)
	if in.state.IsActive {
		var learned bool
		s.PendingNodes, learned = r.opts.History.Merge(s.PendingNodes, in.now)
		if learned {
			r.opts.OnHistoryChange()
		}
	}

	// The fallback reporter yields to any other agent that sends heartbeats.
	heartbeatAge := in.now.Sub(s.LastHeartbeatTime.Time).Abs()
	noOtherReporter := s.Reporter == r.opts.Node || heartbeatAge > 2*v1alpha1.HeartbeatInterval
	isReporter := in.isOwner || (in.state.IsFallbackReporter && noOtherReporter)
	if in.isOwner {
		r.setAgents(s, in)
	}
	if isReporter {
		dropFormerOwners(s, in)
		s.Mode, s.KernelMode = in.Mode, in.KernelMode
		if heartbeatAge >= v1alpha1.HeartbeatInterval || s.Reporter != r.opts.Node {
			s.LastHeartbeatTime = metav1.NewTime(in.now)
			s.Reporter = r.opts.Node
		}
	}
	sumTargets(s, in)
	sumTotals(s)
	if isReporter || in.state.IsActive || in.state.IsPruner {
		setConditions(s, in, isReporter)
	}
}

// updateReport applies mutate to the report on the API server, and caches the result.
func (r *Reporter) updateReport(ctx context.Context, name string, mutate func(*v1alpha1.SweepReport)) error {
	if err := r.writing.Acquire(ctx, 1); err != nil {
		return err
	}
	defer r.writing.Release(1)
	report, err := r.opts.Client.UpdateReportStatus(ctx, name, mutate)
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.latest, r.updatedAt = report, time.Now()
	r.cached, r.cachedAt = report, r.updatedAt
	return nil
}

// FlushHistory writes any History that the last update did not include. It is called on shutdown, because this may be
// the last agent that has it.
func (r *Reporter) FlushHistory(ctx context.Context) error {
	r.mu.Lock()
	written := cmp.Or(r.latest, &v1alpha1.SweepReport{}).Status.PendingNodes
	r.mu.Unlock()
	name := r.opts.Settings().Name
	now := time.Now()
	records, _ := r.opts.History.Merge(written, now)
	if name == "" || len(records) == 0 || equality.Semantic.DeepEqual(records, written) {
		return nil
	}
	return r.updateReport(ctx, name, func(report *v1alpha1.SweepReport) {
		report.Status.PendingNodes, _ = r.opts.History.Merge(report.Status.PendingNodes, now)
	})
}

// Get returns a recent status for display. If the report cannot be read, it returns the last known one, which may be
// empty. The caller must not modify it.
func (r *Reporter) Get(ctx context.Context) *v1alpha1.SweepReportStatus {
	r.mu.Lock()
	report := r.cached
	expired := time.Since(r.cachedAt) >= cacheTTL
	r.mu.Unlock()
	if name := r.opts.Settings().Name; expired && name != "" {
		ctx, cancel := context.WithTimeout(ctx, kube.CheckTimeout)
		defer cancel()
		if current, err := r.opts.Client.GetReport(ctx, name); err == nil {
			report = current
		}
		r.mu.Lock()
		r.cached, r.cachedAt = report, time.Now()
		r.mu.Unlock()
	}
	return &cmp.Or(report, &v1alpha1.SweepReport{}).Status
}
