package sweep

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/tools/cache"
	"k8s.io/utils/clock"
	"k8s.io/utils/lru"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/entries"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/objects"
)

const (
	// BatchInterval separates full batches, so that an operator who notices one can stop the next.
	BatchInterval = 10 * time.Second
	// retryDelay is the delay after a write was skipped or lost a race with another writer.
	retryDelay = 200 * time.Millisecond
	// maxRetries is the number of skipped or lost writes in a row after which the target is reported as Unavailable.
	maxRetries = 3
)

// Store reads and removes the items of one target. Packages entries and objects implement it.
type Store interface {
	// Keys lists the units of reconciliation.
	Keys(ctx context.Context) ([]types.NamespacedName, error)
	// Read calls visit for each item under key.
	Read(ctx context.Context, key types.NamespacedName, visit func(*status.Item)) (status.ReadInfo, error)
	// Remove writes undo records and removes the items, provided that they are unchanged. It returns outcomes by item
	// ID, where the verdict Remove means removed. Items without an outcome can be retried.
	Remove(ctx context.Context, batch status.Batch) (map[string]verdict.Decision, error)
}

func newStore(client *kube.Client, target status.Target, undo status.UndoLog, clk clock.PassiveClock) Store {
	if target.Objects != nil {
		return objects.NewStore(client, target, undo)
	}
	return entries.NewStore(client, target, undo, clk)
}

// Options configures a Reconciler. All fields are optional.
type Options struct {
	Undo status.UndoLog
	// AllFindings lists every item in reports and lifts the memory bounds. By default, live items are only counted.
	AllFindings bool
	// OmitLive, if set, selects the live items that are only counted despite AllFindings, by the name of their node.
	OmitLive func(name string) bool
	// Clock must be the clock of the Tracker. Defaults to the real clock.
	Clock clock.PassiveClock
}

// Reconciler removes the stale items of one target. Different keys can be reconciled concurrently.
type Reconciler struct {
	target  status.Target
	opts    Options
	client  *kube.Client
	store   Store
	tracker *liveness.Tracker
	// removals maps an itemKey to its removalCount, in order to detect items that are recreated after their removal.
	removals *lru.Cache
	// retainedStale and retainedKept count the items that all keys together hold in memory.
	retainedStale, retainedKept atomic.Int64
	// lastMatch is when the target's paths were last seen to be right, or nil.
	lastMatch atomic.Pointer[time.Time]
	// onlyApproved is true if the Reconciler executes a Plan.
	onlyApproved bool

	mu       sync.Mutex // guards these maps
	states   map[types.NamespacedName]*keyState
	approved approvedItems
}

// keyState persists between reconciles of one key. It stores nothing for items whose node exists.
type keyState struct {
	candidates map[string]*candidate // grace period state of each stale item, by item ID
	ownedSince time.Time             // when the key was first read successfully
	nextBatch  time.Time             // earliest time of the next write
	retries    int                   // consecutive batches that returned neither an outcome nor an error
	// hasLargeBatchFailed keeps the batches small for the rest of a backlog.
	hasLargeBatchFailed bool

	retainedStale, retainedKept int // this key's share of the Reconciler's counts
}

// NewReconciler returns a Reconciler, or an error if the target is invalid.
func NewReconciler(client *kube.Client, tracker *liveness.Tracker, target status.Target, opts Options) (*Reconciler, error) {
	if err := target.Complete(); err != nil {
		return nil, err
	}
	if opts.Clock == nil {
		opts.Clock = clock.RealClock{}
	}
	return &Reconciler{
		target:   target,
		opts:     opts,
		client:   client,
		store:    newStore(client, target, opts.Undo, opts.Clock),
		tracker:  tracker,
		removals: lru.New(maxStalePerTarget),
		states:   map[types.NamespacedName]*keyState{},
	}, nil
}

// Target returns the target with its defaults. The caller must not modify it.
func (r *Reconciler) Target() *status.Target { return &r.target }

