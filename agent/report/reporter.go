// Package report maintains the SweepReport.
//
// Each agent that owns part of a target writes its own row, which is an item of status.targets[].owners. The agent that
// owns the report also writes the heartbeat and status.nodes, and drops the rows of former owners. Each agent that watches
// Nodes adds to status.deletedNodes and status.nodeHistory. All writes are level-triggered: an agent compares the desired status
// with the last one it read, and patches the difference. The results of kernel tables reach the owner through gossip, because
// 5,000 nodes would otherwise write constantly.
//
// The health has these limits, besides those in docs/concepts/health.md:
//
//   - A missing agent is noticed only if its pod has an IP. At most ten Nodes are checked in a minute, so many unready pods take longer.
//   - While agents run different versions or configurations, each is checked only against the jobs in its own configuration.
//   - If only one node has an enforced kernel table, the state is Partial while that node's agent restarts. In a cluster with both Linux
//     and Windows agents, a missing table can go unnoticed.
//   - Only a target with a namespace, exactly one name and no label selector needs that resource to exist in order to count as installed.
package report

import (
	"context"
	"maps"
	"sync"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/semaphore"
	"k8s.io/apimachinery/pkg/api/equality"

	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/internal/sleep"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
)

const (
	// writeInterval batches changes. It includes a debounce before each sync.
	writeInterval = 2 * time.Second
	debounce      = writeInterval / 8
	// syncInterval is how often the desired status is computed, which sends no request unless a write or read is due. It is
	// also how long Get reuses the last read.
	syncInterval = 5 * writeInterval
	// takeOverTimeout is how soon the report's owner, if there is one, sends a heartbeat.
	takeOverTimeout = 2 * v1alpha1.HeartbeatInterval
)

// Settings holds the parameters that a configuration reload can change.
type Settings struct {
	// Name is the name of the SweepReport. If it is empty, nothing is written.
	Name string
	// Targets lists the names of the targets that have an owner, and the next two those of the kernel tables.
	Targets, LinuxTables, WindowsTables []string
	// Modes has the modes of all of them. Enforced maps each name in enforce to its targets on this node.
	Modes         map[string]status.Mode
	Enforced      map[string][]string
	Paused        bool
	SweepInterval time.Duration
	// ConfigHash changes with the configuration.
	ConfigHash string
}

// Options configures a Reporter. All fields are required.
type Options struct {
	Node     string
	Client   *kube.Client
	Cluster  *gossip.Cluster
	Elector  *election.Elector
	Settings func() Settings
	// Tracker returns this agent's view of the Nodes, or nil unless it is watching them.
	Tracker func() *liveness.Tracker
	// Result returns this agent's last result for a kernel table, or nil.
	Result func(table string) *status.TargetReport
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
	// counting serializes the updates that add removals, so that none is counted twice.
	counting       *semaphore.Weighted
	lastInMajority time.Time     // used only by Run
	unserved       unservedNodes // used only by Run
	reportedHash   string        // the ConfigHash of the last sync; used only by Run

	mu           sync.Mutex
	results      map[string]v1alpha1.Result // by target
	lastProgress time.Time                  // when this agent last finished a resource
	removed      map[string]int64           // removals that have not been written yet, by target
	stopped      map[string]stopRequest     // members whose keys this agent has cleared
	absentSince  map[string]time.Time       // nodes that have a key but no member
	err          error                      // result of the last sync
	latest       *v1alpha1.SweepReport      // result of the last update; never modified
	updatedAt    time.Time
	cached       *v1alpha1.SweepReport // result of the last update or Get; never modified
	cachedAt     time.Time
}

// New returns a Reporter. Call Run to start it.
func New(opts Options) *Reporter {
	return &Reporter{
		opts:     opts,
		wake:     make(chan struct{}, 1),
		writing:  semaphore.NewWeighted(1),
		counting: semaphore.NewWeighted(1),
		results:  map[string]v1alpha1.Result{},
		removed:  map[string]int64{},
		stopped:  map[string]stopRequest{},
	}
}

// SetStatus sets this agent's row for a target, or deletes it if s is nil. It never blocks: Run writes the change later.
func (r *Reporter) SetStatus(target string, s *status.TargetReport) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if s == nil {
		delete(r.results, target)
	} else {
		r.results[target], r.lastProgress = s.Result, time.Now()
	}
	sleep.Wake(r.wake)
}

// RecordProgress notes that this agent has finished a resource, although the status of its target may still be incomplete.
func (r *Reporter) RecordProgress() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lastProgress = time.Now()
}

// AddRemoved adds to the number of entries removed from a target. It never blocks.
func (r *Reporter) AddRemoved(target string, entries int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if entries > 0 {
		r.removed[target] += int64(entries)
		sleep.Wake(r.wake)
	}
}