// Reconcile reads the items under key, determines which are stale, and removes at most one batch of those that have
// been stale for a full grace period. A removal therefore takes at least two calls: one starts the grace period, and a
// later one writes, if the mode is Enforce.
//
// requeueAfter is when to reconcile again, or zero if nothing is pending. If the report has a failed state, the caller
// should also retry with backoff.
func (r *Reconciler) Reconcile(ctx context.Context, key types.NamespacedName) (report status.TargetReport, requeueAfter time.Duration) {
	run := r.newRun(key, r.stateFor(key))
	stale, err := run.read(ctx)
	if err != nil {
		return run.abort(err), 0
	}

	if r.target.Mode != status.Enforce {
		if len(stale) > 0 {
			run.report.AddMessage(status.OK, "stale state stays while the mode is Report")
		}
		if cause := run.wouldHold(stale); cause != "" {
			run.report.AddMessage(status.OK, cause+", so Enforce mode would wait for up to an hour, and possibly longer for an old backlog")
		}
		return run.finish(), run.requeueAfter
	}

	stale = run.filterApproved(stale)
	run.updateCandidates(stale)
	if cause := run.applyHold(stale); cause != "" {
		// The pause comes first, because the repair can take longer than the hold.
		run.report.AddMessage(status.TooManyStale, cause+", so removals are held, usually for an hour; "+
			"if Nodes were deleted by mistake, first pause the agents (paused: true), then restore the Nodes, and "+verdict.WhenToResume+"; "+
			`if they are gone for good, you can skip the wait with the sweep that "unstale status" prints`)
		for _, it := range stale {
			if run.now().Before(it.candidate.holdEnd) {
				r.tracker.SetHeld(it.Node)
			}
		}
	}

	expired := run.filterExpired(stale)
	if selected := run.selectBatch(expired); run.checkHistory(ctx, selected) && len(selected) > 0 {
		run.removeBatch(ctx, selected, expired)
	}
	run.scheduleNextBatch(expired)
	return run.finish(), run.requeueAfter
}

// Keys lists the keys to reconcile. If that fails, the report describes the failure and its state is not OK.
func (r *Reconciler) Keys(ctx context.Context) ([]types.NamespacedName, status.TargetReport) {
	report := r.target.NewReport()
	keys, err := r.store.Keys(ctx)
	addError(&report, &r.target, err)
	r.checkSchema(ctx, &report)
	return keys, report
}

// checkSchema sets report.SchemaMismatch for a user's own target. A schema can take megabytes, so it is not read for an hour once it
// has matched, or once the target has named a node.
func (r *Reconciler) checkSchema(ctx context.Context, report *status.TargetReport) {
	last := r.lastMatch.Load()
	if r.target.FromPreset || !kube.IsCustomGroup(r.target.Resource.Group) || report.State != status.OK || last != nil && r.opts.Clock.Since(*last) < time.Hour {
		return
	}
	var isKnown bool
	if report.SchemaMismatch, isKnown = status.FindSchemaMismatch(ctx, r.client, &r.target); isKnown && report.SchemaMismatch == "" {
		r.lastMatch.Store(new(r.opts.Clock.Now()))
	}
}

// Forget discards the state of a key. It must not be called concurrently with Reconcile for that key.
func (r *Reconciler) Forget(key types.NamespacedName) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if state := r.states[key]; state != nil {
		r.setRetained(state, 0, 0)
		delete(r.states, key)
	}
}

func (r *Reconciler) stateFor(key types.NamespacedName) *keyState {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.states[key] == nil {
		r.states[key] = &keyState{}
	}
	return r.states[key]
}

// run holds the state of one Reconcile call.
type run struct {
	*Reconciler
	source       Store // for reading
	key          types.NamespacedName
	state        *keyState
	snapshot     snapshot
	report       status.TargetReport
	requeueAfter time.Duration
	// hasOutcomes is true if a batch was sent and at least one of its items was removed or rejected.
	hasOutcomes bool
}

func (r *Reconciler) newRun(key types.NamespacedName, state *keyState) *run {
	return &run{Reconciler: r, source: r.store, key: key, state: state, report: r.target.NewReport()}
}

func (r *run) now() time.Time { return r.opts.Clock.Now() }

func (r *run) addError(err error) { addError(&r.report, &r.target, err) }

// requeue requests a reconcile after d, unless d is zero or an earlier one is already requested.
func (r *run) requeue(d time.Duration) {
	if d > 0 && (r.requeueAfter == 0 || d < r.requeueAfter) {
		r.requeueAfter = d
	}
}

// abort returns the report of a run whose read failed with err. If the resource was deleted, it discards the state of
// the key and reports no failure. After any other error, it keeps the state, so that grace periods continue.
func (r *run) abort(err error) status.TargetReport {
	if kube.IsNotFound(err) {
		r.setRetained(r.state, 0, 0)
		*r.state = keyState{}
		err = status.Errorf(status.OK, "%s does not exist", cache.ObjectName(r.key))
	}
	r.addError(err)
	return r.report
}