// Run keeps the report up to date until ctx is done. It syncs periodically, and whenever this agent's results, the
// election or the members change. It retries failures, and logs an error only if it differs from the previous one.
func (r *Reporter) Run(ctx context.Context) {
	memberChanges := r.opts.Cluster.Subscribe()
	defer memberChanges.Close()

	for sleep.For(ctx, debounce) == nil {
		memberChanges.Drain() // sync reads the full member list
		state, stateChanged := r.opts.Elector.Watch()
		settings := r.opts.Settings()

		updated, err := r.sync(ctx, state, settings)
		r.mu.Lock()
		lastErr := r.err
		r.err = err
		r.mu.Unlock()
		switch {
		case err != nil:
			if ctx.Err() == nil && (lastErr == nil || err.Error() != lastErr.Error()) {
				r.opts.Logger.Warn("failed to update the SweepReport; cleanup is not affected", zap.Error(err))
			}
			_ = sleep.For(ctx, syncInterval)
		case updated:
			// Sync again soon, because the update may have found that the report differs from the previous read.
			_ = sleep.For(ctx, writeInterval-debounce)
		default:
			select {
			case <-ctx.Done():
			case <-r.wake:
			case <-stateChanged:
			case <-memberChanges.C:
			case <-time.After(min(syncInterval, settings.SweepInterval)):
			}
		}
	}
}

// Err returns why this agent's last attempt to update the report has failed, or nil.
func (r *Reporter) Err() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.err
}

// Health returns the state of a failure to update the report, or else the report's state if this agent is the reporter. It
// is empty for all other agents, and sends no request.
func (r *Reporter) Health() v1alpha1.State {
	r.mu.Lock()
	s, err := statusOf(r.latest), r.err
	r.mu.Unlock()
	if err != nil {
		return status.StateOf(err)
	}
	now := r.opts.Client.Now()
	isReporter := s.Reporter == r.opts.Node && decideRole(r.opts.Node, r.opts.Elector.State(), s, now).sendsHeartbeat()
	if r.opts.Settings().Name == "" || !isReporter {
		return ""
	}
	state, _ := s.State(now.Nearest(s.LastHeartbeatTime.Time))
	return state
}

// PublishNodes adds the tracker's deleted Nodes and their number to the report at once. It is for a stopping agent, which may be the
// only one that has seen the latest changes. It sends no request if the report had them all at the last update.
func (r *Reporter) PublishNodes(ctx context.Context, tracker *liveness.Tracker) error {
	r.mu.Lock()
	published := statusOf(r.latest)
	r.mu.Unlock()

	name := r.opts.Settings().Name
	isPublished := equality.Semantic.DeepEqual(tracker.DeletedNodes(), published.DeletedNodes) &&
		equality.Semantic.DeepEqual(tracker.NodeHistory(), published.NodeHistory)
	if name == "" || isPublished {
		return nil
	}
	return r.updateReport(ctx, name, func(report *v1alpha1.SweepReport) {
		tracker.Merge(&report.Status)
		report.Status.DeletedNodes, report.Status.NodeHistory = tracker.DeletedNodes(), tracker.NodeHistory()
	})
}

// PublishRemovals adds the pending removals to the report at once, if there are any. It is for a stopping agent.
func (r *Reporter) PublishRemovals(ctx context.Context) error {
	r.mu.Lock()
	hasRemovals := len(r.removed) > 0
	r.mu.Unlock()

	name := r.opts.Settings().Name
	if name == "" || !hasRemovals {
		return nil
	}
	return r.updateReportWithRemovals(ctx, name, func(*v1alpha1.SweepReport) {})
}

// updateReportWithRemovals is like updateReport, but also adds the pending removals. It needs a generous deadline: if that ends
// a write which is then applied, the next write counts them again.
func (r *Reporter) updateReportWithRemovals(ctx context.Context, name string, mutate func(*v1alpha1.SweepReport)) error {
	if err := r.counting.Acquire(ctx, 1); err != nil {
		return err
	}
	defer r.counting.Release(1)

	r.mu.Lock()
	removed := maps.Clone(r.removed)
	r.mu.Unlock()
	err := r.updateReport(ctx, name, func(report *v1alpha1.SweepReport) {
		mutate(report)
		addRemovals(&report.Status, removed, r.opts.Client.Timestamp())
	})
	if err != nil {
		return err
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	for target, count := range removed {
		r.removed[target] -= count // removals that were added during the update remain pending
		if r.removed[target] == 0 {
			delete(r.removed, target)
		}
	}
	return nil
}

// updateReport patches the changes that mutate makes to the current report. It calls mutate again after a conflict.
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
	now := time.Now()
	r.latest = report
	r.updatedAt = now
	r.cached = report
	r.cachedAt = now
	return nil
}

// Get returns the status of the report, which may be syncInterval old. If the read fails, it returns the last known status,
// which may be empty. The caller must not modify the result.
func (r *Reporter) Get(ctx context.Context) *v1alpha1.SweepReportStatus {
	r.mu.Lock()
	report := r.cached
	expired := time.Since(r.cachedAt) >= syncInterval
	r.mu.Unlock()

	name := r.opts.Settings().Name
	if !expired || name == "" {
		return statusOf(report)
	}

	ctx, cancel := context.WithTimeout(ctx, deadline.Of(kube.CheckTimeout))
	defer cancel()
	if current, err := r.opts.Client.GetReport(ctx, name); err == nil {
		report = current
	}

	// Restart the TTL even after a failure, so that the next callers do not each wait for another request.
	r.mu.Lock()
	defer r.mu.Unlock()
	r.cached = report
	r.cachedAt = time.Now()
	return statusOf(report)
}

func statusOf(report *v1alpha1.SweepReport) *v1alpha1.SweepReportStatus {
	if report == nil {
		return &v1alpha1.SweepReportStatus{}
	}
	return &report.Status
}
